"""Take a snapshot of each volume group every day, and keep those of the last week.

A streamed group gets none: its archived WAL reaches every second of that week.
"""

from collections.abc import Iterator

from meshswarm.model.standby import KeptSnapshot, VolumeGroup
from meshswarm.store.lookups.standby import sorted_groups
from meshswarm.store.lookups.volume_backups import is_lost
from meshswarm.store.topics.standby import DropSnapshot, KeepSnapshot
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, managers_know
from meshswarm.store.view import View

DAY_MS = 86_400_000

KEPT_DAILY = 7
"""How many daily snapshots of a volume group stay."""

TAKE_MS = 60_000
"""How long a primary may take for a snapshot. A later one would not have the data of its time."""


def daily_snapshots(view: View, now_ms: int) -> Iterator[KeepSnapshot | DropSnapshot]:
    """Yield the next command for each volume group that needs one.

    An old snapshot goes only after a new one was taken. Snapshots take space as the data changes,
    so only the newest one stays while a pool of the group is low on space.
    """
    for row in sorted_groups(view) if managers_know(view, WITH_SAFE_DEFAULTS) else ():
        if row.policy.streams or row.takeover or not row.is_ready or is_lost(view, row.primary):
            continue
        daily = [snapshot for snapshot in row.kept if snapshot.is_daily]
        if daily and not daily[-1].is_taken:
            if now_ms >= daily[-1].at_ms + TAKE_MS:
                yield DropSnapshot(id=row.id, name=daily[-1].name)
        elif len(daily) > (1 if _is_low_on_space(view, row) else KEPT_DAILY):
            yield DropSnapshot(id=row.id, name=daily[0].name)
        elif not row.obstacle and _is_due(view, row, daily, now_ms):
            yield KeepSnapshot(id=row.id, label="daily", is_daily=True)


def _is_low_on_space(view: View, row: VolumeGroup) -> bool:
    nodes = map(view.nodes.get, (row.primary, *(standby.node_id for standby in row.standbys)))
    return any(node.description.low_volume_pool for node in nodes if node)


def _is_due(view: View, row: VolumeGroup, daily: list[KeptSnapshot], now_ms: int) -> bool:
    """Return whether a day has passed since the last snapshot, or since the group's first service.

    The data of a removed stack does not change, so its snapshots stay as they are.
    """
    users = (view.job_named(name) or view.service_named(name) for name in row.services)
    if not (created := [user.created_at_ms for user in users if user]):
        return False
    return now_ms >= (daily[-1].at_ms if daily else min(created)) + DAY_MS
