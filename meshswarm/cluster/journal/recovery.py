"""Open a journal directory. All files are read and judged before any of them is changed.

`gather` only reads. A sound log is continued. A damaged log is moved to another folder, never
deleted. The node then starts with an empty log, based on its newest readable snapshot. It keeps its
term and vote, and does not vote until its data is restored, because it may have promised things
that it no longer knows.

    lock            locked (flock) by the process that uses the directory; contains its pid
    log-N           segments with identity, heads and entries (`segments`)
    spare-N         reserved space for later segments
    journal.mark    a copy of the newest head (`mark`)
    snapshot-I-T    the state after entry I of term T (`snapshots.files`); `.part`: being received
    log.damaged-N   a folder with a damaged log
    keys            the data keys of all these files (`formats.encryption.key_file`)
"""

import fcntl
import os
import shutil
import time
from contextlib import suppress
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.cluster.journal.mark import Mark, MarkFile, read_mark, sync_directory
from meshswarm.cluster.journal.records import Head, Identity, head_bytes, other_format
from meshswarm.cluster.journal.scan import Contents, examine, segment_name, segment_numbers
from meshswarm.cluster.journal.segments import Log
from meshswarm.cluster.snapshots.files import (
    SnapshotName,
    Stored,
    check_snapshot,
    list_snapshots,
    prune_snapshots,
    remove_unfinished,
)
from meshswarm.errors import Conflict, Corrupt
from meshswarm.formats.encryption.key_file import NO_KEYS, DataKey, KeyFile, KeyRing
from meshswarm.formats.encryption.sealed_file import read_head
from meshswarm.ids import ClusterId, Index, NodeId, Term
from meshswarm.pacing import wall_clock
from meshswarm.raft.types import ConfState, Entry, HardState

OLD_DATABASE = "journal.db"
"""The file in which versions before format 4 kept the log."""

MARK = "journal.mark"
LOCK = "lock"
KEYS = "keys"

MAX_DAMAGED = 8
"""How many damaged logs are kept. A further one replaces the last, because the first ones say most
about the cause."""

MAX_DAMAGE_TEXT = 400
"""The longest description of damage, in characters."""

DAMAGED_SNAPSHOT = "snapshot.damaged"
"""The name under which the last unreadable snapshot is kept."""

_Parts = tuple[Log, MarkFile, Head, KeyFile | None]


@frozen
class Damage:
    """Records were lost. The node must start as recovering, and may not vote."""

    what: str
    where: str


@frozen(kw_only=True)
class Recovered:
    """The contents of a journal when it was opened."""

    hard_state: HardState
    conf: ConfState
    """The membership in the snapshot, or that of the cluster's start."""
    snapshot: Stored | None
    entries: tuple[Entry, ...]
    """Consecutive entries up to the end of the log.

    They may begin before the snapshot's end, because some are kept for peers that lag. They never
    begin later than the entry after the snapshot.
    """
    incarnation: int
    """Grows durably each time the journal is opened."""
    damage: Damage | None = None
    notes: tuple[str, ...] = ()
    """Damage that was repaired without loss, to be logged."""


@frozen
class Evidence:
    """Everything that the files of a directory say."""

    mark: Mark | None
    contents: Contents | None
    snapshots: tuple[SnapshotName, ...]
    faults: tuple[str, ...]

    @property
    def is_new(self) -> bool:
        """Whether nothing was ever acknowledged from this directory. (Opening it is commit 1.)"""
        if self.mark is not None:
            return self.mark.head.counter == 0 and (self.head or self.mark.head).counter <= 1
        return self.contents is None and not self.snapshots and not self.faults

    @property
    def head(self) -> Head | None:
        """The newest readable head. If there are faults, it may not match the log."""
        heads = [part.head for part in (self.contents, self.mark) if part and part.head]
        return max(heads, key=lambda head: head.counter) if heads else None


@frozen
class Opened:
    """The parts of an open journal. `lock` is the file descriptor that locks the directory."""

    lock: int
    log: Log
    mark: MarkFile
    head: Head
    keys: KeyFile | None
    """None if new files are not encrypted either."""


def lock_directory(directory: Path) -> int:
    """Lock the directory and return the lock's file descriptor. Raises `Conflict` if it is in
    use."""
    descriptor = os.open(directory / LOCK, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError as error:
        holder = os.pread(descriptor, 32, 0).decode(errors="replace").strip() or "unknown"
        os.close(descriptor)
        raise Conflict(
            f"the data directory is in use by the process with pid {holder}",
            where=str(directory),
            hint="stop that node first, or start this one with its own data directory",
        ) from error
    os.ftruncate(descriptor, 0)
    os.pwrite(descriptor, f"{os.getpid()}\n".encode(), 0)
    return descriptor


def open_directory(
    directory: Path,
    cluster_id: ClusterId,
    node_id: NodeId,
    initial_conf: ConfState,
    wrapping: DataKey | None,
) -> tuple[Opened, Recovered]:
    """Lock the directory, or create it, and open this node's journal in it.

    `wrapping` encrypts the data keys. Without it, a new log is not encrypted. An existing log goes
    on as it is.

    Raises `Conflict` if the directory is in use, belongs to another node, or has another format;
    `Denied` if its data keys need another wrapping key, and `Corrupt` if they are lost. Otherwise
    raises only errors of the disk (`OSError`).
    """
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    lock = lock_directory(directory)
    try:
        parts, recovered = _recover(
            directory, Identity(cluster_id, node_id, initial_conf), wrapping
        )
    except BaseException:
        os.close(lock)
        raise
    return Opened(lock, *parts), recovered


def _recover(
    directory: Path, identity: Identity, wrapping: DataKey | None
) -> tuple[_Parts, Recovered]:
    keys = KeyFile.open(directory / KEYS, wrapping) if wrapping else None
    evidence = gather(directory, keys.ring if keys else NO_KEYS)
    _refuse_foreign(directory, evidence, identity.cluster_id, identity.node_id)
    _refuse_unreadable(directory, evidence, keys.ring if keys else NO_KEYS)
    if wrapping and not keys:
        keys = KeyFile.create(directory / KEYS, wrapping, wall_clock.now_ms())
    ring, key = (keys.ring, keys.newest) if keys else (NO_KEYS, None)
    if evidence.is_new:
        _found(directory, identity, key)
        return _resume(directory, _created(directory, ring), Base(None), keys)
    found, faults = stored(directory, evidence, ring)
    if found is None:
        found = _newest_readable(directory, identity.cluster_id, ring)
        _start_again(directory, identity, evidence, found, "; ".join(faults), key)
        return _resume(directory, _created(directory, ring), found, keys)
    assert evidence.contents is not None, "a log without contents that can be trusted"
    return _resume(directory, evidence.contents, found, keys)


def _created(directory: Path, ring: KeyRing) -> Contents:
    """Return the contents of a log that was just created."""
    contents = examine(directory, ring)
    assert contents is not None, f"no log in {directory}"
    assert not contents.faults, f"a new log with faults: {contents.faults}"
    return contents


def gather(directory: Path, ring: KeyRing = NO_KEYS) -> Evidence:
    """Read the mark and the log of a directory, and find contradictions. Changes nothing.

    The mark is read first. What it says was durable by then, even if a node is still writing.
    Raises `Conflict` if the format is another one.
    """
    if (directory / OLD_DATABASE).exists():
        raise other_format(f"3 or older ({OLD_DATABASE})")
    mark, faults = None, []
    try:
        mark = read_mark(directory / MARK)
        has_mark = mark is not None
    except Corrupt as error:
        faults.append(error.message)
        has_mark = True
    contents = examine(directory, ring)
    snapshots = list_snapshots(directory)
    has_spares = any(directory.glob("spare-*"))  # the first one is created after the mark
    if has_mark or contents is not None or snapshots or has_spares:
        if not has_mark:
            faults.append(f"{MARK} is missing")
        faults += _contradictions(mark, contents)
    return Evidence(mark, contents, snapshots, tuple(faults))


def _contradictions(mark: Mark | None, contents: Contents | None) -> list[str]:
    if contents is None:
        return ["the log is missing"]
    faults = list(contents.faults)
    if mark is not None and contents.head is not None:
        stored, acknowledged = contents.head.counter, mark.head.counter
        if stored < acknowledged:
            faults.append(f"the log ends at commit {stored}, but {acknowledged} was acknowledged")
    return faults


def _refuse_foreign(
    directory: Path, evidence: Evidence, cluster_id: ClusterId, node_id: NodeId
) -> None:
    owners = [evidence.mark, evidence.contents.identity if evidence.contents else None]
    for owner in owners:
        if owner is not None and (owner.cluster_id, owner.node_id) != (cluster_id, node_id):
            raise Conflict(
                f"the data directory belongs to node {owner.node_id} of cluster "
                f"{owner.cluster_id}, not to node {node_id} of cluster {cluster_id}",
                where=str(directory),
                hint="run `meshswarm node start --config FILE` with that node's own file, "
                "or give this node an empty data directory",
            )


def _refuse_unreadable(directory: Path, evidence: Evidence, ring: KeyRing) -> None:
    """Raise `Corrupt` if files are encrypted with keys that are not here.

    They may be in a backup, so the files must not be treated as damaged.
    """
    segments = evidence.contents.segments if evidence.contents else ()
    locked = [segment_name(segment.number) for segment in segments if not segment.is_readable]
    for name in evidence.snapshots:
        with suppress(OSError):  # damage of this snapshot, which is found later
            head = read_head(directory / str(name))
            if head is not None and ring.find(head.key_id) is None:
                locked.append(str(name))
    if locked:
        raise Corrupt(
            f"{locked[0]} is encrypted, and its data key is missing",
            where=str(directory / KEYS),
            hint="restore this file from a backup; or move its folder away, and the other managers "
            "send this node everything",
        )


# --- sound evidence -----------------------------------------------------------------------------


@frozen
class Base:
    """Where the state machine starts: a snapshot, and the entries that continue it."""

    snapshot: Stored | None
    entries: tuple[Entry, ...] = ()
    notes: tuple[str, ...] = ()
    bad: tuple[SnapshotName, ...] = ()
    """Newer snapshots that could not be read."""

    @property
    def index(self) -> Index:
        """The last entry that the snapshot contains; 0 without a snapshot."""
        return self.snapshot.meta.index if self.snapshot else Index(0)

    @property
    def term(self) -> Term:
        """The term of the last entry that the snapshot contains."""
        return self.snapshot.meta.term if self.snapshot else Term(0)


def stored(
    directory: Path, evidence: Evidence, ring: KeyRing = NO_KEYS
) -> tuple[Base | None, tuple[str, ...]]:
    """Return the stored snapshot and log, or the reasons why they cannot be trusted."""
    contents = evidence.contents
    if evidence.faults or contents is None or contents.head is None or contents.identity is None:
        return None, evidence.faults
    newest, entries = contents.head.snapshot_index, contents.entries
    first = entries[0].index if entries else Index(newest + 1)
    notes: list[str] = []
    bad: list[SnapshotName] = []
    for name in evidence.snapshots if newest else ():
        if first - 1 <= name.index <= newest:
            try:
                owner = contents.identity.cluster_id
                snapshot = check_snapshot(directory / str(name), owner, name, ring)
                return Base(snapshot, entries, tuple(notes), tuple(bad)), ()
            except Corrupt as error:
                notes.append(error.message)
                bad.append(name)
    if first == 1:
        return Base(None, entries, tuple(notes), tuple(bad)), ()
    return None, (*notes, f"no readable snapshot reaches the log, which begins at {first}")


def _found(directory: Path, identity: Identity, key: DataKey | None) -> None:
    """Create a new journal. The mark comes first, and says that nothing was acknowledged yet."""
    mark = Mark(identity.cluster_id, identity.node_id, Head())
    MarkFile.create(directory / MARK, mark).close()
    for number in segment_numbers(directory):  # left by an attempt that crashed
        (directory / segment_name(number)).unlink()
    Log.create(directory, identity, Head(), key)


def _resume(
    directory: Path, contents: Contents, base: Base, keys: KeyFile | None
) -> tuple[_Parts, Recovered]:
    """Open the log for writing, and start the next incarnation."""
    head, identity = contents.head, contents.identity
    assert head is not None, f"a log without a head: {contents.faults}"
    assert identity is not None, f"a log of nobody's: {contents.faults}"
    hard = head.hard_state
    head = evolve(
        head,
        counter=head.counter + 1,
        incarnation=head.incarnation + 1,
        hard_state=evolve(hard, commit=Index(max(hard.commit, base.index))),
        snapshot_index=base.index,
        snapshot_term=base.term,
    )
    log = Log(directory, contents)
    said = head_bytes(head)
    log.append(head, said, ())
    mark = MarkFile(directory / MARK, identity.cluster_id, identity.node_id)
    mark.write(head.counter, said, sync=True)
    for name in base.bad:
        if (directory / str(name)).exists():
            (directory / str(name)).rename(directory / DAMAGED_SNAPSHOT)
    remove_unfinished(directory, newest=base.index)
    prune_snapshots(directory, newest=base.index, log_first=head.first_index)
    return (log, mark, head, keys), Recovered(
        hard_state=head.hard_state,
        conf=base.snapshot.meta.conf if base.snapshot else identity.initial_conf,
        snapshot=base.snapshot,
        entries=base.entries,
        incarnation=head.incarnation,
        damage=Damage(head.damage, str(directory)) if head.damage else None,
        notes=base.notes,
    )


# --- damaged evidence ---------------------------------------------------------------------------


def _newest_readable(directory: Path, cluster_id: ClusterId, ring: KeyRing) -> Base:
    notes: list[str] = []
    bad: list[SnapshotName] = []
    for name in list_snapshots(directory):
        try:
            snapshot = check_snapshot(directory / str(name), cluster_id, name, ring)
            return Base(snapshot, notes=tuple(notes), bad=tuple(bad))
        except Corrupt as error:
            notes.append(error.message)
            bad.append(name)
    return Base(None, notes=tuple(notes), bad=tuple(bad))


def _start_again(
    directory: Path,
    identity: Identity,
    evidence: Evidence,
    base: Base,
    damage: str,
    key: DataKey | None,
) -> None:
    """Replace the damaged log by an empty one based on `base`. Keep term and vote, as far as they
    are known."""
    old = evidence.head
    if old is None:
        # The number of starts is lost. The clock gives a larger one, and later starts continue it.
        old = Head(incarnation=time.time_ns() // 10**9)
        damage += "; term and vote are lost"
    hard = old.hard_state
    if base.term > hard.term:
        hard = HardState(base.term)
    head = Head(
        counter=old.counter + 1,
        incarnation=old.incarnation,
        hard_state=evolve(hard, commit=base.index),
        first_index=Index(base.index + 1),
        last_index=base.index,
        snapshot_index=base.index,
        snapshot_term=base.term,
        damage=damage[:MAX_DAMAGE_TEXT],
    )
    # Write the mark first. After a crash it still has term and vote, and shows that the old log
    # is outdated.
    MarkFile.create(directory / MARK, Mark(identity.cluster_id, identity.node_id, head)).close()
    _move_to_retained(directory)
    Log.create(directory, identity, head, key)


def _move_to_retained(directory: Path) -> None:
    """Move the damaged log to a folder of its own, the first segments first."""
    numbers = segment_numbers(directory)
    if not numbers:
        return
    folders = [directory / f"log.damaged-{number}" for number in range(1, MAX_DAMAGED + 1)]
    folder = next((folder for folder in folders if not folder.exists()), folders[-1])
    if folder.exists():
        shutil.rmtree(folder)
    folder.mkdir(mode=0o700)
    for number in numbers:
        (directory / segment_name(number)).rename(folder / segment_name(number))
    sync_directory(folder)
    sync_directory(directory)
