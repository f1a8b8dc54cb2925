"""Describe what a deploy changes in a stack, before or during the deploy. Pure."""

import json
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

import attrs
from attrs import evolve, frozen

from meshswarm.actions.checks.network_specs import fitted_stack
from meshswarm.actions.checks.routes import with_entry
from meshswarm.actions.stacks.folder_volumes import late_manager, with_kept_folders
from meshswarm.compose.convert.project_files import PATH_LABEL
from meshswarm.compose.load import Loaded
from meshswarm.control.services.slots import Slot, slots_of
from meshswarm.errors import Conflict
from meshswarm.model.file import FileForm, FileKind, FileUse
from meshswarm.model.image import short
from meshswarm.model.job import JobSpec
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.task import TaskState
from meshswarm.model.volume import MountKind
from meshswarm.reports.plain import plain
from meshswarm.store.handlers import autoscale
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.handlers.services import is_of_job
from meshswarm.store.lookups.stopped import is_stopped, started
from meshswarm.store.view import View

MAX_CHANGES = 6
"""The number of changes of a service that are described. The others are counted."""

MAX_VALUE = 60
"""A summary in one line says of longer values only that they changed."""

CONFIDENTIAL = re.compile("environment|passw|secret|token|credential|auth", re.IGNORECASE)
"""Values are never shown if one of the keys that lead to them matches."""

FILES = "files"

Path = tuple[str, ...]
"""The keys that lead to a value."""

_NOTHING = object()
"""Takes the place of a missing value."""


@frozen(kw_only=True)
class Change:
    """A changed value of a service. `old` and `new` are None if they may be secret."""

    field: str
    """Such as `image`, `environment PASSWORD` or `limits.memory_bytes`."""
    verb: str
    """added, removed or changed."""
    old: str | None = None
    new: str | None = None

    @property
    def is_long(self) -> bool:
        """Return whether a value is too long or too nested for one line with the other."""
        values = (self.old or "", self.new or "")
        return any(len(value) > MAX_VALUE or value.startswith("[{") for value in values)

    def __str__(self) -> str:
        """Return the change in words: `image shop:1 -> shop:2`, `environment A added`."""
        if self.old is None or self.new is None:
            return f"{self.field} {self.verb}"
        if self.is_long:
            return f"{self.field} changed"
        return f"{self.field} {self.old} -> {self.new}"


def with_kept_replicas(view: View, loaded: Loaded) -> StackSpec:
    """Return the stack, with the present number of replicas where its file does not set one.

    So a deploy does not undo `service scale`. Services also keep the data that they write, see
    `with_kept_folders`, and their networks and ports are fitted to the cluster.
    """

    def kept(spec: ServiceSpec) -> ServiceSpec:
        present = view.service_named(spec.name)
        had = started(present.spec) if present is not None else None
        if spec.autoscale is not None and had and present and is_stopped(present.spec):
            return evolve(spec, replicas=spec.autoscale.clamped(had.replicas))
        if spec.autoscale is not None:
            return autoscale.with_kept_replicas(view, spec)
        if spec.name not in loaded.without_replicas or had is None:
            return spec
        is_alike = had.mode is spec.mode and had.stack == spec.stack
        return evolve(spec, replicas=had.replicas) if is_alike else spec

    stack = with_kept_folders(view, loaded)
    stack = evolve(stack, services=tuple(map(kept, stack.services)))
    if late_manager(view) is not None:
        stack = evolve(stack, services=tuple(map(_stopping_first, stack.services)))
    return fitted_stack(view, with_entry(view, stack))


def _stopping_first(spec: ServiceSpec) -> ServiceSpec:
    """Return the spec without a preference for start-first, which release 0.3 does not know."""
    update, rollback = (
        evolve(policy, prefers_start_first=False) for policy in (spec.update, spec.rollback)
    )
    return evolve(spec, update=update, rollback=rollback)


def replica_changes(view: View, spec: StackSpec) -> Iterator[str]:
    """Yield a sentence for each service whose number of replicas the file changes."""
    for service in spec.services:
        present = view.service_named(service.name)
        if present is not None and is_stopped(present.spec) and not is_stopped(service):
            yield f"{service.name} was stopped, and starts again"
        elif present is not None and present.spec.replicas != service.replicas:
            numbers = f"{present.spec.replicas} -> {service.replicas}"
            why = "within its new limits" if service.autoscale else "as the file says"
            yield f"{service.name}: replicas {numbers}, {why}"


def secret_changes(before: View, after: View, stack: str) -> Iterator[str]:
    """Yield a sentence for each secret of which a service of the stack gets another version."""
    for new in after.services_of(stack):
        old = before.service_named(new.spec.name)
        had = {use.source: use.version for use in _secrets(old.spec)} if old else {}
        for name, version in {use.source: use.version for use in _secrets(new.spec)}.items():
            if had.get(name, version) != version:
                yield f"{new.spec.name} gets a new version of the secret {name}"


def _secrets(spec: ServiceSpec) -> list[FileUse]:
    return [use for use in spec.task.files if use.kind is FileKind.SECRET]


def project_paths(*views: View) -> dict[str, str]:
    """Return the paths of project files by the names of the configs that hold them."""
    return {
        config.name: config.labels[PATH_LABEL]
        for view in views
        for config in view.configs.values()
        if PATH_LABEL in config.labels
    }


def spec_changes(before: ServiceSpec, after: ServiceSpec, paths: Mapping[str, str]) -> str:
    """Return the differences in one line: `image shop:1 -> shop:2, replicas 3 -> 5`."""
    changes = changes_of(before, after, paths)
    more = len(changes) - MAX_CHANGES
    return ", ".join(map(str, changes[:MAX_CHANGES])) + (f" and {more} more" if more > 0 else "")


def changes_of(
    before: ServiceSpec | JobSpec, after: ServiceSpec | JobSpec, paths: Mapping[str, str]
) -> tuple[Change, ...]:
    """Return every value that differs between two versions of a service or job.

    `paths` is the result of `project_paths`.
    """
    old: dict[Path, object] = {}
    new: dict[Path, object] = {}
    for path, was, now in _differing(before, after):
        old |= _values(was, path, paths)
        new |= _values(now, path, paths)
    keys = [key for key in {**old, **new} if old.get(key) != new.get(key)]
    return tuple(_change(key, old.get(key), new.get(key)) for key in keys)


def _differing(before: object, after: object, path: Path = ()) -> Iterator[tuple[Path, Any, Any]]:
    """Yield the smallest parts that differ, with the keys that lead to them."""
    if before == after:
        return
    if isinstance(before, Mapping) and isinstance(after, Mapping):
        for key in {**before, **after}:
            inner = (*path, str(key))
            yield from _differing(before.get(key, _NOTHING), after.get(key, _NOTHING), inner)
    elif type(before) is type(after) and attrs.has(type(before)):
        for field in attrs.fields(type(before)):  # type: ignore[arg-type]
            was, now = getattr(before, field.name), getattr(after, field.name)
            yield from _differing(was, now, (*path, field.name))
    else:
        yield path, before, after


def _values(part: Any, path: Path, paths: Mapping[str, str]) -> dict[Path, object]:
    """Return the values in a part of the spec by their keys. Each config and secret is one
    value."""
    if part is _NOTHING or path == ("task", "resolved_image"):
        return {}
    if path == ("task", "image_digest"):
        return {path: short(part) or None}
    if path == ("task", "files"):
        return {(FILES, name): uses for name, uses in _named_files(part, paths).items()}
    if path == ("task", "mounts"):
        large = [one for one in part if one.kind is MountKind.PROJECT]
        others = [one for one in part if one not in large]
        named: dict[Path, object] = {
            (FILES, f"{one.project_path} at {one.target}"): one for one in large
        }
        return {path: plain(others), **named}
    if path == ("autoscale",) and part is not None:
        inner = attrs.asdict(part, recurse=False).items()
        return {k: v for name, one in inner for k, v in _values(one, (*path, name), paths).items()}
    if path == ("autoscale", "targets"):
        return {("autoscale", "target", one.metric.value): str(one) for one in part}
    if path == ("autoscale", "schedule"):
        return {(*path, str(number)): str(one) for number, one in enumerate(part, start=1)}
    return dict(_leaves(plain(part), path))


def _named_files(uses: Iterable[FileUse], paths: Mapping[str, str]) -> dict[str, list[FileUse]]:
    """Group the uses by their names for people: `secret shop_key`, `file nginx.conf`."""
    named: dict[str, list[FileUse]] = {}
    name = ""
    for use in uses:
        if use.form is not FileForm.MORE:  # a further piece has the name of the first
            name = _file_name(use, paths)
        named.setdefault(name, []).append(use)
    return named


def _file_name(use: FileUse, paths: Mapping[str, str]) -> str:
    if use.kind is not FileKind.CONFIG or use.source not in paths:
        return f"{use.kind.value} {use.source}"
    return f"{'file' if use.form is FileForm.WHOLE else 'folder'} {paths[use.source]}"


def _leaves(value: object, path: Path = ()) -> Iterator[tuple[Path, object]]:
    """Yield every value that is not a mapping, with the keys that lead to it."""
    if not isinstance(value, Mapping):
        yield path, value
        return
    for key, part in value.items():
        yield from _leaves(part, (*path, str(key)))


def _change(path: Path, old: object, new: object) -> Change:
    """Return one difference.

    Values of variables are not shown, because they are often passwords.
    """
    verb = "added" if old is None else "removed" if new is None else "changed"
    match path:
        case ("task", "environment", name):
            return Change(field=f"environment {name}", verb=verb)
        case (first, name) if first == FILES:
            return Change(field=name, verb=verb)
        case ("task", *keys) | keys:
            field, was, now = ".".join(keys), _text(old), _text(new)
            if CONFIDENTIAL.search(field):
                return Change(field=field, verb=verb)
            return Change(field=field, verb=verb, old=was, new=now)


def _text(value: object) -> str:
    """Return the value as text: a list of strings as a shell reads it, other lists as JSON."""
    if not isinstance(value, list):
        return "none" if value is None else str(value)
    if value and all(isinstance(item, str) for item in value):
        return shlex.join(value)
    return json.dumps(_public(value), default=str, ensure_ascii=False)


def _public(value: object) -> object:
    """Return the value without its empty parts, and with `(hidden)` for those that may be secret.

    The options of a volume's driver can have the password of a share.
    """
    if isinstance(value, list):
        return [_public(item) for item in value]
    if not isinstance(value, Mapping):
        return value
    return {
        key: "(hidden)"
        if CONFIDENTIAL.search(key) or re.search("opt(ion)?s$", key)
        else _public(part)
        for key, part in value.items()
        if part not in (None, "", [], {})
    }


def completed(view: View, stack: str) -> list[str]:
    """Return the services of the stack that have completed and will not run again."""
    return [
        service.spec.name
        for service in view.services_of(stack)
        if not service.spec.mode.is_job
        and (slots := slots_of(view.tasks_of(service.id)))
        and all(slot.live is None and _has_completed(slot) for slot in slots)
    ]


def _has_completed(slot: Slot) -> bool:
    return slot.latest is not None and slot.latest.status.state is TaskState.COMPLETE


def removed_by(view: View, spec: StackSpec, *, replace: bool = False) -> list[str]:
    """Return the services and jobs of the stack that this spec no longer has.

    :raises Conflict: if the spec has none of them, because then it is another project with the same
        name. With `replace`, that project is removed instead.
    """

    present = {one.spec.name for one in view.services_of(spec.name) if not is_of_job(view, one)}
    present |= {job.spec.name for job in jobs_of(view, spec.name)}
    wanted = {one.name for one in spec.services} | {one.name for one in spec.jobs}
    if present and not wanted and not replace:
        raise Conflict(
            f"a stack {spec.name} runs already, and this file has no service to deploy",
            details=[f"it runs {_listed(present)}"],
            hint="choose services that have `profiles` with --profile NAME, "
            f"or remove the stack: meshswarm stack rm {spec.name}",
        )
    if present and not present & wanted and not replace:
        raise Conflict(
            f"a stack {spec.name} runs already, and this file has none of its services",
            details=[f"it runs {_listed(present)}", f"the file has {_listed(wanted)}"],
            hint="deploy it beside that one with -p NAME, or in its place with --replace",
        )
    return sorted(present - wanted)


def _listed(names: set[str]) -> str:
    return ", ".join(sorted(names))
