"""Find the values that differ between two versions of a service or job. Pure."""

import json
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any

import attrs
from attrs import evolve, frozen

from meshswarm.actions.stacks import kept_variables
from meshswarm.model.file import FileForm, FileKind, FileUse
from meshswarm.model.image import short
from meshswarm.model.job import JobSpec
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume import SENT_LABEL, MountKind
from meshswarm.model.volume_group import PROTECTION, StandbyPolicy
from meshswarm.reports.plain import plain

MAX_VALUE = 60
"""A summary in one line says of longer values only that they changed."""

CONFIDENTIAL = re.compile("environment|passw|secret|token|credential|auth", re.IGNORECASE)
"""Values are never shown if one of the keys that lead to them matches."""

FILES = "files"

JOINT = ("standby", "is_joint")

Path = tuple[str, ...]
"""The keys that lead to a value."""

_NOTHING = object()
"""Takes the place of a missing value."""


@frozen(kw_only=True)
class SpecChange:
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


def changes_of(
    before: ServiceSpec | JobSpec,
    after: ServiceSpec | JobSpec,
    paths: Mapping[str, str],
    edits: Sequence[SpecChange] = (),
) -> tuple[SpecChange, ...]:
    """Return every value that differs between two versions of a service or job.

    `paths` is the result of `project_paths`. `edits` take the place of the versions of folders.
    """
    old: dict[Path, object] = {}
    new: dict[Path, object] = {}
    for path, was, now in _differing(before, after):
        old |= _values(was, path, paths)
        new |= _values(now, path, paths)
    keys = [key for key in {**old, **new} if old.get(key) != new.get(key)]
    keys = [key for key in keys if not (edits and _is_version(key))]
    return (*(_change(key, old.get(key), new.get(key)) for key in keys), *edits)


def _is_version(path: Path) -> bool:
    return path[:2] == ("task", "labels") and path[-1].startswith(SENT_LABEL)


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
    if part is _NOTHING or path in (("task", "resolved_image"), ("labels", kept_variables.LABEL)):
        return {}
    if path == ("task", "image_digest"):
        return {path: short(part) or None}
    if path == ("standby",) and part is not None:
        written = evolve(part, allows_loss=False)  # it only says that the file has `max_loss`
        unusual = {key: now for key, _, now in _differing(StandbyPolicy(), written, path)}
        return {**({path: "postgres"} if part.streams else unusual), (*path, "copies"): part.copies}
    if path == ("labels", PROTECTION):
        return {("x-meshswarm", "standby"): part}
    if path == ("task", "files"):
        return {(FILES, name): uses for name, uses in _named_files(part, paths).items()}
    if path == ("task", "mounts"):
        large = [item for item in part if item.kind is MountKind.PROJECT]
        others = [item for item in part if item not in large]
        named: dict[Path, object] = {
            (FILES, f"{item.project_path} at {item.target}"): item for item in large
        }
        return {path: plain(others), **named}
    if path == ("autoscale",) and part is not None:
        inner = attrs.asdict(part, recurse=False).items()
        return {k: v for name, key in inner for k, v in _values(key, (*path, name), paths).items()}
    if path == ("autoscale", "targets"):
        return {("autoscale", "target", item.metric.value): str(item) for item in part}
    if path == ("autoscale", "schedule"):
        return {(*path, str(number)): str(item) for number, item in enumerate(part, start=1)}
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


def _change(path: Path, old: object, new: object) -> SpecChange:
    """Return one difference.

    Values of variables are not shown, because they are often passwords.
    """
    verb = "added" if old is None else "removed" if new is None else "changed"
    match path:
        case ("task", "environment", name):
            return SpecChange(field=f"environment {name}", verb=verb)
        case (*_, name) if _is_version(path):
            return SpecChange(field=f"the files in {name.removeprefix(SENT_LABEL)}", verb="changed")
        case (first, name) if first == FILES:
            return SpecChange(field=name, verb=verb)
        case ("standby", "allows_loss"):
            return SpecChange(field="max_loss", verb="added" if new else "removed")
        case _ if path == JOINT:
            return SpecChange(field="the stack's volume group", verb="added" if new else "removed")
        case ("task", *keys) | keys:
            field, was, now = ".".join(keys), _text(old), _text(new)
            if CONFIDENTIAL.search(field):
                return SpecChange(field=field, verb=verb)
            return SpecChange(field=field, verb=verb, old=was, new=now)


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
        key: "(hidden)" if is_confidential(key) else _public(part)
        for key, part in value.items()
        if part not in (None, "", [], {})
    }


def is_confidential(key: str) -> bool:
    """Return whether the values below this key may be secret."""
    return bool(CONFIDENTIAL.search(key) or re.search("opt(ion)?s$", key))
