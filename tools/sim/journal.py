"""A manager's journal on a simulated disk. It takes the place of `cluster.journal`.

Snapshots are real files, because production code sends, receives and reads them. But only the
simulated disk decides whether a snapshot exists.
"""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from pathlib import Path

from meshswarm.cluster.journal.files import JournalDisk, JournalWrite
from meshswarm.cluster.journal.journal import Journal
from meshswarm.cluster.journal.recovery import Damage, Recovered
from meshswarm.cluster.snapshots.files import SnapshotName, Stored, write_snapshot
from meshswarm.errors import Corrupt, Unavailable
from meshswarm.forecast.clock import EventLoop, settle
from meshswarm.forecast.disk import Adopt, Disk, Drop, Note, Write
from meshswarm.formats.encryption.key_file import DataKey, KeyRing
from meshswarm.ids import ClusterId, Index
from meshswarm.raft.types import ConfState, Entry, SnapshotMeta

CLUSTER = ClusterId("simulated")

QUICK_SHARE = 0.3
"""The share of possible synchronous writes (`write_at_once`) that are made."""

PLENTY = 1 << 40


class SimDiskWatch(JournalDisk):
    """The facts that a manager learns about its simulated disk."""

    def __init__(self, directory: Path, disk: Disk, loop: EventLoop) -> None:
        self._disk, self._loop = disk, loop
        super().__init__(directory, 1, lambda _: 0 if disk.is_low else PLENTY)

    @property
    def is_full(self) -> bool:
        """Whether the last write did not fit."""
        return self._disk.has_refused

    @is_full.setter
    def is_full(self, value: bool) -> None:
        """Ignore the value: the simulated disk knows."""

    @property
    def stalled_s(self) -> float:
        """The duration of the current sync so far; 0 if there is none."""
        since_ms = self._disk.busy_since_ms
        return 0.0 if since_ms is None else (self._loop.clock.now_ms - since_ms) / 1_000

    @property
    def free_bytes(self) -> int:
        """The free space on the disk."""
        return self._ask_free_bytes(self._directory)


class SimJournal(Journal):
    """The open journal of one process. `wrote` is called for each write that has become durable."""

    def __init__(
        self, directory: Path, disk: Disk, loop: EventLoop, wrote: Callable[[JournalWrite], None]
    ) -> None:
        self._directory, self._on, self._loop, self._wrote = directory, disk, loop, wrote
        self.disk = SimDiskWatch(directory, disk, loop)
        self.keys = None  # the simulated disk has one data key for ever
        self._saving = False

    def recovered(self, founders: ConfState, incarnation: int) -> Recovered:
        """Return the content of the disk."""
        disk = self._on
        return Recovered(
            hard_state=disk.hard_state,
            conf=disk.meta.conf if disk.meta else founders,
            snapshot=disk.snapshot,
            entries=tuple(disk.entries),
            incarnation=incarnation,
            damage=Damage("entries are missing", "the disk") if disk.is_damaged else None,
        )

    def raise_if_failed(self) -> None:
        """Raise `Corrupt` if a sync has failed."""
        if self._on.is_failing:
            raise Corrupt("the disk refused the journal")

    def submit(self, write: JournalWrite, done: Callable[[], None]) -> None:
        """Make `write` durable after a while, then call `done`."""
        self.raise_if_failed()
        self._on.submit(self._loop, write, partial(self._tell_of, write, done))

    def _tell_of(self, write: JournalWrite, done: Callable[[], None]) -> None:
        if write.snapshot is not None:
            self._prune()
        self._wrote(write)
        done()

    def write_at_once(self, write: JournalWrite, done: Callable[[], None]) -> bool:
        """Make `write` durable before this method returns, if chance and the disk allow it.

        Return whether that was done.
        """
        self.raise_if_failed()
        if write.snapshot is not None or not self._on.is_quick(self._loop.clock.now_ms):
            return False
        if self._on.rng.random() >= QUICK_SHARE:
            return False
        self._loop.begin_io()
        self._on.write(write)
        self._loop.begin_io()
        self._wrote(write)
        done()
        return True

    async def mark_damaged(self, what: str) -> None:
        """Record on the disk that entries are missing."""
        await self._durable(Note(True))

    @property
    def is_marked_damaged(self) -> bool:
        """Whether the disk says that entries are missing."""
        return self._on.is_damaged

    async def mark_healed(self) -> None:
        """Record on the disk that no entries are missing any more."""
        await self._durable(Note(False))

    def _durable(self, write: Write) -> asyncio.Future[None]:
        self.raise_if_failed()
        done: asyncio.Future[None] = self._loop.create_future()
        self._on.submit(self._loop, write, partial(settle, done, None))
        return done

    # --- snapshots ----------------------------------------------------------------------------

    @property
    def key(self) -> DataKey:
        """Return the data key for new files."""
        return self._on.data_key

    @property
    def ring(self) -> KeyRing:
        """Return the data keys of all files."""
        return KeyRing((self.key,))

    async def save_snapshot(
        self, meta: SnapshotMeta, slices: Iterable[bytes], *, keep: int
    ) -> Stored:
        """Save a snapshot of this node's state, then drop all but the last `keep` entries before
        it."""
        if self._saving:
            raise Unavailable("another snapshot is being saved")
        self._saving = True
        try:
            filled = filter(None, slices)
            job = partial(write_snapshot, self._directory, CLUSTER, meta, filled, self.key)
            stored: Stored = await self._loop.run_in_executor(None, job)
            await self._durable(Adopt(stored))
            await self._durable(Drop(Index(max(0, meta.index - keep))))
            self._prune()
        finally:
            self._saving = False
        return stored

    def _prune(self) -> None:
        kept = {
            str(stored.name) for stored in (self._on.snapshot, self._on.older) if stored is not None
        }
        for path in self._directory.glob("snapshot-*"):
            if path.suffix != ".part" and path.name not in kept:
                path.unlink()

    @property
    def newest_snapshot(self) -> SnapshotName | None:
        """The snapshot from which the log continues."""
        return self._on.snapshot.name if self._on.snapshot else None

    # --- the rest -----------------------------------------------------------------------------

    async def read(self, first: Index, end: Index, max_bytes: int) -> list[Entry]:
        """Return the stored entries from `first` up to, but without, `end`."""
        return [entry for entry in self._on.entries if first <= entry.index < end]

    def stats(self) -> dict[str, object]:
        """Return nothing: nobody asks a simulated manager for its disk statistics."""
        return {}

    async def close(self) -> None:
        """Do nothing: the disk outlives the process."""
