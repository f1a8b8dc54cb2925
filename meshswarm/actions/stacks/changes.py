"""Describe what a deploy changes in a stack, before or during the deploy. Pure."""

import hashlib
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from attrs import evolve

from meshswarm.actions.checks.network_specs import fitted_stack
from meshswarm.actions.checks.routes import with_entry
from meshswarm.actions.events import Effects
from meshswarm.actions.stacks.folder_volumes import with_kept_folders
from meshswarm.actions.stacks.spec_changes import SpecChange, changes_of
from meshswarm.compose.load import Loaded
from meshswarm.control.services.slots import Slot, slots_of
from meshswarm.entry.services import tls_secrets
from meshswarm.errors import Conflict
from meshswarm.ids import Version
from meshswarm.model.file import PATH_LABEL, FileKind, FileUse, pin_key
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.task import TaskState
from meshswarm.store.handlers import autoscale
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.handlers.services import is_of_job
from meshswarm.store.lookups.backups import is_trial
from meshswarm.store.lookups.stopped import is_stopped, started
from meshswarm.store.view import View

MAX_CHANGES = 6
"""The number of changes of a service that are described. The others are counted."""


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
    return fitted_stack(view, with_entry(view, stack))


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


def renews_certificate(before: View, after: View, name: str) -> bool:
    """Return whether a secret from which the service's routes take their certificate changes."""
    names = tls_secrets(service.spec) if (service := before.service_named(name)) else ()
    return _renews(before, after, names)


def renews_job_secret(before: View, after: View, name: str) -> bool:
    """Return whether the next run of a job gets another content of a secret."""
    uses = _secrets(job.spec.service) if (job := before.job_named(name)) else ()
    return _renews(before, after, [use.source for use in uses])


def _renews(before: View, after: View, names: Iterable[str]) -> bool:
    pairs = ((before.secrets.get(name), after.secrets.get(name)) for name in names)
    return any(old and new and old.digest != new.digest for old, new in pairs)


def left_behind(before: View, stack: str, versions: Mapping[str, Version]) -> Iterator[str]:
    """Yield a sentence for each service of another stack that keeps a content just replaced."""
    new = {key for key, version in versions.items() if version > before.index}
    for service in before.services.values() if new else ():
        is_foreign = service.spec.stack != stack and not is_trial(service)
        for use in service.spec.task.files if is_foreign else ():
            if pin_key(use.kind, use.source) in new:
                yield (
                    f"{service.spec.name} keeps its present content of {use.kind.value} "
                    f"{use.source} until its own stack is deployed again"
                )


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


def spec_changes(
    before: ServiceSpec,
    after: ServiceSpec,
    paths: Mapping[str, str],
    edits: Sequence[SpecChange] = (),
) -> str:
    """Return the differences in one line: `image shop:1 -> shop:2, replicas 3 -> 5`."""
    changes = changes_of(before, after, paths, edits)
    more = len(changes) - MAX_CHANGES
    return ", ".join(map(str, changes[:MAX_CHANGES])) + (f" and {more} more" if more > 0 else "")


def completed(view: View, stack: str) -> list[str]:
    """Return the services of the stack that have completed and will not run again."""
    return [
        service.spec.name
        for service in view.services_of(stack)
        if not (service.spec.mode.is_job or is_stopped(service.spec))
        and (slots := slots_of(view.tasks_of(service.id)))
        and all(slot.live is None and _has_completed(slot) for slot in slots)
    ]


def _has_completed(slot: Slot) -> bool:
    return slot.latest is not None and slot.latest.status.state is TaskState.COMPLETE


def removed_by(
    view: View, spec: StackSpec, *, replace: bool = False, left_out: Collection[str] = ()
) -> list[str]:
    """Return the services and jobs of the stack that this spec no longer has.

    :raises Conflict: if neither the spec nor the profiles that are `left_out` have any of them,
        because then it is another project with the same name.
        With `replace`, that project is removed instead.
    """
    present = {
        service.spec.name for service in view.services_of(spec.name) if not is_of_job(view, service)
    }
    present |= {job.spec.name for job in jobs_of(view, spec.name)}
    wanted = {service.name for service in spec.services} | {job.name for job in spec.jobs}
    if present and not wanted and not replace:
        raise Conflict(
            f"a stack {spec.name} runs already, and this file has no service to deploy",
            details=[f"it runs {_listed(present)}"],
            hint="choose services that have `profiles` with --profile NAME, "
            f"or remove the stack: meshswarm stack rm {spec.name}",
        )
    if present and not present & {*wanted, *left_out} and not replace:
        raise Conflict(
            f"a stack {spec.name} runs already, and this file has none of its services",
            details=[f"it runs {_listed(present)}", f"the file has {_listed(wanted)}"],
            hint="deploy it beside that one with -p NAME, or in its place with --replace",
        )
    return sorted(present - wanted)


def plan_base(view: View, stack: str) -> str:
    """Return a text that changes with each revision of the stack, and with each change by hand.

    It is empty for a stack that has nothing. Autoscaling does not change it.
    """
    specs = [
        (row.spec.name, row.revision, None if row.spec.autoscale else row.spec.replicas)
        for row in view.services_of(stack)
        if not (is_of_job(view, row) or row.spec.task.is_one_off)
    ]
    jobs = [job.spec.name for job in jobs_of(view, stack)]
    number = view.stacks[stack].revision if stack in view.stacks else 0
    text = repr((number, sorted(specs), sorted(jobs)))
    return hashlib.sha256(text.encode()).hexdigest()[:16] if specs or jobs else ""


def check_plan_base(view: View, stack: str, base: str | None) -> None:
    """Raise `Conflict` if the stack has changed since a plan had this `plan_base`."""
    if base not in (None, plan_base(view, stack)):
        raise Conflict(
            f"stack {stack} has changed since this plan was made",
            hint="nothing was changed; look at the new plan",
        )


def _listed(names: set[str]) -> str:
    return ", ".join(sorted(names))


def with_restarts(effects: Effects, recreated: Collection[str]) -> Effects:
    """Return the effects of a deploy, with `restarted` for services that only get new tasks."""
    return tuple(
        (name, "restarted" if effect == "unchanged" and name in recreated else effect)
        for name, effect in effects
    )
