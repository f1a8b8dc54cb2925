"""Make a manager's log durable: queue writes, and commit them in groups with one sync each.

*Invariants:* Writes become durable in the order of arrival, and are acknowledged in that order
after their sync. Term, vote, commit index and log change together. After an error nothing more is
written, and the manager must stop, because a later sync may succeed although data was lost. The
only exception is a full disk (`files.is_full`).

There are two threads. One writes to the log, the other writes snapshots. All public methods are
called on the event loop.

While the disk is fast, the event loop itself makes small writes (`write_at_once`). Waking a thread
and being woken by it would take longer than the sync.
"""

import asyncio
import logging
import os
import threading
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from functools import partial
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.cluster.journal.files import (
    JournalDisk,
    JournalFiles,
    JournalWrite,
    free_bytes,
    is_full,
    translated,
)
from meshswarm.cluster.journal.records import Head
from meshswarm.cluster.journal.recovery import Damage, Opened, Recovered, open_directory
from meshswarm.cluster.journal.renewal import Renewal
from meshswarm.cluster.journal.segments import Log, log_bytes
from meshswarm.cluster.snapshots.files import SnapshotName, Stored, prune_snapshots, write_snapshot
from meshswarm.errors import Unavailable
from meshswarm.formats.encryption.key_file import NO_KEYS, DataKey, KeyRing
from meshswarm.ids import ClusterId, Index, NodeId
from meshswarm.pacing.waiting import unhurried
from meshswarm.raft.types import ConfState, Entry, SnapshotMeta

__all__ = ["Damage", "Journal", "JournalWrite", "Recovered"]

log = logging.getLogger("meshswarm.journal")


MAX_QUEUED_BYTES = 256 << 20
"""The most data that may wait to be written. A further write is refused and ends the node like a
failed disk, because no write of a `Ready` may be left out. Raft's own limits are far lower."""

MIN_FREE_BYTES = 256 << 20
"""With less free space, proposals are refused, so that writes under way still fit."""

SNAPSHOT_SHARE = 0.5
"""The share of one core's time that writing a snapshot may take."""

AT_ONCE_BYTES = 8 << 10
"""The largest write that the event loop makes itself."""


@frozen
class _Queued:
    write: JournalWrite
    done: Callable[[], None]
    size: int


class Journal:
    """An open journal. Open it with `open`, and end it with `close`."""

    def __init__(
        self,
        directory: Path,
        opened: Opened,
        cluster_id: ClusterId,
        free_bytes: Callable[[Path], int],
        min_free_bytes: int,
    ) -> None:
        self._directory = directory
        self._lock_descriptor = opened.lock
        self._cluster_id = cluster_id
        self.keys = opened.keys
        """The file with the data keys; None if this journal is not encrypted."""
        self.disk = JournalDisk(directory, min_free_bytes, free_bytes)
        self._failure: BaseException | None = None
        self._saving = self._tidying = False
        self._closed = False
        self._unacknowledged = 0
        self._writer = ThreadPoolExecutor(1, "journal")
        self._archivist = ThreadPoolExecutor(1, "journal-snapshots")
        self._turn = threading.Lock()
        # Only for the thread that holds `_turn`.
        self._files = JournalFiles(directory, opened)
        self._log = self._files.log
        # Only for threads that hold `_shared`.
        self._shared = threading.Lock()
        self._queue: list[_Queued] = []
        self._queued_bytes = 0
        self._is_draining = False
        self._commits = 0

    @staticmethod
    def open(
        directory: Path,
        *,
        cluster_id: ClusterId,
        node_id: NodeId,
        initial_conf: ConfState,
        wrapping: DataKey | None = None,
        min_free_bytes: int = MIN_FREE_BYTES,
        free_bytes: Callable[[Path], int] = free_bytes,
        reserved_bytes: int = 0,
    ) -> tuple[Journal, Recovered]:
        """Open this node's journal, or create it. Returns the journal and its contents.

        This blocks until everything is read and checked. `initial_conf` is used for a new directory
        only. `wrapping` encrypts the data keys; without it, a new journal is not encrypted.
        `reserved_bytes` are reserved on the disk for commits, if it has them.

        Raises `Conflict` if the directory is in use, belongs to another node, or has another
        format; `Denied` if its data keys need another wrapping key; and `Corrupt` if they are lost,
        or if the disk fails. Damaged records raise no error: see `Recovered.damage`.
        """
        try:
            opened, recovered = open_directory(
                directory, cluster_id, node_id, initial_conf, wrapping
            )
            _reserve(opened.log, reserved_bytes)
        except OSError as error:
            raise translated(error, directory) from error
        journal = Journal(directory, opened, cluster_id, free_bytes, min_free_bytes)
        return journal, recovered

    # --- writing --------------------------------------------------------------------------------

    def submit(self, write: JournalWrite, done: Callable[[], None]) -> None:
        """Queue `write`. `done` is called on this event loop when it is durable.

        If the journal has failed or the queue is full, nothing is queued. Raises the error that
        stopped the journal, or `Unavailable`.
        """
        self.raise_if_failed()
        assert not self._closed, f"write {write.token} to a closed journal"
        size = write.size
        with self._shared:
            if self._queued_bytes + size > MAX_QUEUED_BYTES:
                raise Unavailable(
                    f"the disk is behind: {self._queued_bytes} bytes wait for it, "
                    f"the limit is {MAX_QUEUED_BYTES}",
                    where=str(self._directory),
                )
            self._unacknowledged += 1
            self._queue.append(_Queued(write, done, size))
            self._queued_bytes += size
            if self._is_draining:
                return
            self._is_draining = True
        self._drain_soon(asyncio.get_running_loop())

    def _drain_soon(self, loop: asyncio.AbstractEventLoop) -> None:
        self._writer.submit(self._drain, loop).add_done_callback(self._note_end)

    def write_at_once(self, write: JournalWrite, done: Callable[[], None]) -> bool:
        """Make `write` durable and call `done` before returning, if this will not take long.

        The conditions are that the write is small, that nothing else is being written, and that the
        disk was fast lately. If this returns False, nothing was written.

        If the disk stalls now, so does the event loop, and the node falls silent. The others then
        elect another leader, and this node gives up leadership afterwards (`leader_fitness`). After
        a stall, the loop does not wait for the disk for a long time. Raises the error that stopped
        the journal.
        """
        self.raise_if_failed()
        assert not self._closed, f"write {write.token} to a closed journal"
        size = write.size
        small = write.snapshot is None and size <= AT_ONCE_BYTES
        if not small or not self.disk.pace.is_quick or self._unacknowledged:
            return False
        if not self._turn.acquire(blocking=False):
            return False
        try:
            with self.disk.working:
                return self._log.fits(size) and self._written(write, done)
        finally:
            self._turn.release()

    def _written(self, write: JournalWrite, done: Callable[[], None]) -> bool:
        """Commit the write. Returns False if the disk is full, since only the writing thread may
        wait for space."""
        try:
            self._files.commit([write])
        except OSError as error:
            if is_full(error):
                return False
            raise self._fail(error) from error
        done()  # before the mark, which may lag, because others wait for this
        self._note_commit()
        self._mark_at_once()
        return True

    def _mark_at_once(self) -> None:
        try:
            self._files.mark()
        except OSError as error:
            if not is_full(error):
                raise self._fail(error) from error
            self._writer.submit(self._mark_later).add_done_callback(self._note_end)

    def _mark_later(self) -> None:
        with self._turn, self.disk.working:
            self._mark()

    def _note_commit(self) -> None:
        self.disk.committed(self._log.sync_ms)
        self._commits += 1

    def _drain(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._failure is not None:
            return
        with self._turn, self.disk.working:
            self._write_group(loop)
        with self._shared:
            self._is_draining = bool(self._queue)
        if self._is_draining:
            self._drain_soon(loop)  # after the other work that waits for this thread

    def _write_group(self, loop: asyncio.AbstractEventLoop) -> None:
        """Write everything that waits as one group. Later writes form the next group."""
        with self._shared:
            group, self._queue, self._queued_bytes = self._queue, [], 0
        if group:
            writes = [queued.write for queued in group]
            self.disk.until_it_fits(partial(self._files.commit, writes))
            self._mark()
            self._note_commit()
            loop.call_soon_threadsafe(self._tell, group)
            self._tidy_up(group)

    def _tell(self, group: list[_Queued]) -> None:
        """Acknowledge the group, on the event loop."""
        self._unacknowledged -= len(group)
        for queued in group:
            queued.done()

    def _tidy_up(self, group: list[_Queued]) -> None:
        """Start the work that can wait until the group is acknowledged: old snapshots and
        segments."""
        # Use the other thread: removing a large file takes time, and commits wait for this one.
        if any(queued.write.snapshot for queued in group):
            self._archivist.submit(self._prune_snapshots).add_done_callback(self._note_end)
        if self._log.is_untidy and not self._tidying:
            self._tidying = True
            self._archivist.submit(self._tidy_log).add_done_callback(self._note_end)

    def _tidy_log(self) -> None:
        """Remove old segments and prepare spare ones. Without space for these, commits extend
        files."""
        try:
            self._log.tidy()
        except OSError as error:
            if not is_full(error):
                raise
        finally:
            self._tidying = False

    def _mark(self) -> None:
        self.disk.until_it_fits(self._files.mark)

    async def mark_damaged(self, what: str) -> None:
        """Note durably that entries are missing, so that the node does not vote after a restart
        either."""
        await self._in_writer(partial(self._write_damage, what))

    @property
    def is_marked_damaged(self) -> bool:
        """Whether the journal says that entries are missing."""
        return bool(self._files.head.damage)

    async def mark_healed(self) -> None:
        """Note durably that nothing is missing any more, so that the node may vote after a
        restart."""
        await self._in_writer(partial(self._write_damage, ""))

    def _write_damage(self, what: str) -> None:
        self._write_head(evolve(self._files.head, damage=what))

    def _write_head(self, head: Head) -> None:
        self.disk.until_it_fits(partial(self._files.replace_head, head))
        self._mark()

    # --- snapshots ------------------------------------------------------------------------------

    async def save_snapshot(
        self, meta: SnapshotMeta, slices: Iterable[bytes], *, keep: int
    ) -> Stored:
        """Save this node's own state, then drop the log before it, except for `keep` entries.

        `slices` are read slowly, in a thread of their own.
        Commits continue meanwhile. This returns when all is done. Raises `Unavailable` if another
        snapshot is being saved or there is no space, or the error that stopped the journal.
        """
        self.raise_if_failed()
        if self._saving:
            raise Unavailable("another snapshot is being saved")
        self._saving = True
        try:
            slowly = unhurried(self._until_closed(slices), SNAPSHOT_SHARE)
            stored = await self._in(
                self._archivist, partial(self._write_snapshot_file, meta, slowly)
            )
            await self._in_writer(partial(self._adopt, meta, keep))
            await self._in(self._archivist, self._prune_snapshots)
            await self._in(self._archivist, self._tidy_log)
        finally:
            self._saving = False
        return stored

    def _until_closed(self, slices: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the slices until the journal closes, so that a snapshot does not delay the node's
        end."""
        for part in slices:
            if self._closed:
                raise Unavailable("the journal was closed while a snapshot was written")
            yield part

    @property
    def newest_snapshot(self) -> SnapshotName | None:
        """The snapshot on which the log is based."""
        head = self._files.head
        return (
            SnapshotName(head.snapshot_index, head.snapshot_term) if head.snapshot_index else None
        )

    @property
    def directory(self) -> Path:
        """The journal's directory, which also receives snapshots."""
        return self._directory

    @property
    def key(self) -> DataKey | None:
        """The data key for new files; None if they are not encrypted."""
        return self._log.key

    @property
    def ring(self) -> KeyRing:
        """The data keys of all files in the directory."""
        return NO_KEYS if self.keys is None else self.keys.ring

    async def encrypt_anew(self) -> None:
        """Encrypt all files with the newest data key, and forget the others.

        Commits continue meanwhile. Raises `Unavailable` if there is no space for the copies, or the
        error that stopped the journal.
        """
        self.raise_if_failed()
        if self.keys is not None:
            renewal = Renewal(self._directory, self._log, self.keys, lambda: self._closed)
            await self._in_writer(partial(self._begin_key, self.keys.newest))
            await renewal.run(self._in_writer, partial(self._in, self._archivist))

    def _begin_key(self, key: DataKey) -> None:
        """Begin a segment with this data key, unless the present one has it."""
        if self._log.key is not key:
            self._log.use_key(key)
            self._write_head(self._files.head)

    def _write_snapshot_file(self, meta: SnapshotMeta, slices: Iterable[bytes]) -> Stored:
        try:
            return write_snapshot(self._directory, self._cluster_id, meta, slices, self.key)
        except OSError as error:
            if is_full(error):
                raise Unavailable("the disk has no space for a snapshot") from error
            raise

    def _adopt(self, meta: SnapshotMeta, keep: int) -> None:
        """Base the log on that snapshot, unless a newer one has arrived from the leader."""
        if (head := self._files.stand_on(meta, keep)) != self._files.head:
            self._write_head(head)

    def _prune_snapshots(self) -> None:
        head = self._files.head
        prune_snapshots(self._directory, newest=head.snapshot_index, log_first=head.first_index)

    # --- reading --------------------------------------------------------------------------------

    async def read(self, first: Index, end: Index, max_bytes: int) -> list[Entry]:
        """Return the stored entries in [first, end) up to `max_bytes`, but at least one if there is
        any.

        Compacted entries are left out. Raises `Corrupt` if an entry is damaged.
        """
        self.raise_if_failed()
        return await self._in_writer(partial(self._log.read, first, end, max_bytes))

    def stats(self) -> dict[str, object]:
        """Return counts and times for `status`. `*_ms` covers the last 1,000 commits; None if there
        are none."""
        with self._shared:
            queued = self._queued_bytes
        sync_ms = self.disk.sync_ms.quantiles()
        return {
            "commits": self._commits,
            "fsync_p50_ms": sync_ms.p50,
            "fsync_p99_ms": sync_ms.p99,
            "queued_bytes": queued,
            "bytes": log_bytes(self._directory),
            "first_index": self._files.head.first_index,
            "last_index": self._files.head.last_index,
            "snapshot_index": self._files.head.snapshot_index,
            "incarnation": self._files.head.incarnation,
            "free_bytes": self.disk.free_bytes,
            "low_space": self.disk.low_space,
            "is_full": self.disk.is_full,
            "damage": self._files.head.damage or None,
            "last_error": str(self._failure) if self._failure else None,
        }

    # --- failing and closing --------------------------------------------------------------------

    def raise_if_failed(self) -> None:
        """Raise the error that stopped the journal, if there is one. The manager must then stop."""
        if self._failure is not None:
            raise self._failure

    async def close(self) -> None:
        """Write the queue, close the files and unlock the directory. Calling this twice is
        harmless."""
        if self._closed:
            return
        self._closed = True
        self.disk.give_up()
        await self._in(self._archivist, int)  # wait for a snapshot that is being written
        loop = asyncio.get_running_loop()
        try:
            await self._in(self._writer, partial(self._shut, loop))
            await self._in(self._archivist, int)  # wait for the writer's last requests
        finally:
            self._writer.shutdown(wait=False)
            self._archivist.shutdown(wait=False)
            os.close(self._lock_descriptor)

    def _shut(self, loop: asyncio.AbstractEventLoop) -> None:
        if self._failure is None:
            try:
                self._write_group(loop)
            except OSError as error:
                if not is_full(error):
                    raise
                log.warning("the disk is full: unacknowledged writes are lost")
        self._files.close()

    async def _in_writer[T](self, job: Callable[[], T]) -> T:
        def unless_failed() -> T:
            # Check this in the thread, because the previous job may have failed.
            with self._turn, self.disk.working:
                self.raise_if_failed()
                return job()

        return await self._in(self._writer, unless_failed)

    async def _in[T](self, executor: ThreadPoolExecutor, job: Callable[[], T]) -> T:
        try:
            return await asyncio.get_running_loop().run_in_executor(executor, job)
        except OSError as error:
            raise self._fail(error) from error

    def _note_end(self, drained: Future[None]) -> None:
        if (error := drained.exception()) is not None:
            self._fail(error)

    def _fail(self, error: BaseException) -> BaseException:
        """Keep the first error. Nothing is written after it."""
        if self._failure is None:
            self._failure = translated(error, self._directory)
        return self._failure


def _reserve(segments: Log, size: int) -> None:
    try:
        segments.reserve(size)
    except OSError as error:
        if not is_full(error):
            raise
        log.warning("the disk has no space to reserve %d bytes, so commits are slower", size)
