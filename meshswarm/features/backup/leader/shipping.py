"""Let the nodes of databases send their WAL, and back up if a base is missing."""

import asyncio
import logging

from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.features.backup.decide.snapshots import MARK
from meshswarm.features.backup.leader.session import Session
from meshswarm.model.backup_messages import RELEASE, SHIP, ShipOrder
from meshswarm.model.task import TaskState
from meshswarm.model.wal import ArchivedVolume
from meshswarm.store.lookups.archives import Database, archived, lacks_base, node_with
from meshswarm.store.lookups.backups import backup_under_way, find_plan
from meshswarm.store.lookups.volume_groups import groups_by_volume, is_switching
from meshswarm.store.lookups.volume_transfers import is_lost, tasks_using, transfer_using
from meshswarm.store.topics.backups import BeginBackup, ForgetArchive
from meshswarm.store.view import View

log = logging.getLogger("meshswarm.backups")

SHIP_S, AGAIN_S, LOOK_S = 180.0, 15.0, 2.0
"""The time between two shipments, the most after a failed one, and between two looks."""

BASE_AGAIN_S = 3_600.0
"""The time between two backups that begin because the same line lacks a base."""


async def ship(session: Session, database: Database, *, is_forced: bool = False) -> bool:
    """Let the database's node send its new WAL. Return whether that has worked."""
    view, node_id = session.view, database.node_id
    if is_lost(view, node_id) or transfer_using(view, node_id, database.volume):
        return False
    if (group := groups_by_volume(view).get(database.volume)) and is_switching(group):
        return False
    order = ShipOrder(
        repository=session.credentials.repository,
        tags=(MARK, f"cluster={find_plan(view).series}"),
        volume=database.volume,
        is_forced=is_forced,
        row=database.row,
    )
    async with session.pruning:
        session.shipments.add(token := object())
    try:
        await session.order(node_id, SHIP, order)
    except MeshswarmError as error:  # the node records a failure that does not pass by itself
        level = logging.DEBUG if isinstance(error, Unavailable) else logging.WARNING
        log.log(level, "the WAL of %s was not archived: %s", database.volume, error.message)
        return False
    finally:
        session.shipments.remove(token)
    return True


async def keep_shipping(session: Session, volume: str) -> None:
    """Keep the archive of one database current, until cancelled."""
    clock, due_s, state = asyncio.get_running_loop().time, 0.0, None
    tried, again_s, is_owed, pause_s = "", 0.0, False, LOOK_S
    while (database := archived(session.view).get(volume)) is not None:
        present = _occasions(session.view, database)
        if clock() >= due_s or state != present:
            if state != present:
                is_owed, pause_s = True, LOOK_S
            state, began_s = present, clock()
            if await ship(session, database, is_forced=is_owed):
                due_s, is_owed = began_s + SHIP_S, False
            else:
                due_s, pause_s = clock() + pause_s, min(2 * pause_s, AGAIN_S)
            await _release_if_unused(session, database)
            continue
        is_new = database.archive.line != tried or clock() >= again_s
        if is_new and lacks_base(session.view, database) and not backup_under_way(session.view):
            await session.propose(BeginBackup())
            tried, again_s = database.archive.line, clock() + BASE_AGAIN_S
        await asyncio.sleep(LOOK_S)


async def _release_if_unused(session: Session, database: Database) -> None:
    """Leave no setting in data that Docker Compose may use next. The line goes on after `up`."""
    view, node_id = session.view, database.node_id
    is_busy = database.is_used or tasks_using(view, node_id, [database.volume])
    if database.row and not is_busy and not is_lost(view, node_id):
        await session.order(node_id, RELEASE, database.row)


def _occasions(view: View, database: Database) -> object:
    """Return a value that changes whenever a shipment must not wait for its time."""
    if database.row is None:
        # A new standby lacks the earlier WAL, and a snapshot is safe only once it is archived.
        row = groups_by_volume(view)[database.volume]
        return row.revision, row.stream.sync, [snapshot.position for snapshot in row.kept]
    # Only a shipment tells a node's process which WAL the server must keep.
    tasks = tasks_using(view, database.node_id, [database.volume])
    running = [task.id for task in tasks if task.status.state >= TaskState.RUNNING]
    return running, view.nodes[database.node_id].incarnation, database.is_used


async def abandon(session: Session, row: ArchivedVolume) -> None:
    """Let the server stop keeping WAL for its archive, and then forget the archive."""
    if (node_id := node_with(session.view, row.volume)) is not None:
        await session.until(
            lambda view: not is_lost(view, node_id) or node_id != node_with(view, row.volume)
        )
        await session.order(node_id, RELEASE, row)
    await session.propose(ForgetArchive(volume=row.volume))
