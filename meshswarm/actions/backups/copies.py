"""Gather the copies of all nodes, find or delete one, and return to a former primary's data."""

import asyncio
from collections.abc import Sequence
from functools import partial

from attrs import evolve, frozen

from meshswarm.actions.backups import restoring
from meshswarm.actions.events import Tell, ignore, warning
from meshswarm.actions.services.names import in_project
from meshswarm.actions.standby import takeovers
from meshswarm.actions.standby.takeovers import REMOVE_S, PlannedTakeover, ask_nodes
from meshswarm.client import Client
from meshswarm.control.standby.prospects import last_retained, writes_since
from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.features.backup.decide.copies import (
    SNAPSHOT,
    Copy,
    all_copies,
    all_snapshots,
    copy_named,
    data_with_copies,
    services_of,
    sources_named,
)
from meshswarm.features.backup.decide.uses import Choice
from meshswarm.formats import codec
from meshswarm.model import volume_backup
from meshswarm.model.backup import Origin, OriginKind, Restore
from meshswarm.model.backup_messages import LIST_REPLACED, REMOVE_REPLACED, Replaced
from meshswarm.model.service import RuntimeKind
from meshswarm.model.volume_backup import KeptBackup
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.model.volume_group_messages import (
    LIST_RETAINED,
    REMOVE_RETAINED,
    SNAPSHOT_SIZES,
    RetainedData,
    RetainedOrder,
)
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.group_prospects import doubt_of_fence
from meshswarm.store.lookups.restored import awaits_restore
from meshswarm.store.lookups.streams import has_pool
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.topics.volume_groups import DropSnapshot
from meshswarm.store.view import Table, View

TABLES = (*restoring.TABLES, Table.STACKS, Table.OWNERS, Table.MEMBERS)

ANSWER_S = 15.0


async def gathered(
    client: Client, view: View, tell: Tell = ignore, *, with_sizes: bool = False
) -> list[Copy]:
    """Return all copies, the newest first. Warn of each node whose copies are not known.

    Without `with_sizes`, snapshots have no size. Measuring a snapshot means listing its files.
    """
    nodes = [server for server in view.servers() if not awaits_restore(view, server.id)]
    engines = [node for node in nodes if node.description.runtimes != (RuntimeKind.PROCESS,)]
    pools = [node for node in engines if has_pool(node)]
    primaries = {row.primary for row in view.volume_sets.values() if row.kept and with_sizes}
    async with asyncio.TaskGroup() as group:
        retained_data = group.create_task(
            ask_nodes(client, pools, LIST_RETAINED, list[RetainedData], ANSWER_S), name="asides"
        )
        replaced = group.create_task(
            ask_nodes(client, engines, LIST_REPLACED, list[Replaced], ANSWER_S), name="replaced"
        )
        files = group.create_task(
            ask_nodes(client, nodes, volume_backup.LIST, list[KeptBackup], ANSWER_S), name="files"
        )
        measuring = (node for node in engines if node.id in primaries)
        sizes, _ = await ask_nodes(client, measuring, SNAPSHOT_SIZES, dict[str, dict[str, int]])
    silent = retained_data.result()[1] | replaced.result()[1] | files.result()[1]
    for name, why in sorted(silent.items()):
        tell(warning(f"the copies on {name} are not known: {why}"))
    by_key = {key: by_name for own in sizes.values() for key, by_name in own.items()}
    return all_copies(
        view, retained_data.result()[0], replaced.result()[0], files.result()[0], by_key
    )


async def of_kind(client: Client, view: View, kind: str | None, tell: Tell = ignore) -> list[Copy]:
    """Return the copies of this kind, or all copies; the newest first."""
    if kind == SNAPSHOT:
        return all_snapshots(view)
    found = await gathered(client, view, tell)
    return [copy for copy in found if kind in (None, copy.kind)]


def full_name(view: View, copies: Sequence[Copy], text: str) -> str:
    """Return the full name of the service, slot or volume that `text` means in this folder."""
    data = data_with_copies(view, copies)
    names = {name for volume in data for name in (volume.name, *volume.slots, *services_of(volume))}
    return in_project(view, text, {*names, *view.stacks, *view.service_ids})


def choice_of(view: View, copies: Sequence[Copy], text: str) -> Choice:
    """Return a `Choice` that selects the newest copy of this service, volume or stack."""
    if (copy := copy_named(copies, text)) is not None:
        first = next((part.name for part in copy.content.parts), "NAME")
        raise Invalid(
            f"{text} is a copy, not a service, volume or stack",
            hint=f"name a service, volume or stack, as in: {first} --at {text}",
        )
    name = full_name(view, copies, text)
    return Choice(name=name, sources=sources_named(view, copies, name), copies=copies)


def find_copy(copies: Sequence[Copy], name: str) -> Copy:
    """Return the copy with this name. Raises `NotFound`."""
    if (copy := copy_named(copies, name)) is None:
        raise NotFound(f"there is no copy {name!r:.100}", hint="meshswarm backup ls")
    return copy


async def named(
    client: Client, names: Sequence[str], kind: str | None = None, tell: Tell = ignore
) -> list[Copy]:
    """Return the copies with these names, each once. Raises `NotFound`."""
    known = await of_kind(client, await client.read(*backups.TABLES), kind, tell)
    return list({copy.name: copy for copy in (find_copy(known, x) for x in names)}.values())


def check_removable(copy: Copy) -> Origin:
    """Return where the copy lies. Raises `Invalid` for a backup in the repository."""
    if copy.origin is None:
        raise Invalid(
            f"{copy.name} is a backup in the repository, which expires by the rules of --keep",
            hint="meshswarm backup enable --keep RULES",
        )
    return copy.origin


async def remove(client: Client, copy: Copy) -> None:
    """Delete a snapshot, replaced data or a kept file."""
    origin, names = check_removable(copy), tuple(part.name for part in copy.content.parts)
    if origin.kind is OriginKind.SNAPSHOT:
        group_id, _, snapshot = origin.key.partition("/")
        await client.propose(DropSnapshot(id=group_id, name=snapshot))
        return
    call = partial((await client.reach(origin.node_id)).call, timeout_s=REMOVE_S)
    if origin.kind is OriginKind.FILE:
        await call(volume_backup.REMOVE, origin.key)
    elif origin.kind is OriginKind.ASIDE:
        await call(REMOVE_RETAINED, codec.unstructure(RetainedOrder(id=origin.key, volumes=names)))
    else:
        for name in names:
            await call(REMOVE_REPLACED, codec.unstructure(Replaced(name=name, transfer=origin.key)))


# --- failback -------------------------------------------------------------------------------------
# A takeover needs the present primary to stop its tasks. If that one is lost too, the data comes
# back by a restore.


@frozen(kw_only=True)
class PlannedRescue:
    """The restores that replace the data of a lost primary with that of an earlier one."""

    row: VolumeGroup
    restores: Sequence[Restore]
    loss: str


async def plan_failback(client: Client, volume: str) -> PlannedTakeover | PlannedRescue:
    """Return what a failback gives up. Raises `Conflict` if there is no data to return to."""
    view = await client.read(*TABLES)
    row = takeovers.volume_group_with(view, volume)
    if (lost := last_retained(view, row)) is None:
        return await takeovers.plan_return(client, volume)
    known, prefix = await gathered(client, view), f"{row.id}.{lost.epoch}."
    copy = next(
        (copy for copy in known if copy.origin and copy.origin.key.startswith(prefix)), None
    )
    if copy is None:
        said = f"{lost.source_name} no longer has its data of {row.title}, or does not answer"
        raise Conflict(said, hint="meshswarm backup ls")
    choice = evolve(choice_of(view, known, volume), copy=copy)
    primary = name_of(view, row.primary)
    loss = (
        f"{row.title} starts from the data that {lost.source_name} has retained, which lacks "
        f"{writes_since(lost)}; if {primary} returns, it retains them"
    )
    if not row.standbys:  # such a primary renews its own lease
        loss += f"; {primary} may still serve if it is only cut off, so switch it off first"
    elif doubt := doubt_of_fence(view, row):
        loss += f"; {doubt} before you go on"
    return PlannedRescue(row=row, restores=restoring.planned_for(view, choice), loss=loss)


async def fail_back(
    client: Client,
    plan: PlannedTakeover | PlannedRescue,
    *,
    wait_s: float | None,
    tell: Tell = ignore,
) -> None:
    """Carry out the plan. With `wait_s` None, return once the cluster has recorded it."""
    if isinstance(plan, PlannedTakeover):
        await takeovers.take_over(client, plan, wait_s=wait_s, tell=tell)
    elif wait_s is None:
        await restoring.begin(client, plan.restores)
        tell(takeovers.accepted(plan.row, "taking over"))
    else:
        await restoring.restore(client, plan.restores, timeout_s=wait_s, tell=tell)
        tell(takeovers.accepted(plan.row, "taken over"))
