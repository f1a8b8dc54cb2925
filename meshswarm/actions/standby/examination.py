"""Let a node examine each changed service with `standby: postgres`, before anything stops."""

from collections.abc import Iterable, Iterator

from attrs import evolve

from meshswarm.actions.events import Tell, ignore, warning
from meshswarm.client import Client
from meshswarm.control.standby.standbys import can_run, is_open
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.errors import Conflict, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId, Version
from meshswarm.model.postgres import EXAMINE, HELP, Examination
from meshswarm.model.registry import images_needed
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.store.lookups.streams import streamed
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.view import Table, View

ANSWER_S = 300.0
"""The node may have to pull the image first."""


async def examine_databases(
    client: Client,
    view: View,
    specs: Iterable[ServiceSpec],
    tell: Tell = ignore,
    *,
    is_rollback: bool = False,
) -> None:
    """Raise `Conflict` if an image or existing data cannot have `standby: postgres`.

    Another glibc is refused unless a user has chosen it, by another image name or a rollback.
    """
    for spec in streamed(specs):
        present = view.service_named(spec.name)
        old = present.spec if present else None
        if old is not None and streamed([old]) and _shape(old) == _shape(spec):
            continue
        former = next(iter(images_needed(old.task)), None) if old else None
        places = await client.read(Table.NODES, Table.HELD_VOLUMES)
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
            if change and former:
                is_chosen = is_rollback or former.image != spec.task.image
                _judge_glibc(spec, str(change), tell, is_chosen=is_chosen)


def _judge_glibc(spec: ServiceSpec, change: str, tell: Tell, *, is_chosen: bool) -> None:
    said = f"{spec.name} changes from {change:.60}, which may sort text differently"
    section = f"`{HELP}` under `Another glibc`"
    if not is_chosen:
        raise Conflict(
            f"with the new image of {spec.task.image}, {said}",
            hint=f"name a tag with its Debian release, such as 17-bookworm; see {section}",
        )
    tell(warning(f"{said}; rebuild its indexes now, and see {section}"))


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
