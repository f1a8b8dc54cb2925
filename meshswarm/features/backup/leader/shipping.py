"""Let the primaries of streamed databases send their WAL, and back up if a base is missing."""

import asyncio
import logging

from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.features.backup.decide import wal
from meshswarm.features.backup.decide.snapshots import MARK
from meshswarm.features.backup.leader.session import Session
from meshswarm.model.backup_messages import SHIP, ShipOrder
from meshswarm.model.standby import VolumeGroup
from meshswarm.store.lookups.backups import backup_under_way, find_plan
from meshswarm.store.lookups.volume_transfers import is_being_restored, is_lost
from meshswarm.store.topics.backups import BeginBackup

log = logging.getLogger("meshswarm.backups")

SHIP_S, AGAIN_S, LOOK_S = 180.0, 15.0, 2.0
"""The time between two shipments, after a failed one, and between two looks at what is due."""

BASE_AGAIN_S = 3_600.0
"""The time between two backups that begin because the same line lacks a base."""


async def ship(session: Session, row: VolumeGroup, *, is_forced: bool = False) -> bool:
    """Let the volume group's primary send its new WAL. Return whether that has worked."""
    view = session.view
    if is_lost(view, row.primary) or is_being_restored(view, row):
        return False
    order = ShipOrder(
        repository=session.credentials.repository,
        tags=(MARK, f"cluster={find_plan(view).series}"),
        volume=row.names[0],
        is_forced=is_forced,
    )
    async with session.pruning:
        session.shipments.add(token := object())
    try:
        await session.order(row.primary, SHIP, order)
    except MeshswarmError as error:  # the primary records a failure that does not pass by itself
        level = logging.DEBUG if isinstance(error, Unavailable) else logging.WARNING
        log.log(level, "the WAL of %s was not archived: %s", row.title, error.message)
        return False
    finally:
        session.shipments.remove(token)
    return True


async def keep_shipping(session: Session, group_id: str) -> None:
    """Keep the archive of one volume group current, until cancelled."""
    clock, due_s, state = asyncio.get_running_loop().time, 0.0, None
    tried, again_s, is_owed = "", 0.0, False
    while (row := session.view.volume_sets.get(group_id)) is not None and row.names:
        # A new standby lacks the earlier WAL, and a snapshot is safe only once it is archived.
        present = (row.revision, row.stream.sync, [snapshot.position for snapshot in row.kept])
        if clock() >= due_s or state != present:
            state, began_s, is_owed = present, clock(), is_owed or state != present
            has_worked = await ship(session, row, is_forced=is_owed)
            due_s = began_s + SHIP_S if has_worked else clock() + AGAIN_S
            is_owed &= not has_worked
            continue
        is_new = row.stream.archive.line != tried or clock() >= again_s
        if is_new and wal.lacks_base(session.view, row) and not backup_under_way(session.view):
            await session.propose(BeginBackup())
            tried, again_s = row.stream.archive.line, clock() + BASE_AGAIN_S
        await asyncio.sleep(LOOK_S)
