"""Deploy only some services of a project, and leave the rest of its stack as it is. Pure."""

from collections.abc import Collection, Iterable

from attrs import evolve

from meshswarm.compose.convert.build_specs import Build
from meshswarm.compose.load import Loaded
from meshswarm.entry.services import tls_secrets
from meshswarm.errors import Invalid, NotFound
from meshswarm.model.file import FileKind
from meshswarm.model.image import familiar
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.handlers.services import is_of_job
from meshswarm.store.view import View


def selected(stack: StackSpec, names: Iterable[str], *, with_needed: bool) -> frozenset[str]:
    """Return the full names of these services and jobs, and of those that they depend on.

    :raises NotFound: if the file lacks one of the names.
    """
    specs, prefix = {spec.name: spec for spec in specs_of(stack)}, f"{stack.name}_"
    waiting = [name if name in specs else prefix + name for name in names]
    if unknown := [name for name in waiting if name not in specs]:
        raise NotFound(
            f"the project {stack.name} has no service {unknown[0].removeprefix(prefix)!r}",
            hint=f"it has {', '.join(sorted(name.removeprefix(prefix) for name in specs))}",
        )
    found: set[str] = set()
    while waiting:
        if (name := waiting.pop()) in specs and name not in found:
            found.add(name)
            if with_needed:
                waiting += [dependency.service for dependency in specs[name].depends_on]
                waiting += filter(None, [specs[name].task.main_service])
    return frozenset(found)


def part_of(stack: StackSpec, only: Collection[str]) -> StackSpec:
    """Return the stack with only these services and jobs; the whole stack if none is named."""
    if not only:
        return stack
    return evolve(
        stack,
        services=tuple(service for service in stack.services if service.name in only),
        jobs=tuple(job for job in stack.jobs if job.name in only),
    )


def scaled(loaded: Loaded, counts: Iterable[tuple[str, int]]) -> Loaded:
    """Return the project as if its file gave these services these numbers of replicas."""
    wanted = {x: n for name, n in counts for x in selected(loaded.spec, [name], with_needed=False)}
    able = (
        service
        for service in loaded.spec.services
        if not (service.mode.is_global or service.autoscale)
    )
    if fixed := sorted(wanted.keys() - {service.name for service in able}):
        raise Invalid(
            f"{fixed[0]} is global, autoscaled or a job, so --scale cannot set its replicas"
        )
    services = (evolve(x, replicas=wanted.get(x.name, x.replicas)) for x in loaded.spec.services)
    spec = evolve(loaded.spec, services=tuple(services))
    return evolve(loaded, spec=spec, without_replicas=loaded.without_replicas.difference(wanted))


def builds_for(loaded: Loaded, only: Collection[str]) -> tuple[Build, ...]:
    """Return the builds of the images that these services run; all builds if none is named."""
    images = {familiar(spec.task.image or "") for spec in specs_of(part_of(loaded.spec, only))}
    return tuple(x for x in loaded.builds if not only or images & {*map(familiar, x.recipe.names)})


def with_rest(view: View, stack: StackSpec, only: Collection[str]) -> StackSpec:
    """Return the stack in which all services and jobs but `only` are as the cluster has them."""
    if not only:
        return stack
    part = part_of(stack, only)
    chosen = (_without_absent(service, {*only, *view.service_ids}) for service in part.services)
    services = (
        service.spec for service in view.services_of(stack.name) if not is_of_job(view, service)
    )
    jobs = (job.spec for job in jobs_of(view, stack.name))
    return evolve(
        stack,
        services=(*chosen, *(service for service in services if service.name not in only)),
        jobs=(*part.jobs, *(job for job in jobs if job.name not in only)),
    )


def _without_absent(spec: ServiceSpec, present: Collection[str]) -> ServiceSpec:
    """Drop the dependencies that `--no-deps` leaves undeployed. The next whole deploy adds them."""
    needed = {*present, spec.task.main_service}
    kept = (
        dependency
        for dependency in spec.depends_on
        if dependency.service in needed or not dependency.is_required
    )
    return evolve(spec, depends_on=tuple(kept))


def narrowed(view: View, loaded: Loaded, only: Collection[str]) -> Loaded:
    """Return the project as if only these services, and the files that they use, had changed."""
    specs = specs_of(part_of(loaded.spec, only))
    used = {(use.kind, use.source) for spec in specs for use in spec.task.files}
    used |= {(FileKind.SECRET, name) for spec in specs for name in tls_secrets(spec)}
    files = tuple(content for content in loaded.files if (content.kind, content.name) in used)
    present = view.stacks.get(loaded.spec.name)

    def own(kind: FileKind, had: Iterable[str]) -> tuple[str, ...]:
        return tuple(
            dict.fromkeys((*had, *(content.name for content in files if content.kind is kind)))
        )

    spec = evolve(
        with_rest(view, loaded.spec, only),
        configs=own(FileKind.CONFIG, present.configs if present else ()),
        secrets=own(FileKind.SECRET, present.secrets if present else ()),
    )
    taken = tuple(taken for taken in loaded.taken if any(part in files for part in taken.contents))
    return evolve(loaded, spec=spec, files=files, taken=taken)
