"""Commit writes to the files of an open journal, and remember the head of the last commit.

Only one thread at a time may use this: the one that holds the journal's lock. A commit is one
record of the log. When the record is durable, `mark` writes the mark. A failed commit raises
`OSError` and leaves the head as it was.
"""

from collections.abc import Sequence
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.cluster.journal.records import Head, head_bytes
from meshswarm.cluster.journal.recovery import Opened
from meshswarm.cluster.snapshots.files import Stored, adopt_part
from meshswarm.ids import Index
from meshswarm.raft.types import Entry, HardState, SnapshotMeta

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
