"""Tag the snapshots of a backup, and decide which backups stay."""

import math
from collections.abc import Sequence
from datetime import datetime
from urllib.parse import quote

from attrs import evolve, frozen

from meshswarm.control.scheduling.filters import arch_of
from meshswarm.errors import Conflict
from meshswarm.features.backup.decide import wal
from meshswarm.formats import cron
from meshswarm.model.backup import Backup, BackupPlan, Keep, Part, PartKind, backup_id
from meshswarm.model.databases import POSTGRES, database_of
from meshswarm.model.node import Node
from meshswarm.store.lookups.backups import (
    data_in,
    data_of,
    dump_of,
    find_plan,
    newest_first,
    part_for,
    restores_under_way,
    spec_named,
)
from meshswarm.store.view import View

MARK = "meshswarm"
"""The tag of all snapshots that clusters make. Other snapshots are never touched."""

MAX_LISTED = 500_000
"""The limit of a `Listing`, which takes about 500 bytes for each snapshot."""

MANY_SUPERSEDED = 10_000
"""With more superseded batches of WAL, a cluster that deletes nothing asks its user to do that."""

SHRUNK = 10
"""Data has shrunk if it is empty, or this many times smaller than it was."""

SMALL_BYTES = 64 << 10
"""Data below this size counts as shrunk only if it becomes empty."""


@frozen(kw_only=True)
class RepositorySnapshot:
    """A snapshot as the repository lists it."""

    id: str
    series: str
    backup: str
    is_state: bool = False
    batch: wal.Batch | None = None
    saved: str = ""
    """When a state was saved, by the clock of its host, in the form of a backup's id."""


class Listing:
    """Collects snapshots, and drops superseded batches beyond the first `superseded`.

    Each shipment of WAL supersedes a batch, so these soon outnumber all other snapshots.
    """

    def __init__(self, superseded: int = 0) -> None:
        self._superseded = superseded
        self._by_id: dict[str, RepositorySnapshot] = {}
        self._current: dict[tuple[str, int, int], wal.Batch] = {}

    @property
    def snapshots(self) -> list[RepositorySnapshot]:
        """Return the collected snapshots, in the order in which they were added."""
        return list(self._by_id.values())

    def add(self, snapshot: RepositorySnapshot) -> None:
        """Add a snapshot. Raises `Conflict` beyond `MAX_LISTED`."""
        self._by_id[snapshot.id] = snapshot
        if (new := snapshot.batch) and (old := self._current.setdefault(new.key, new)) is not new:
            old, self._current[new.key] = sorted((old, new), key=lambda batch: batch.order)
            if self._superseded:
                self._superseded -= 1
            else:
                del self._by_id[old.id]
        if len(self._by_id) > MAX_LISTED:
            raise Conflict(
                f"the repository has more than {MAX_LISTED:,} snapshots, the limit",
                hint="delete old backups by hand, as `meshswarm help backup` shows",
            )


@frozen(kw_only=True)
class Tidying:
    """The changes to the list of backups and to the repository after a backup."""

    backups: tuple[str, ...]
    """The backups that have expired."""
    snapshots: tuple[str, ...]
    """Their snapshots, and those of interrupted attempts."""
    lost: tuple[str, ...]
    """The snapshots that the cluster lists, but the repository does not have."""


def tags_for(plan: BackupPlan, backup: Backup) -> tuple[str, ...]:
    """Return the tags that all snapshots of a backup have."""
    return MARK, f"cluster={plan.series}", f"backup={backup.id}"


def tag_of(part: Part) -> str:
    """Return the tag that says what a snapshot has. A tag cannot contain a comma."""
    return f"data={quote(part.name)}" if part.kind is PartKind.DATA else part.kind.value


def snapshot_of(snapshot_id: str, tags: Sequence[str], time: str = "") -> RepositorySnapshot:
    """Read the tags and the time of a snapshot."""
    values = dict(tag.partition("=")[::2] for tag in tags)
    is_dated = bool(time) and PartKind.STATE.value in tags
    return RepositorySnapshot(
        id=snapshot_id,
        series=values.get("cluster", ""),
        backup=values.get("backup", ""),
        is_state=PartKind.STATE.value in tags,
        batch=wal.batch_of(snapshot_id, values),
        saved=backup_id(1_000 * int(datetime.fromisoformat(time).timestamp())) if is_dated else "",
    )


def newest_state(
    states: Sequence[RepositorySnapshot], until: str | None
) -> RepositorySnapshot | None:
    """Return the newest state, or the newest up to the time that the backup id `until` names.

    Either the id or the time of a snapshot may come from a clock that was ahead, so the earlier
    one counts.
    """

    def date(snapshot: RepositorySnapshot) -> str:
        return min(snapshot.backup, snapshot.saved or snapshot.backup)

    early = (state for state in reversed(states) if until is None or date(state) <= until)
    return max(early, key=lambda snapshot: (snapshot.backup == until, date(snapshot)), default=None)


def judged(view: View, backup: Backup, part: Part) -> Part:
    """Return a new part with the architecture of its files, and marked if its data has shrunk."""
    part = with_arch(view, part)
    if backup.accepts_sizes or part.kind is not PartKind.DATA or not part.snapshot:
        return part
    earlier = (part_for(row, data_of(part)) for row in newest_first(view) if row.id != backup.id)
    before = next((other.size_bytes for other in earlier if other and not other.has_shrunk), 0)
    is_clear = before >= SMALL_BYTES or not part.size_bytes
    if part.target:  # most other unnamed volumes hold temporary files
        spec = spec_named(view, part.slots[0].rpartition(".")[0])
        is_clear &= spec is not None and bool(database_of(spec.task))
    return evolve(part, has_shrunk=is_clear and SHRUNK * part.size_bytes < before)


def kept(keep: Keep, timezone: str, backups: Sequence[Backup]) -> set[str]:
    """Return the ids of those backups that the rules keep. The backups come newest first.

    As in restic, only periods with a backup count. So time alone removes no backup.
    """
    found, zone = {row.id for row in backups[: max(1, keep.last)]}, cron.zone_named(timezone)
    for amount, period in ((keep.daily, "%F"), (keep.weekly, "%G %V"), (keep.monthly, "%Y %m")):
        newest: dict[str, str] = {}
        for row in backups:
            at = datetime.fromtimestamp(row.started_at_ms // 1_000, zone)
            newest.setdefault(at.strftime(period), row.id)
        found.update(list(newest.values())[:amount])
    return found


def _staying(view: View, keep: Keep, timezone: str) -> set[str]:
    """Apply the rules to each volume's good backups, so that bad ones push none of them out."""
    rows = newest_first(view)
    series = [[row for row in rows if not row.failures], list(filter(_has_state, rows))]
    slots = {key for key, held in view.held_volumes.items() if held.unnamed_of in view.services}
    unnamed = {data_of(x) for row in rows for x in row.parts if x.target and x.slots[0] in slots}
    for data in (data for data in (*data_in(view), *unnamed) if not data.is_excluded):
        parts = ((row, part_for(row, data)) for row in rows)
        series.append([row for row, part in parts if part and not part.has_shrunk])
    in_use = {row.backup for row in restores_under_way(view)}
    in_use |= {snapshot.backup for row in view.volume_sets.values() for snapshot in row.kept}
    in_use &= view.backups.keys()
    in_use |= {row.id for row in rows[:1]} | wal.anchors(view, keep.daily)
    return in_use.union(*(kept(keep, timezone, backups) for backups in series))


def _has_state(backup: Backup) -> bool:
    return any(part.kind is PartKind.STATE and part.snapshot for part in backup.parts)


def _left(view: View, listed: Sequence[RepositorySnapshot]) -> set[str]:
    """Return the backups without those that another machine has deleted as a whole."""
    present, rows = {snapshot.backup for snapshot in listed}, newest_first(view)
    return {row.id for row in rows if row.id in present or row is rows[0] or not _has_state(row)}


def _spare_wal(
    view: View, keep: Keep, staying: set[str], listed: Sequence[RepositorySnapshot]
) -> list[RepositorySnapshot]:
    """Return the WAL that no backup needs.

    A backup that the cluster does not list may need any WAL up to its time. A further week stays,
    since clocks differ, and since the cluster that made the backup may still run.
    """
    batches = [snapshot.batch for snapshot in listed if snapshot.batch]
    needed = wal.staying(view, keep.daily, staying, batches)
    if times := [
        snapshot.saved
        for snapshot in listed
        if snapshot.is_state and snapshot.backup not in view.backups
    ]:
        last_s = datetime.fromisoformat(max(times)).timestamp() if all(times) else math.inf
        needed |= {batch.id for batch in wal.up_to(batches, 1_000 * last_s + 7 * wal.DAY_MS)}
    return [snapshot for snapshot in listed if snapshot.batch and snapshot.id not in needed]


def tidying(view: View, listed: Sequence[RepositorySnapshot]) -> Tidying:
    """Compare the cluster's list with the repository's. Snapshots of unknown backups stay."""
    plan = find_plan(view)
    staying = _staying(view, plan.keep, plan.timezone) if plan.keep else _left(view, listed)
    used = {part.snapshot for key in staying for part in view.backups[key].parts} - {""}
    short = {_short(name) for name in used}
    # A base of PostgreSQL serves later backups too, and may outlast its own.
    bases = {_short(x.snapshot) for row in view.backups.values() for x in row.parts if x.recovery}
    series = [snapshot for snapshot in listed if snapshot.series == plan.series]
    own = [
        snapshot
        for snapshot in series
        if snapshot.backup in view.backups or _short(snapshot.id) in bases
    ]
    own += _spare_wal(view, plan.keep, staying, series) if plan.keep else ()
    # A restored cluster does not list the snapshot of the state from which it came.
    spare = [snapshot for snapshot in own if not (snapshot.is_state and snapshot.backup in staying)]
    present = {_short(snapshot.id) for snapshot in listed}
    return Tidying(
        backups=tuple(sorted(set(view.backups) - staying)),
        snapshots=tuple(
            snapshot.id for snapshot in spare if plan.keep and _short(snapshot.id) not in short
        ),
        lost=tuple(sorted(name for name in used if _short(name) not in present)),
    )


def clutter(listed: Sequence[RepositorySnapshot]) -> str:
    """Return a complaint if many batches of WAL are superseded; "" otherwise."""
    batches = [snapshot.batch for snapshot in listed if snapshot.batch]
    if len(batches) - len(wal.current(batches)) <= MANY_SUPERSEDED:
        return ""
    return (
        f"more than {MANY_SUPERSEDED:,} superseded snapshots of WAL slow down backups and "
        "restores, and with `--keep all` only you can delete them"
    )


def achieved(view: View, work: Tidying, listed: Sequence[RepositorySnapshot]) -> Tidying:
    """Return the part of the work that is done, by the repository's list after `forget`.

    A backup stays listed while one of its snapshots remains, so that the next tidying tries again.
    Its other snapshots count as lost.
    """
    present = {_short(snapshot.id) for snapshot in listed}
    wanted = set(work.snapshots)
    stuck = {snapshot.backup for snapshot in listed if snapshot.id in wanted}.intersection(
        work.backups
    )
    named = {part.snapshot for key in stuck for part in view.backups[key].parts} - {""}
    return Tidying(
        backups=tuple(key for key in work.backups if key not in stuck),
        snapshots=tuple(snapshot for snapshot in work.snapshots if _short(snapshot) not in present),
        lost=(*work.lost, *sorted(name for name in named if _short(name) not in present)),
    )


def _short(snapshot_id: str) -> str:
    """Return the beginning of an id, which is all that `restic backup` 0.14 reports."""
    return snapshot_id[:8]


# --- the CPU architecture of PostgreSQL's files ---------------------------------------------------
# The files are not portable. For example, `pg_trgm` orders its indexes by C's `char`, which is
# signed on x86-64 and unsigned on arm64.


def with_arch(view: View, part: Part) -> Part:
    """Return a newly saved part, with its node's architecture if it has PostgreSQL's files."""
    specs = filter(None, (spec_named(view, slot.rpartition(".")[0]) for slot in part.slots))
    is_mounted = any(database_of(spec.task) == POSTGRES for spec in specs)
    is_postgres = part.recovery or (is_mounted and not dump_of(view, part.name))
    node = view.node_named(part.node) if is_postgres else None
    return evolve(part, arch=arch_of(node)) if node else part


def foreign_arch(part: Part, node: Node) -> str:
    """Return the node's architecture if another one has written the part; else ""."""
    return arch_of(node) if part.arch not in ("", arch_of(node)) else ""
