"""Move a volume with its tasks, or stop its tasks for a backup."""

import asyncio
import secrets
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from itertools import product

from attrs import evolve

from meshswarm.actions.events import Accepted, Tell, ignore, info, warning
from meshswarm.actions.services.names import volume_name
from meshswarm.actions.standby import takeovers
from meshswarm.actions.waiting.slots import WaitGoal
from meshswarm.actions.waiting.wait import TABLES, wait
from meshswarm.client import Client
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.control.volumes.transfer_locks import state_of
from meshswarm.errors import Conflict, Invalid, MeshswarmError, NotFound, WaitTimedOut
from meshswarm.features.volume_transfers.decide import (
    MovePlan,
    holder_of,
    merged_by,
    parts_to_merge,
    plan_move,
)
from meshswarm.formats.wording import listed, span
from meshswarm.model.databases import program_of
from meshswarm.model.host_data import is_within
from meshswarm.model.volume_backup import BackupSource
from meshswarm.model.volume_transfer import TransferKind, TransferPhase, retained_name
from meshswarm.store.lookups.disks import can_mean
from meshswarm.store.lookups.volume_groups import groups_by_volume
from meshswarm.store.lookups.volume_transfers import (
    name_of,
    tasks_using,
    title_of,
    transfer_using,
    unfinished,
)
from meshswarm.store.topics.volumes import BeginTransfer, CancelTransfer
from meshswarm.store.view import Table, View

START_S = 300.0
"""How long to wait for the tasks once their data has moved."""


RENEW_S = 15.0
"""How often `--stop` tells the cluster that it still reads. Without that, the tasks start again."""


async def move_volume(
    client: Client,
    volume: str,
    source: str | None,
    to: str,
    force: bool,
    detach: bool,
    timeout_s: float | None,
    tell: Tell,
) -> None:
    """Move the volume to the node `to`. `force` gives the unnamed volumes of its tasks up."""
    view = await client.read(*{*TABLES, Table.STACKS})
    group = groups_by_volume(view).get(volume := volume_name(view, volume))
    if group is not None and (
        source is None or view.find_node(source, to_act=True).id == group.primary
    ):
        await takeovers.move(
            client, volume, to, force=force, detach=detach, wait_s=timeout_s, tell=tell
        )
        return
    target = view.find_node(to, to_act=True)
    holder = holder_of(view, volume) if source is None else view.find_node(source, to_act=True).id
    begun = transfer_using(view, holder, volume)
    if holder == target.id:
        if begun is not None and begun.target != holder:
            hint = f"meshswarm volume move {volume} --cancel"
            raise Conflict(f"{volume} is being moved away from {target.name}", hint=hint)
        tell(Accepted(((volume, "unchanged"),)))
        return
    plan = plan_move(view, volume, holder, target)
    if begun is not None and begun.target == target.id:
        move_id = begun.id
    else:
        _check_unnamed(plan, force=force)
        move_id, kind = secrets.token_hex(6), TransferKind.MOVE
        await client.propose(
            BeginTransfer(id=move_id, kind=kind, names=plan.names, source=holder, target=target.id)
        )
    if others := plan.names[1:]:
        tell(info(f"also moving {listed(others)}, which the same tasks need"))
    start_s = START_S if detach else await _follow_within(client, move_id, volume, timeout_s, tell)
    tell(Accepted(tuple((name, "moving" if detach else "moved") for name in plan.names)))
    if plan.services and not detach:
        await wait(client, WaitGoal(whole=frozenset(plan.services)), start_s, tell)


def _check_unnamed(plan: MovePlan, *, force: bool) -> None:
    if plan.unnamed and not force:
        raise Conflict(
            f"the unnamed volumes of {listed(plan.unnamed)} cannot move",
            hint="with --force their data is deleted, and the tasks start with new ones",
        )


async def merge_volume(
    client: Client, volume: str, to: str | None, force: bool, timeout_s: float | None, tell: Tell
) -> None:
    """Merge the parts of a split volume on one node, one after the other, and bring their tasks.

    All parts are checked before a task stops. A repeated call continues with those that are left.
    """
    tables = {*TABLES, Table.STACKS}
    view = await client.read(*tables)
    volume = volume_name(view, volume)
    target = None if to is None else view.find_node(to, to_act=True)
    target, sources = parts_to_merge(view, volume, target)
    services: set[str] = set()
    for source in sources:
        plan = plan_move(view, volume, source, target)
        merged_by(view, plan, target)
        _check_unnamed(plan, force=force)
        services.update(plan.services)
    for source in sources:
        plan = plan_move(view := await client.read(*tables), volume, source, target)
        begin = BeginTransfer(
            id=f"{secrets.token_hex(6)}-1",  # the form that `RETAINED_NAME` knows
            kind=TransferKind.MOVE,
            names=plan.names,
            source=source,
            target=target.id,
            merges=merged_by(view, plan, target),
        )
        begun = transfer_using(view, source, volume)
        if begun is not None and (begun.target, begun.merges) == (target.id, begin.merges):
            begin = evolve(begin, id=begun.id)
        else:
            await client.propose(begin)
        await _follow_within(client, begin.id, volume, timeout_s, tell)
        parts = listed([retained_name(name, begin.id) for name in begin.merges])
        tell(info(f"{name_of(view, source)} retains its former data as {parts}"))
    tell(Accepted(((volume, "merged" if sources else "unchanged"),)))
    if services:
        await wait(client, WaitGoal(whole=frozenset(services)), timeout_s or START_S, tell)


async def _follow_within(
    client: Client, move_id: str, volume: str, timeout_s: float | None, tell: Tell
) -> float:
    """Follow a move, and return how many seconds are left to wait for its tasks."""
    if timeout_s is None:
        await follow(client, move_id, tell)
        return START_S
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + timeout_s
    try:
        async with asyncio.timeout_at(deadline_s):
            await follow(client, move_id, tell)
    except TimeoutError:
        raise WaitTimedOut(
            f"{volume} has not moved within {span(1_000 * timeout_s)}",
            outlook="the cluster continues",
            hint="`meshswarm volume moves` shows how far it is, and "
            f"`meshswarm volume move {volume} --cancel` gives it up",
        ) from None
    return max(deadline_s - loop.time(), 1.0)


async def follow(client: Client, transfer_id: str, tell: Tell = ignore) -> None:
    """Show the progress of a move until the new data is in use; raise if it fails."""
    said = warned = ""
    async with aclosing(client.watch(Table.VOLUME_TRANSFERS, Table.NODES)) as views:
        async for view in views:
            if (row := view.volume_transfers.get(transfer_id)) is None:
                continue  # this manager has not applied the beginning yet
            state = state_of(view, row)
            if row.message != warned and not row.phase.is_failure:
                tell(warning(f"{(warned := row.message)}"))
            if row.phase.is_open:
                if state != said:
                    tell(info(f"{row.names[0]}: {(said := state)}"))
            elif row.worker is None or row.obstacle or is_lost(view, row.worker):
                if row.phase.is_failure:
                    raise MeshswarmError(f"{title_of(view, row)} was given up: {state}")
                if row.worker is not None:
                    tell(warning(f"{state}"))
                return


async def cancel_transfer(
    client: Client, volume: str, source: str | None, force: bool, tell: Tell
) -> None:
    """Give up the move or restore of the volume."""
    view = await client.read(
        Table.VOLUME_TRANSFERS, Table.NODES, Table.VOLUME_SETS, Table.HELD_VOLUMES
    )
    volume = volume_name(view, volume)
    if (group := groups_by_volume(view).get(volume)) is not None and group.moves_to is not None:
        await takeovers.cancel_move(client, group, tell)
        return
    rows = [row for row in unfinished(view) if volume in row.names and row.phase.is_open]
    if source is not None:
        rows = [row for row in rows if row.source == view.find_node(source, to_act=True).id]
    if not rows:
        raise NotFound(f"{volume} is not being moved", hint="meshswarm volume moves")
    if len(rows) > 1:
        raise Invalid(f"{volume} is being moved from several nodes", hint="add --from NODE")
    await client.propose(CancelTransfer(id=rows[0].id, force=force))
    tell(Accepted(tuple((name, "cancelled") for name in rows[0].names)))


def refuse_running_database(view: View, source: BackupSource) -> None:
    """Raise `Conflict` if a known database has its files in the volume, and is not stopped."""
    for task in tasks_using(view, source.node_id, [source.volume]):
        spec = view.spec_of(task).task
        if (program := program_of(spec)) is None or not program.database_path:
            continue
        paths = [program.database_path, *([program.startup.path] if program.startup else [])]
        mounts = (mount for mount in spec.mounts if can_mean(mount.source or "", source.volume))
        pairs = product(paths, (mount.target for mount in mounts))
        if any(is_within(target, path) or is_within(path, target) for path, target in pairs):
            raise Conflict(
                f"{task.service_name} runs {program.name} on {source.volume}, so a copy of its "
                "files may not start",
                hint="add --stop, or write a dump with --before",
            )


@asynccontextmanager
async def tasks_stopped(client: Client, source: BackupSource, tell: Tell) -> AsyncIterator[None]:
    """Keep the volume's tasks stopped during the block. Raises `Conflict` if they were not."""
    begin = BeginTransfer(
        id=secrets.token_hex(6),
        kind=TransferKind.BACKUP,
        names=(source.volume,),
        source=source.node_id,
        target=source.node_id,
    )

    async def renew() -> None:
        while True:
            await asyncio.sleep(RENEW_S)
            await client.propose(begin)

    await client.propose(begin)
    tell(info(f"the tasks that use {source.volume} stop until it is saved"))
    try:
        async with asyncio.TaskGroup() as group:
            renewing = group.create_task(renew(), name="keep tasks stopped")
            await _until_stopped(client, begin.id)
            yield
            renewing.cancel()
        await client.propose(begin)
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    finally:
        await client.propose(CancelTransfer(id=begin.id))


async def _until_stopped(client: Client, transfer_id: str) -> None:
    async with aclosing(client.watch(Table.VOLUME_TRANSFERS)) as views:
        async for view in views:
            row = view.volume_transfers.get(transfer_id)
            if row is not None and row.phase is TransferPhase.COPYING:
                return
            if row is not None and not row.phase.is_open:
                raise Conflict(f"the backup was given up: {row.message or 'it was cancelled'}")
