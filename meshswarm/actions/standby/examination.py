"""Let a node examine each changed service with `standby: postgres`, before anything stops."""

from collections.abc import Container, Iterable, Iterator

from attrs import evolve

from meshswarm.actions.events import Tell, ignore, warning
from meshswarm.client import Client
from meshswarm.control.standby.candidates import can_run, is_open
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.errors import Conflict, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId, Version
from meshswarm.model.image import familiar
from meshswarm.model.postgres import EXAMINE, HELP, Examination
from meshswarm.model.registry import images_needed
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.store.lookups.streams import streamed
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.view import Table, View

ANSWER_S = 300.0
"""The node may have to pull the image first."""

_SEE = f"see `{HELP}` under `Another glibc`"


async def examine_databases(
    client: Client,
    view: View,
    specs: Iterable[ServiceSpec],
    tell: Tell = ignore,
    *,
    is_rollback: bool = False,
) -> dict[str, str]:
    """Raise `Conflict` if an image or existing data cannot have `standby: postgres`.

    Return the reason for each service that must keep its image, since its tag has moved to another
    glibc. If a user has chosen that glibc, by a name, a build or a rollback, only warn.
    """
    held: dict[str, str] = {}
    for spec in streamed(specs):
        present = view.service_named(spec.name)
        old = present.spec if present else None
        if old is not None and streamed([old]) and _shape(old) == _shape(spec):
            continue
        former = next(iter(images_needed(old.task)), None) if old else None
        places = await client.read(Table.NODES, Table.HELD_VOLUMES, Table.IMAGES)
        for volume, node_id, has_data in _places(places, spec):
            asked = codec.unstructure(Examination(volume=volume, task=_shape(spec), former=former))
            try:
                node = await client.reach(node_id)
                change = (await node.call(EXAMINE, asked, timeout_s=ANSWER_S)).body
            except Conflict as error:
                said = f"{spec.name} cannot run with `standby: postgres`: {error.message}"
                raise Conflict(said, details=["nothing was changed"], hint=error.hint) from None
            except Unavailable as error:
                if has_data:  # a new database fails by itself, and harms nothing
                    said = f"{spec.name} is not changed, since its node cannot examine the change"
                    raise Unavailable(said, details=[error.message], hint="try again") from None
                continue
            said = f"from {change!s:.60}, which may sort text differently"
            if change and not is_rollback and has_moved_tag(view, spec, places.images):
                kept = f"{spec.name} keeps its image, since {spec.task.image} has moved {said}"
                held[spec.name] = f"{kept}; to change on purpose, name another tag, and {_SEE}"
            elif change:
                then = f"rebuild its indexes once it runs the new image, and {_SEE}"
                tell(warning(f"{spec.name} changes {said}; {then}"))
    return held


def has_moved_tag(view: View, spec: ServiceSpec, pushed: Container[str]) -> bool:
    """Return whether the service keeps the name of its image, but gets a registry's new digest."""
    present, digest = view.service_named(spec.name), spec.task.image_digest
    if present is None or digest in ("", present.spec.task.image_digest) or digest in pushed:
        return False
    return familiar(present.spec.task.image or "") == familiar(spec.task.image or "")


def _shape(spec: ServiceSpec) -> TaskSpec:
    """Return the parts of the task that the examination needs. Passwords are left out."""
    task = spec.task
    return evolve(
        images_needed(task)[0].spec,
        entrypoint=task.entrypoint,
        command=task.command,
        environment={name: text for name, text in task.environment.items() if name == "PGDATA"},
        mounts=task.mounts,
        files=tuple(evolve(one, version=Version(0)) for one in task.files),
    )


def _places(view: View, spec: ServiceSpec) -> Iterator[tuple[str, NodeId, bool]]:
    """Yield each volume with the node that examines it, and whether that node has its data."""
    names = [name for slot in range(max(1, spec.replicas)) for name in volumes_in(spec, slot + 1)]
    held = {pair for row in view.held_volumes.values() for pair in places_of(row).items()}
    if own := sorted(pair for pair in held if pair[0] in names):
        yield from ((name, node_id, True) for name, node_id in own)
    elif able := [node for node in filter(can_run([spec]), view.sorted_nodes()) if is_open(node)]:
        yield from ((name, able[0].id, False) for name in names[:1])
