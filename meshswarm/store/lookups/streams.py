"""Answer questions about the volume groups that PostgreSQL streams, and about their archives."""

from collections.abc import Iterable

from meshswarm.model.backup import PLAN, Backup, Part
from meshswarm.model.node import Node
from meshswarm.model.service import ServiceSpec
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.model.wal import Archive
from meshswarm.store.view import View

ARCHIVING_MS = 60_000
"""How long a move to a new copy waits for the archive."""


def streamed(specs: Iterable[ServiceSpec]) -> list[ServiceSpec]:
    """Return the specs with `standby: postgres`."""
    return [spec for spec in specs if spec.standby is not None and spec.standby.streams]


def why_no_groups(node: Node, *, streams: bool) -> str:
    """Return why the node cannot keep a new volume group of this kind; "" if it can."""
    pool = node.description.volume_pool
    if pool is None:
        return f"{node.name} has no volume pool, which needs Docker"
    if streams:
        return pool.stream_obstacle and f"{node.name} has no volume pool: {pool.stream_obstacle}"
    return pool.lack and f"{node.name} cannot mirror: {pool.lack}"


def can_keep(node: Node, specs: Iterable[ServiceSpec]) -> bool:
    """Return whether the node can keep the kind of volume group that these services ask for."""
    return not why_no_groups(node, streams=bool(streamed(specs)))


def has_pool(node: Node) -> bool:
    """Return whether the node can keep any kind of volume group."""
    pool = node.description.volume_pool
    return pool is not None and not (pool.lack and pool.obstacle and pool.stream_obstacle)


def is_archiving(view: View) -> bool:
    """Return whether the cluster sends WAL to its repository."""
    plan = view.backup_plans.get(PLAN)
    return plan is not None and plan.is_enabled and not plan.is_held


def archived_by_ms(view: View, row: VolumeGroup) -> int:
    """Return until when a move waits for the archive; 0 if it need not wait.

    A new copy may lack the WAL from before its start. As the primary, it could never archive that.
    """
    archive, sync = row.stream.archive, row.standby(row.stream.sync)
    if sync is None or not archive.line or archive.failure or not is_archiving(view):
        return 0
    return sync.since_ms + ARCHIVING_MS if archive.until_ms < sync.since_ms else 0


def archives_in(view: View) -> dict[str, Archive]:
    """Return the archive of each database by its volume, whether it is streamed or not."""
    groups = (row for row in view.volume_sets.values() if row.policy.streams and row.names)
    found = {volume: row.archive for volume, row in view.archives.items()}
    return dict(sorted({**found, **{row.names[0]: row.stream.archive for row in groups}}.items()))


def newest_base(view: View, archive: Archive) -> tuple[Backup, Part] | None:
    """Return the newest backup from which the archive leads to the database's present data."""
    for backup in sorted(view.backups.values(), key=lambda backup: backup.order, reverse=True):
        for part in backup.parts:
            if part.snapshot and part.recovery and part.recovery.line == archive.line:
                return backup, part
    return None
