"""Let a node examine each changed PostgreSQL, before anything stops."""

from collections.abc import AsyncIterator, Container, Iterable, Iterator

from attrs import evolve

from meshswarm.actions.checks.databases import ANYWAY, check_databases
from meshswarm.actions.events import Tell, ignore, warning
from meshswarm.client import Client
from meshswarm.control.standby.candidates import can_run, is_open
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.errors import Conflict, MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.formats.text_codes import HARMS_DATABASE
from meshswarm.ids import NodeId, Version
from meshswarm.model.databases import POSTGRES, POSTGRES_HOME, database_of
from meshswarm.model.host_data import is_within
from meshswarm.model.image import familiar
from meshswarm.model.postgres import EXAMINE, HELP, Examination
from meshswarm.model.registry import NeededImage, images_needed
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.volume import DatabaseUse, HeldVolumes
from meshswarm.store.lookups.databases import database_use
from meshswarm.store.lookups.streams import streamed
from meshswarm.store.lookups.volumes import places_of, unnamed_home
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, is_earlier, managers_know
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
    is_accepted: bool = False,
) -> dict[str, str]:
    """Raise `Conflict` if a service cannot have `standby: postgres`, or names another glibc.

    Return the reason for each service that must keep its image, since its tag has moved to another
    glibc. If the user has accepted the change or rolls back, only warn of that glibc.
    """
    held: dict[str, str] = {}
    for spec in specs:
        if not (streamed([spec]) or database_of(spec.task) == POSTGRES):
            continue
        places = await client.read(Table.NODES, Table.SERVICES, Table.HELD_VOLUMES, Table.IMAGES)
        present = view.service_named(spec.name)
        old = present.spec if present else None
        if streamed([spec]):
            changes = [change async for change in _of_stream(client, places, old, spec)]
        else:
            changes = [await _of_library(client, places, old, spec, is_accepted=is_accepted)]
        for change in dict.fromkeys(filter(None, changes)):
            said = f"from {change:.60}, which may sort text differently"
            harm = f"{spec.name} changes {said}; rebuild its indexes afterwards, and {_SEE}"
            if is_accepted:
                tell(warning(harm))
            elif has_moved_tag(view, spec, places.images):
                kept = f"{spec.name} keeps its image, since {spec.task.image} has moved {said}"
                held[spec.name] = f"{kept}; to change on purpose, {_SEE}"
            else:
                await check_databases(client, [spec])  # another major version is the worse news
                raise Conflict(HARMS_DATABASE, details=[harm], hint=ANYWAY)
    return held


async def _of_stream(
    client: Client, places: View, old: ServiceSpec | None, spec: ServiceSpec
) -> AsyncIterator[str]:
    """Examine a service with `standby: postgres`, and yield the change of glibc for each volume."""
    if old is not None and streamed([old]) and _shape(old) == _shape(spec):
        return
    for volume, node_id, has_data in _places(places, spec):
        asked = Examination(volume=volume, task=_shape(spec), former=_former(places, old, spec))
        try:
            yield await _ask(client, node_id, asked)
        except Conflict as error:
            said = f"{spec.name} cannot run with `standby: postgres`: {error.message}"
            raise Conflict(said, details=["nothing was changed"], hint=error.hint) from None
        except Unavailable as error:
            if has_data:  # a new database fails by itself, and harms nothing
                raise _unexamined(spec, error, "try again") from None


async def _of_library(
    client: Client, places: View, old: ServiceSpec | None, spec: ServiceSpec, *, is_accepted: bool
) -> str:
    """Return how the new image changes glibc for data that the service keeps; "" if it does not."""
    former = _former(places, old, spec)
    if former is None or former in images_needed(spec.task)[:1]:
        return ""
    nodes = (places.nodes.get(row.node_id) for row in _held(places, spec) if row.node_id)
    node = next(filter(None, nodes), None)
    if node is None or is_earlier(node, WITH_SAFE_DEFAULTS):
        return ""
    if not managers_know(places, WITH_SAFE_DEFAULTS):
        return ""
    asked = Examination(volume=spec.name, task=_shape(spec), former=former, only_library=True)
    try:
        return await _ask(client, node.id, asked)
    except (Conflict, Unavailable) as error:
        if is_accepted:
            return ""
        raise _unexamined(spec, error, "try again, or add --accept-database-changes") from None


def _held(view: View, spec: ServiceSpec) -> list[HeldVolumes]:
    """Return the slots with data, except those for which the spec names only other volumes."""
    use = database_use(view, spec.task)
    return [
        row
        for row in view.held_volumes.values()
        if row.service == spec.name and (places_of(row) or unnamed_home(view, row))
        if not (use and row.database and _has_other_data(row.database, use))
    ]


def _has_other_data(old: DatabaseUse, new: DatabaseUse) -> bool:
    """Return whether another volume is mounted where PostgreSQL's images keep their data."""
    had, has = (
        {source for target, source in use.mounts.items() if is_within(target, POSTGRES_HOME)}
        for use in (old, new)
    )
    return bool(had and has) and had.isdisjoint(has)


def _former(view: View, old: ServiceSpec | None, spec: ServiceSpec) -> NeededImage | None:
    """Return the image with which the service's data has run, also if the service was removed."""
    uses = (row.database for row in _held(view, spec) if row.database)
    tasks = [evolve(spec.task, image=use.image).pinned(use.image_digest) for use in uses]
    tasks = [old.task] if old else tasks
    return next((image for task in tasks for image in images_needed(task)), None)


async def _ask(client: Client, node_id: NodeId, asked: Examination) -> str:
    node = await client.reach(node_id)
    reply = await node.call(EXAMINE, codec.unstructure(asked), timeout_s=ANSWER_S)
    return str(reply.body or "")


def _unexamined(spec: ServiceSpec, error: MeshswarmError, hint: str) -> Unavailable:
    said = f"{spec.name} is not changed, since its node cannot examine the change"
    return Unavailable(said, details=[error.message], hint=hint)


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
        files=tuple(evolve(use, version=Version(0)) for use in task.files),
    )


def _places(view: View, spec: ServiceSpec) -> Iterator[tuple[str, NodeId, bool]]:
    """Yield each volume with the node that examines it, and whether that node has its data."""
    names = [name for slot in range(max(1, spec.replicas)) for name in volumes_in(spec, slot + 1)]
    held = {pair for row in view.held_volumes.values() for pair in places_of(row).items()}
    if own := sorted(pair for pair in held if pair[0] in names):
        yield from ((name, node_id, True) for name, node_id in own)
    elif able := [node for node in filter(can_run([spec]), view.sorted_nodes()) if is_open(node)]:
        yield from ((name, able[0].id, False) for name in names[:1])
