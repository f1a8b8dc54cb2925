"""Choose whether a service keeps its unnamed volumes, gets new ones, or returns to earlier ones.

As in Compose, a service that is deployed again after its removal gets new ones, and so does one
of `up -V`. No data is deleted for that: a given name only advances to its next generation. Pure.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping

from attrs import evolve

from meshswarm.errors import Conflict, NotFound, Unavailable
from meshswarm.formats.wording import listed
from meshswarm.model.given_names import (
    RENEWAL,
    Declared,
    for_slot,
    given_name,
    given_names_of,
    is_given_name,
    renewal_of,
    split_generation,
    unnamed,
    with_given_names,
    with_kept_names,
)
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import OF_COMPOSE
from meshswarm.store.lookups.stack_revisions import revisions_of, task_in
from meshswarm.store.lookups.volumes import name_for, places_of
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, is_earlier
from meshswarm.store.view import View


def can_get_names(spec: ServiceSpec) -> bool:
    """Return whether the service can have unnamed volumes that outlast a task."""
    is_lasting = not (spec.mode.is_job or spec.mode.is_global)
    return is_lasting and spec.task.runtime is RuntimeKind.DOCKER


def with_renewals(
    view: View,
    stack: StackSpec,
    declared: Mapping[str, Declared],
    renewed: Collection[str],
    reused: Collection[str],
) -> StackSpec:
    """Return the stack with new volumes for the `renewed` services, and with the `reused` ones.

    :raises NotFound: if no service had a volume of `reused` at a path that it has now.
    """
    images, unknown = defaultdict(Declared, declared), set(reused)
    services = []
    for spec in stack.services:
        present = view.service_named(spec.name)
        had = given_names_of(with_kept_names(spec, present.spec)) if present else {}
        paths = {*had, *(mount.target for mount in unnamed(spec.task, images[spec.name].paths))}
        names: dict[str, str] = {}
        renewal = renewal_of(present.spec.task) if present else ""
        if present and spec.name in renewed and spec.task.runtime is RuntimeKind.DOCKER:
            _require_upgrade(view, spec, "")
            renewal = str(view.index)
            names = {path: _next_name(view, spec, path, name) for path, name in had.items()}
        for volume, slot in reused_by(view, spec, reused).items():
            for path in (x for x in paths if is_given_name(volume, spec.name, x, slot)):
                names[path] = given_name(spec.name, path, generation=split_generation(volume)[1])
                _refuse_others(volume, for_slot(names[path], slot), reused)
                unknown.discard(volume)
        labels = {**spec.task.labels, RENEWAL: renewal} if renewal else spec.task.labels
        services.append(
            with_given_names(evolve(spec, task=evolve(spec.task, labels=labels)), names)
        )
    if unknown:
        raise NotFound(
            f"{min(unknown)!r:.100} is not an earlier unnamed volume of these services",
            hint="nothing was changed; look at `meshswarm volume ls`, and mount no other volume at "
            "its path",
        )
    return evolve(stack, services=tuple(services))


def _refuse_others(volume: str, chosen: str, reused: Iterable[str]) -> None:
    first, _ = split_generation(chosen)
    if others := [name for name in reused if name != volume and split_generation(name)[0] == first]:
        both = listed(sorted([volume, *others]))
        raise Conflict(f"{both} belong at the same path", hint="name only one of them")


def reused_by(view: View, spec: ServiceSpec, reused: Collection[str]) -> dict[str, str]:
    """Return those of the volumes that the service has used, each with its slot."""
    used = _used(view, spec.name) if reused and can_get_names(spec) else {}
    return {name: slot for name, slot in used.items() if name in reused}


def names_for(view: View, spec: ServiceSpec, paths: Iterable[str]) -> dict[str, str]:
    """Return the service's present name for each path, or else a name that has no data yet."""
    present = view.service_named(spec.name)
    had = given_names_of(present.spec) if present else {}
    return {path: had.get(path) or _next_name(view, spec, path) for path in paths}


def _next_name(view: View, spec: ServiceSpec, path: str, present: str = "") -> str:
    used = _used(view, spec.name).items()
    earlier = [name for name, slot in used if is_given_name(name, spec.name, path, slot)]
    generations = [split_generation(name)[1] for name in (*earlier, present) if name]
    if earlier:
        _require_upgrade(view, spec, way_to_reuse([max(earlier, key=split_generation)]))
    return given_name(spec.name, path, generation=max(generations, default=0) + 1)


def _require_upgrade(view: View, spec: ServiceSpec, other_way: str) -> None:
    """Raise `Unavailable` while a node's release would take a renewed volume for another one."""
    for node in (node for node in view.sorted_nodes() if is_earlier(node, WITH_SAFE_DEFAULTS)):
        raise Unavailable(
            f"{spec.name} cannot get new unnamed volumes while {node.name} runs meshswarm "
            f"{node.description.meshswarm_version}",
            hint="; ".join(filter(None, ("run `meshswarm cluster upgrade`", other_way))),
        )


def _used(view: View, service: str) -> dict[str, str]:
    """Return the named volumes that the service's tasks have used, each with its slot."""
    rows = (held for held in view.held_volumes.values() if held.service == service)
    return {name: held.slot for held in rows for name in places_of(held)}


def volumes_with_data(view: View, spec: ServiceSpec) -> list[str]:
    """Return the spec's volumes with given names that tasks have used, for the first such slot."""
    used, found = _used(view, spec.name), []
    for name in given_names_of(spec).values():
        found += sorted(x for x, slot in used.items() if x == for_slot(name, slot))[:1]
    return found


def way_to_reuse(volumes: Iterable[str]) -> str:
    """Return the end of a sentence with the command that returns to these volumes."""
    options = " ".join(f"--reuse-volume {name}" for name in volumes)
    return f"to use the old data instead: meshswarm up -d {options}"


def unnamed_left(view: View, spec: ServiceSpec) -> Iterator[str]:
    """Yield a sentence if the spec leaves data in unnamed volumes that the service had last."""
    present, mounted = view.service_named(spec.name), given_names_of(spec)
    if present is None:
        left, back = _left_by_removal(view, spec), []
    else:
        others = (
            x for x in present.spec.task.mounts if mounted.get(x.target, x.source) != x.source
        )
        task = evolve(present.spec.task, mounts=tuple(others))
        left = volumes_with_data(view, evolve(present.spec, task=task))
        had = volumes_with_data(view, present.spec)
        back = [name for name in volumes_with_data(view, spec) if name not in had]
    rows = [held for held in view.held_volumes.values() if held.service == spec.name]
    if left and back:
        yield f"{spec.name} returns to the data in {listed(back)} in place of {listed(left)}"
    elif left and not any(held.unnamed_of == OF_COMPOSE for held in rows):
        yield (
            f"{spec.name} starts with new unnamed volumes. Its old data stays in {listed(left)}; "
            f"{way_to_reuse(left)}"
        )
    elif (
        present
        and any(held.unnamed_of == present.id for held in rows)
        and renewal_of(present.spec.task) != renewal_of(spec.task)
    ):
        yield (
            f"{spec.name} changes its unnamed volumes. `volume ls` lists the old ones; to "
            f"return to them: meshswarm rollback -p {spec.stack}"
        )


def _left_by_removal(view: View, spec: ServiceSpec) -> list[str]:
    """Return the volumes with given names that a removed service had, and that the spec lacks."""
    used = _used(view, spec.name)
    rows = reversed(revisions_of(view, spec.stack or "")) if used else ()
    if task := next(filter(None, (task_in(row, spec.name) for row in rows)), None):
        had = volumes_with_data(view, evolve(spec, task=task))
    else:  # without a revision, only their form tells which names were given
        likely = (x for x in used if x.startswith(f"{spec.name}_") and x.endswith("_1"))
        had = [*{split_generation(x)[0]: x for x in sorted(likely, key=split_generation)}.values()]
    sources = [mount.source or "" for mount in spec.task.mounts]
    mounted = {name_for(source, spec.name, used[name]) for name in had for source in sources}
    chosen = {split_generation(name)[0] for name in mounted if name in used}
    return [name for name in had if split_generation(name)[0] not in chosen]
