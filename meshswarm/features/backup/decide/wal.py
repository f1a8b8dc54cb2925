"""Decide about archived WAL: what a restore needs, what stays, and when a new base is due.

A *batch* is a snapshot with some segments of WAL. Until it is full, each shipment saves it again
with its new segments, and so supersedes the former snapshot. A restore thus reads few snapshots.
"""

import math
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from datetime import UTC, datetime

from attrs import frozen

from meshswarm.errors import Conflict, Corrupt
from meshswarm.model.backup import Backup, Part
from meshswarm.model.postgres import Goal, Recovery, Server
from meshswarm.model.wal import Archive
from meshswarm.store.lookups.backups import newest_first, plan_of
from meshswarm.store.lookups.streams import archives_in
from meshswarm.store.lookups.volume_groups import groups_by_volume
from meshswarm.store.view import View

DAY_MS = 86_400_000

BASE_MS = 7 * DAY_MS - DAY_MS // 2
"""A backup makes a new base if the last one is older."""

LEAST_WAL_BYTES = 1 << 30
"""A new base is also due once the WAL since the last base exceeds this and that base's size."""


@frozen(kw_only=True)
class Batch:
    """A snapshot with the WAL of a line from `start` to `end`, which it reached at `until_ms`."""

    id: str = ""
    line: str
    timeline: int
    start: int
    end: int
    until_ms: int

    @property
    def key(self) -> tuple[str, int, int]:
        """Return the key shared by batches that supersede each other."""
        return self.line, self.timeline, self.start

    @property
    def order(self) -> tuple[int, int, int, int]:
        """Return its place in the WAL. It comes after the batches that it supersedes."""
        return self.timeline, self.start, self.end, self.until_ms

    @property
    def tags(self) -> tuple[str, str]:
        """Return the tags that describe it in the repository."""
        return f"wal={self.line}", f"span={self.timeline}:{self.start}:{self.end}:{self.until_ms}"


def batch_of(snapshot_id: str, tags: Mapping[str, str]) -> Batch | None:
    """Return the batch with these tags; None for another kind of snapshot."""
    numbers = tags.get("span", "").split(":")
    if "wal" not in tags or len(numbers) != 4 or not all(map(str.isdecimal, numbers)):
        return None
    timeline, start, end, until_ms = map(int, numbers)
    return Batch(
        id=snapshot_id, line=tags["wal"], timeline=timeline, start=start, end=end, until_ms=until_ms
    )


def current(batches: Iterable[Batch]) -> list[Batch]:
    """Return the batches that are not superseded, in the order of their WAL."""
    return list(
        {batch.key: batch for batch in sorted(batches, key=lambda batch: batch.order)}.values()
    )


def up_to(batches: Iterable[Batch], at_ms: float) -> Iterator[Batch]:
    """Yield the batches with the WAL of each line up to this time."""
    reached = set[str]()
    for batch in current(batches):
        if batch.line not in reached:
            yield batch
            if batch.until_ms > at_ms:
                reached.add(batch.line)


def chain_of(recovery: Recovery, batches: Iterable[Batch]) -> Iterator[Batch]:
    """Yield the batches that follow the base, up to the first gap."""
    reached = recovery.start
    for batch in current(x for x in batches if x.line == recovery.line and x.end > recovery.start):
        if batch.start > reached:
            return
        reached = max(reached, batch.end)
        yield batch


def needed_for(recovery: Recovery, goal: Goal, batches: Sequence[Batch]) -> list[Batch]:
    """Return the batches that lead from the base to the goal. Raises if they do not reach it."""
    chain = list(chain_of(recovery, batches))
    for number, batch in enumerate(chain, 1):
        is_there = batch.end >= goal.position if goal.position else batch.until_ms >= goal.at_ms > 0
        if is_there and batch.end >= recovery.position:
            return chain[:number]
    if not chain or chain[-1].end < recovery.position:
        raise Corrupt("the repository lacks a part of this backup's WAL")
    is_all = chain[-1] == current(x for x in batches if x.line == recovery.line)[-1]
    if goal.position or goal.at_ms or not is_all:
        end_ms = max(chain[-1].until_ms - 1_000, recovery.at_ms)
        end = f"{datetime.fromtimestamp(end_ms // 1_000, UTC):%FT%TZ}"
        said = f"the archived WAL {'ends' if is_all else 'has a gap'} after {end}"
        is_whole_second = end_ms // 1_000 < chain[-1].until_ms // 1_000
        at = end if is_whole_second else "with the backup's name from `meshswarm backup ls`"
        raise Conflict(said, hint=f"to restore that much, use --at {at}")
    return chain


def can_share(earlier: Part, server: Server, archive: Archive, batches: Sequence[Batch]) -> bool:
    """Return whether a backup at the end of the archive can use the base of an earlier one."""
    base = earlier.recovery
    if base is None or not base.label or (base.line, base.server) != (archive.line, server):
        return False
    is_short = archive.position - base.start < max(earlier.size_bytes, LEAST_WAL_BYTES)
    is_whole = any(batch.end >= archive.position for batch in chain_of(base, batches))
    return is_short and is_whole and archive.until_ms < base.based_ms + BASE_MS


def anchors(view: View, days: int) -> set[str]:
    """Return the backups from which WAL leads to each second of the last `days`.

    These are the first one of each line in that time, and the last one of each volume before it.
    """
    rows, present = newest_first(view), {*groups_by_volume(view), *view.archives}
    first, before = dict[str, str](), dict[str, str]()
    for row in rows:
        is_recent = row.started_at_ms > rows[0].started_at_ms - days * DAY_MS
        for part in (part for part in row.parts if part.snapshot):
            if part.recovery and is_recent:
                first[part.recovery.line] = row.id
            elif part.recovery and (part.name in present or part.recovery.line in first):
                before.setdefault(part.name, row.id)
    return {*first.values(), *before.values()}


def has_later_wal(view: View, backup: Backup) -> bool:
    """Return whether the repository keeps the WAL that follows this backup."""
    if (plan := plan_of(view)) is None or plan.keep is None:
        return True
    first_ms = newest_first(view)[0].started_at_ms - plan.keep.daily * DAY_MS
    return backup.started_at_ms > first_ms or backup.id in anchors(view, plan.keep.daily)


def staying(view: View, days: int, backups: Collection[str], batches: Sequence[Batch]) -> set[str]:
    """Return the batches for these backups, for kept snapshots, and for the last `days`."""
    rows = [row for row in newest_first(view) if row.id in backups]
    kept = [snapshot for row in view.volume_sets.values() for snapshot in row.kept]
    living = {archive.line for archive in archives_in(view).values()}
    batches, found, starts = current(batches), set[str](), anchors(view, days)
    for row in rows:
        is_recent = row.id in starts or row.started_at_ms > rows[0].started_at_ms - days * DAY_MS
        positions = [snapshot.position for snapshot in kept if snapshot.backup == row.id]
        for base in filter(None, (part.recovery for part in row.parts if part.snapshot)):
            end = math.inf if is_recent or base.line in living else max([base.position, *positions])
            living.discard(base.line)
            own = (batch for batch in batches if batch.line == base.line)
            found.update(batch.id for batch in own if batch.end > base.start and batch.start <= end)
    return found | {batch.id for batch in batches if batch.line in living}
