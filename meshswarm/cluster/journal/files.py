"""Commit writes to the files of an open journal, and watch the disk below it."""

import errno
import logging
import os
import threading
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.cluster.journal.mark import SyncFailed
from meshswarm.cluster.journal.records import Head, head_bytes
from meshswarm.cluster.journal.recovery import Opened
from meshswarm.cluster.metrics import Delays, Recent
from meshswarm.cluster.snapshots.files import Stored, adopt_part
from meshswarm.errors import Corrupt, NoRoom
from meshswarm.ids import Index
from meshswarm.raft.types import Entry, HardState, SnapshotMeta

log = logging.getLogger("meshswarm.journal")

# --- commits --------------------------------------------------------------------------------------
# Only one thread at a time may use `JournalFiles`: the one that holds the journal's lock. A commit
# is one record of the log. When the record is durable, `mark` writes the mark. A failed commit
# raises `OSError` and leaves the head of the last commit as it was.


ENTRY_BYTES = 64
"""The approximate size of an entry without its data."""


@frozen(kw_only=True)
class JournalWrite:
    """The parts of one `Ready` to make durable, in the order snapshot, entries, hard state."""

    token: int
    entries: tuple[Entry, ...] = ()
    """Consecutive entries. They replace everything from the first one's index on."""
    hard_state: HardState | None = None
    snapshot: Stored | None = None
    """A received snapshot from the leader, whose file is synced. It replaces the whole log."""
    damage: str = ""
    """Which data is missing, in words. The note stays until `Journal.mark_healed`."""

    @property
    def size(self) -> int:
        """The approximate size in bytes."""
        entries = self.entries
        return ENTRY_BYTES * (1 + len(entries)) + sum([len(entry.data) for entry in entries])


class JournalFiles:
    """The open log and mark of one directory."""

    def __init__(self, directory: Path, opened: Opened) -> None:
        self.log = opened.log
        self.head = opened.head
        self._directory = directory
        self._mark = opened.mark
        self._said = b""
        """The last committed head as bytes."""

    def commit(self, writes: Sequence[JournalWrite]) -> None:
        """Write these as one durable record."""
        head = self.head
        entries: list[Entry] = []
        for write in writes:
            head = self._after(write, head, entries)
        assert head.hard_state.commit <= head.last_index, f"{head.hard_state} in {head}"
        self._append(head, entries)

    def _append(self, head: Head, entries: Sequence[Entry]) -> None:
        said = head_bytes(head)
        self.log.append(head, said, entries)
        self.head, self._said = head, said

    def _after(self, write: JournalWrite, head: Head, entries: list[Entry]) -> Head:
        """Return the head after `write`, and merge its entries into those of earlier writes."""
        if (snapshot := write.snapshot) is not None:
            meta = snapshot.meta
            adopt_part(self._directory, snapshot)
            entries.clear()
            head = evolve(
                head,
                first_index=Index(meta.index + 1),
                last_index=meta.index,
                snapshot_index=meta.index,
                snapshot_term=meta.term,
            )
        last_index = head.last_index
        if new := write.entries:
            first, last = new[0].index, new[-1].index
            assert first <= last_index + 1, f"entry {first} after {last_index}"
            assert last == first + len(new) - 1, f"{len(new)} entries {first}..{last}"
            if entries:
                del entries[max(0, first - entries[0].index) :]
            entries += new
            last_index = last
        return Head(
            counter=self.head.counter + 1,
            incarnation=head.incarnation,
            hard_state=write.hard_state or head.hard_state,
            first_index=head.first_index,
            last_index=last_index,
            snapshot_index=head.snapshot_index,
            snapshot_term=head.snapshot_term,
            damage=write.damage or head.damage,
        )

    def mark(self) -> None:
        """Write the last commit's head to the mark. This may be repeated."""
        self._mark.write(self.head.counter, self._said)

    def replace_head(self, head: Head) -> None:
        """Commit another head."""
        self._append(evolve(head, counter=self.head.counter + 1), ())

    def stand_on(self, meta: SnapshotMeta, keep: int) -> Head:
        """Return the head of a log that is based on this snapshot and keeps `keep` entries before
        its end.

        If a newer snapshot has arrived from the leader, the head stays as it is.
        """
        head = self.head
        assert meta.index <= head.last_index, f"{meta} beyond {head.last_index}"
        if meta.index < head.snapshot_index:
            return head
        return evolve(
            head,
            first_index=Index(max(head.first_index, meta.index - keep + 1)),
            snapshot_index=meta.index,
            snapshot_term=meta.term,
        )

    def close(self) -> None:
        """Close both files."""
        self.log.close()
        self._mark.close()


# --- the disk's speed, stalls and free space ------------------------------------------------------
# A full disk is the only error after which the journal tries again. Data that did not fit was not
# written, so a second attempt is as good as the first. After a failed sync, no later success proves
# anything. So a failed sync never counts as a full disk, even if the error says so.


RETRY_S = 0.1
"""The pause between two attempts while the disk is full."""

QUICK_MS = 2.0
"""The event loop itself waits for commits if they take less than this on average."""

STALL_MS, WARY_COMMITS = 50.0, 1_000
"""After a commit that took `STALL_MS`, the event loop does not wait for the next `WARY_COMMITS`."""

ASKED_EVERY_S = 1.0
"""The shortest time between two checks of the free space."""


def is_full(error: BaseException | None) -> bool:
    """Return whether data was not written for lack of space, so that writing it again is safe."""
    match error:
        case SyncFailed():
            return False
        case OSError():
            return error.errno in (errno.ENOSPC, errno.EDQUOT)
        case _:
            return False


def free_bytes(directory: Path) -> int:
    """Return how much an unprivileged process may still write on the disk of `directory`."""
    disk = os.statvfs(directory)
    return disk.f_bavail * disk.f_frsize


class Pace:
    """Measures how fast recent commits were."""

    def __init__(self) -> None:
        self._mean_ms = QUICK_MS
        self._wary = 0

    def note(self, commit_ms: float) -> None:
        """Note the duration of a commit."""
        self._mean_ms += (commit_ms - self._mean_ms) / 16
        if commit_ms >= STALL_MS:
            self._wary = WARY_COMMITS
        elif self._wary:
            self._wary -= 1

    @property
    def is_quick(self) -> bool:
        """Whether the event loop should wait for the next commit."""
        return not self._wary and self._mean_ms < QUICK_MS


class Working:
    """Marks the time during which the disk works, as a `with` block."""

    def __init__(self) -> None:
        self.since_s: float | None = None
        self.past = Delays()

    def __enter__(self) -> None:
        self.since_s = time.monotonic()

    def __exit__(self, *_: object) -> None:
        if (since_s := self.since_s) is not None:
            self.past.add((now_s := time.monotonic()) - since_s, now_s)
        self.since_s = None


class JournalDisk:
    """Watches the disk of a journal. The writing thread reports what it does, and the event loop
    asks."""

    def __init__(
        self, directory: Path, min_free_bytes: int, free_bytes: Callable[[Path], int] = free_bytes
    ) -> None:
        self.sync_ms = Recent()
        self.pace = Pace()
        self.working = Working()
        self.is_full = False
        """Whether the disk had no space for the last write. The write is repeated until it fits."""
        self.manager = "of this log"
        """The name of this disk's manager, for messages."""
        self._directory = directory
        self._min_free_bytes = min_free_bytes
        self._ask_free_bytes = free_bytes
        self._asked_at_s = -ASKED_EVERY_S
        self._free_bytes = 0
        self._gave_up = threading.Event()

    # --- on the thread that writes --------------------------------------------------------------

    def committed(self, sync_ms: float) -> None:
        """Note that a commit is durable, and how long its sync took."""
        self.sync_ms.add(sync_ms)
        self.pace.note(sync_ms)

    def until_it_fits[T](self, job: Callable[[], T]) -> T:
        """Repeat `job` until the disk has space for it. A failed job must leave nothing behind.

        Raises the error of a full disk only after `give_up`.
        """
        while True:
            try:
                done = job()
            except OSError as error:
                if not is_full(error):
                    raise
                if not self.is_full:
                    log.error("the disk is full: nothing is acknowledged until it has free space")
                self.is_full = True
                if self._gave_up.wait(RETRY_S):
                    raise
            else:
                if self.is_full:
                    log.warning("the disk has free space again: going on")
                self.is_full = False
                return done

    # --- on the event loop ----------------------------------------------------------------------

    def give_up(self) -> None:
        """Stop waiting for space, because the journal is being closed."""
        self._gave_up.set()

    @property
    def stalled_s(self) -> float:
        """How long the present operation has taken; 0 if the disk does nothing."""
        since_s = self.working.since_s
        return 0.0 if since_s is None else time.monotonic() - since_s

    def slowest_s(self, within_s: float) -> float:
        """Return the length of the longest operation that lasts or has ended within this time."""
        return max([self.stalled_s, *self.working.past.since(time.monotonic() - within_s)])

    @property
    def free_bytes(self) -> int:
        """The free space on the disk, at most a second old."""
        now_s = time.monotonic()
        if now_s - self._asked_at_s >= ASKED_EVERY_S:
            self._asked_at_s = now_s
            self._free_bytes = self._ask_free_bytes(self._directory)
        return self._free_bytes

    @property
    def low_space(self) -> bool:
        """Whether new proposals must be refused for lack of space."""
        return self.free_bytes < self._min_free_bytes

    @property
    def trouble(self) -> str:
        """Describe a lack of disk space with its figures; empty if there is enough."""
        if not self.low_space:
            return ""
        return (
            f"its disk is nearly full: {self.free_bytes >> 20} MiB are free in {self._directory}, "
            f"{self._min_free_bytes >> 20} MiB are needed"
        )

    def refuse_if_low(self) -> None:
        """Raise `NoRoom`, with a hint, if there is too little space for proposals."""
        if trouble := self.trouble:
            raise NoRoom(
                f"manager {self.manager} takes no writes: {trouble}",
                hint="free space on that disk; `[store] min_free_bytes` sets what is needed",
            )

    def has_space(self, size: int) -> bool:
        """Return whether enough space for proposals is left after a file of `size` bytes."""
        return self.free_bytes >= size + self._min_free_bytes


def translated(error: BaseException, directory: Path) -> BaseException:
    """Return a system error as one of ours. Other exceptions are bugs, and stay as they are."""
    if not isinstance(error, OSError):
        return error
    return Corrupt(
        f"the disk refused the journal: {error}",
        where=str(directory),
        hint="free space there, then start the node again"
        if is_full(error)
        else "see the kernel's log for errors of this disk (`dmesg`), then start the node again",
    )
