"""Receive a snapshot from the leader: write it to a separate file, check it, then install it.

Chunks are written to disk as they arrive. Lost, repeated or reordered chunks do no harm, because
each answer says which byte is expected next. The present state stays in use until the whole file
has the right checksum and all its rows could be read. Received chunks survive a restart.
"""

import asyncio
import logging
import os
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Protocol

from meshswarm.cluster.consensus.wire import SnapshotAnswer, SnapshotChunk, SnapshotState
from meshswarm.cluster.journal.mark import sync_data, sync_file
from meshswarm.cluster.snapshots.files import (
    SYNC_BYTES,
    Stored,
    check_snapshot,
    header_bytes,
    here_to_stay,
    read_slices,
    remove_parts,
)
from meshswarm.errors import Conflict, Corrupt, Unavailable
from meshswarm.formats.codec import Undecodable
from meshswarm.formats.encryption.key_file import DataKey, KeyRing
from meshswarm.formats.encryption.sealed_file import Writer, resumed
from meshswarm.ids import ClusterId
from meshswarm.pacing.waiting import unhurried
from meshswarm.raft.core import RaftCore
from meshswarm.raft.messages import InstallSnapshot
from meshswarm.store.view import View
from meshswarm.store.view_encoding import view_of_slices

log = logging.getLogger("meshswarm.raft")

Install = Callable[[InstallSnapshot, Stored | None, View | None], None]
"""Passes the message to the core. The state is None if the core does not want it."""

ANSWER_S = 1.0
"""How long the answer to the last chunk waits for the check of the file. Most checks take less."""

MAX_WAITING = 32
"""How many chunks may wait for the disk. Further ones are refused; the sender stays far below
this."""

MAX_INSTALLED = 16
"""How many installed snapshots may wait for a slow disk."""

DECODING_SHARE = 0.5
"""The share of one core's time that reading a received snapshot may take."""


class Place(Protocol):
    """The directory for received files, and how to encrypt them: a journal."""

    @property
    def directory(self) -> Path:
        """The journal's directory."""

    @property
    def key(self) -> DataKey | None:
        """The data key for new files; None if they are not encrypted."""

    @property
    def ring(self) -> KeyRing:
        """The data keys of all files there."""


class Incoming:
    """A file that is being received. All methods run in the receiving thread."""

    def __init__(
        self, place: Place, cluster_id: ClusterId, stored: Stored, others: Iterable[str]
    ) -> None:
        self.stored = stored
        self._place = place
        self._cluster_id = cluster_id
        self._kept = {stored.part, *others}
        self.path = place.directory / stored.part
        self._file: Writer | None = None
        self.is_abandoned = False
        self._descriptor = -1
        self._unsynced = 0

    def open(self) -> None:
        """Continue with the received part of this file, and remove parts of other snapshots."""
        remove_parts(self.path.parent, but=self._kept)
        self._descriptor = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        about = header_bytes(self._cluster_id, self.stored.meta)
        place, size = self._place, self.stored.size
        self._file = resumed(self._descriptor, place.key, place.ring, about, size)

    @property
    def was_opened(self) -> bool:
        """Whether `open` has succeeded. It may never run if its offer is cancelled."""
        return self._file is not None

    @property
    def received(self) -> int:
        """How much of the file is here."""
        return self._file.size if self._file else 0

    def take(self, offset: int, data: bytes) -> None:
        """Write the data if it continues the file; ignore other data."""
        if offset != self.received or self.is_abandoned or self._file is None:
            return
        self._file.append(data)
        if self.received == self.stored.size:
            self._file.finish()
        self._unsynced += len(data)
        if self._unsynced >= SYNC_BYTES:
            sync_data(self._descriptor)
            self._unsynced = 0

    def checked(self) -> View:
        """Make the file durable, check it, and return its state. Raises `Corrupt`."""
        sync_file(self._descriptor)
        ring = self._place.ring
        found = check_snapshot(self.path, self._cluster_id, self.stored.name, ring)
        if found != self.stored:
            raise Corrupt(f"{self.stored.name} is not the snapshot that was offered")
        slices = read_slices(self.path, self.stored.name, ring)
        try:
            view = view_of_slices(unhurried(self._until_abandoned(slices), DECODING_SHARE))
        except Undecodable as error:
            raise Corrupt(f"{self.stored.name} cannot be read: {error.message}") from error
        if (view.index, view.term) != (self.stored.meta.index, self.stored.meta.term):
            raise Corrupt(f"{self.stored.name} holds the state at {view.index}, {view.term}")
        return view

    def _until_abandoned(self, slices: Iterator[bytes]) -> Iterator[bytes]:
        for part in here_to_stay(slices):
            if self.is_abandoned:
                raise Corrupt(f"{self.stored.name} was replaced by another one")
            yield part

    def close(self, *, remove: bool) -> None:
        """Close the file. With `remove`, also delete it."""
        if self._descriptor >= 0:
            if self._file is not None and not remove:
                with suppress(OSError):  # what is lost then will be received again
                    self._file.finish()
            os.close(self._descriptor)
            self._descriptor = -1
        if remove:
            self.path.unlink(missing_ok=True)


class Receiving:
    """Receives the snapshots of one manager, one at a time, from any sender."""

    def __init__(
        self,
        core: RaftCore,
        place: Place,
        cluster_id: ClusterId,
        *,
        install: Install,
        has_space: Callable[[int], bool],
    ) -> None:
        self._core = core
        self._place = place
        self._cluster_id = cluster_id
        self._install = install
        self._has_space = has_space
        self._thread = ThreadPoolExecutor(1, "snapshots-in")
        self._turn = asyncio.Lock()
        self._waiting = 0
        self._incoming: Incoming | None = None
        self._installed: deque[str] = deque(maxlen=MAX_INSTALLED)
        """The files that the journal renames together with its next writes."""
        self._message: InstallSnapshot | None = None
        self._finishing: asyncio.Task[None] | None = None

    async def offer(
        self, message: InstallSnapshot, size: int, tasks: asyncio.TaskGroup
    ) -> SnapshotAnswer:
        """Answer a leader's offer: from which byte to send the snapshot, or that it is not needed.
        Raises `Unavailable` if the disk has no space for it."""
        async with self._turn:
            if not self._core.wants_snapshot(message):
                self._install(message, None, None)
                return SnapshotAnswer(SnapshotState.TAKEN, size)
            stored = Stored(message.snapshot.meta, size, message.snapshot.data)
            incoming = self._incoming
            if incoming is None or incoming.stored != stored or not incoming.was_opened:
                await self._begin(stored)
            self._message = message
        return await self._progress(tasks)

    async def take(self, chunk: SnapshotChunk, tasks: asyncio.TaskGroup) -> SnapshotAnswer:
        """Take the chunk if it is the expected one. Returns which byte is expected next.

        Raises `Conflict` if it is from another snapshot, `Unavailable` if the disk is slow or full.
        """
        if self._waiting >= MAX_WAITING:
            raise Unavailable(f"{MAX_WAITING} pieces of a snapshot wait for the disk")
        self._waiting += 1
        try:
            async with self._turn:
                incoming = self._incoming
                if incoming is None or not _is_of(chunk, incoming.stored):
                    raise Conflict(f"snapshot {chunk.index} is not the one that is arriving")
                if chunk.offset + len(chunk.data) <= incoming.stored.size:
                    await self._write(incoming, chunk)
        finally:
            self._waiting -= 1
        return await self._progress(tasks)

    async def _begin(self, stored: Stored) -> None:
        """Start to receive another snapshot, and drop the received part of the last one."""
        await self._drop()
        if not self._has_space(stored.size):
            raise Unavailable(f"the disk has no space for a snapshot of {stored.size} bytes")
        # Set this first: the waiting call may be cancelled while the thread opens the file.
        self._incoming = incoming = Incoming(self._place, self._cluster_id, stored, self._installed)
        try:
            await self._in_thread(incoming.open)
        except OSError as error:
            await self._drop()
            raise Unavailable(f"the disk refused a snapshot: {error}") from error
        log.info(
            "receiving a snapshot index=%d bytes=%d from=%d",
            stored.meta.index,
            stored.size,
            incoming.received,
        )

    async def _write(self, incoming: Incoming, chunk: SnapshotChunk) -> None:
        try:
            await self._in_thread(partial(incoming.take, chunk.offset, chunk.data))
        except OSError as error:
            # After a failed write or sync, no received data can be trusted.
            await self._drop()
            raise Unavailable(f"the disk refused a snapshot: {error}") from error

    async def _progress(self, tasks: asyncio.TaskGroup) -> SnapshotAnswer:
        """Return which byte is expected next. A complete file is checked and installed."""
        incoming = self._incoming
        if incoming is None:
            return SnapshotAnswer(SnapshotState.WANTED, 0)
        size = incoming.stored.size
        if incoming.received < size:
            return SnapshotAnswer(SnapshotState.WANTED, incoming.received)
        if self._finishing is None:
            self._finishing = tasks.create_task(self._finish(incoming), name="snapshot check")
        await asyncio.wait([self._finishing], timeout=ANSWER_S)
        if self._incoming is incoming:
            return SnapshotAnswer(SnapshotState.CHECKING, size)
        message = self._message
        is_taken = message is not None and not self._core.wants_snapshot(message)
        return SnapshotAnswer(
            SnapshotState.TAKEN if is_taken else SnapshotState.WANTED, size if is_taken else 0
        )

    async def _finish(self, incoming: Incoming) -> None:
        """Check the received file and pass it to the core. A damaged file is deleted."""
        try:
            view = await self._in_thread(incoming.checked)
        except (Corrupt, OSError) as error:
            log.warning("the received snapshot cannot be used: %s", error)
            if self._incoming is incoming:
                await self._drop()
        else:
            async with self._turn:  # an offer would open the file again, or delete it
                if self._incoming is incoming:
                    await self._hand_over(incoming, view)
        finally:
            self._finishing = None

    async def _hand_over(self, incoming: Incoming, view: View) -> None:
        await self._in_thread(partial(incoming.close, remove=False))
        assert self._message is not None, "a snapshot arrived without an offer"
        self._incoming = None
        self._installed.append(incoming.stored.part)
        self._install(self._message, incoming.stored, view)

    async def _drop(self) -> None:
        incoming, self._incoming = self._incoming, None
        if incoming is not None:
            incoming.is_abandoned = True
            await asyncio.shield(self._in_thread(partial(incoming.close, remove=True)))

    def discard(self, stored: Stored) -> None:
        """Delete a file that the core did not need after all."""
        path = self._place.directory / stored.part
        self._in_thread_later(partial(path.unlink, missing_ok=True))

    async def close(self) -> None:
        """Keep the received part for the next start. The tasks must have ended.

        Return when nothing is written any more: the next start may continue the same file.
        """
        if self._incoming is not None:
            self._incoming.is_abandoned = True
            self._in_thread_later(partial(self._incoming.close, remove=False))
        await asyncio.to_thread(self._thread.shutdown)

    def _in_thread[T](self, work: Callable[[], T]) -> asyncio.Future[T]:
        return asyncio.get_running_loop().run_in_executor(self._thread, work)

    def _in_thread_later(self, work: Callable[[], None]) -> None:
        """Queue `work` for the thread, without waiting for the result."""
        self._in_thread(work).add_done_callback(asyncio.Future.exception)


def _is_of(chunk: SnapshotChunk, stored: Stored) -> bool:
    meta = stored.meta
    return (chunk.index, chunk.term, chunk.digest) == (meta.index, meta.term, stored.digest)
