"""Decide when a manager takes snapshots, and manage their transfer to and from other managers."""

import asyncio
import gc
import logging
from collections.abc import Callable, Iterator

from meshswarm.cluster.change_feed import ChangeFeed
from meshswarm.cluster.consensus.wire import SnapshotAnswer, SnapshotChunk
from meshswarm.cluster.journal.journal import Journal
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.cluster.snapshots.files import Stored
from meshswarm.cluster.snapshots.receiving import Install, Receiving
from meshswarm.cluster.snapshots.sending import Call, Sending
from meshswarm.errors import Unavailable
from meshswarm.ids import ClusterId, Index, NodeId
from meshswarm.raft.core import RaftCore
from meshswarm.raft.messages import InstallSnapshot
from meshswarm.store.view import View
from meshswarm.store.view_encoding import view_slices

log = logging.getLogger("meshswarm.raft")

LOG_PER_STATE = 4
"""A snapshot is due when the log since the last one is this many times as large as the state. The
cost of a snapshot is proportional to the state (thesis section 5.1.2)."""

LOG_BYTES = 16 << 20
STATE_PER_LOG = 4
"""A snapshot is also due when the log is larger than both `LOG_BYTES` and the state's size divided
by this number, because log and state are both in memory."""

TRAILING_BYTES = 16 << 20
"""The largest size of the entries that are kept before a snapshot."""

RETRY_S = 10.0
"""The pause after a snapshot that did not fit on the disk."""


class Snapshots:
    """Takes, sends and receives snapshots. It calls the core only on the event loop."""

    def __init__(
        self,
        core: RaftCore,
        feed: ChangeFeed,
        journal: Journal,
        settings: ClusterSettings,
        call: Call,
        cluster_id: ClusterId,
        newest: Index,
        *,
        pump: Callable[[], None],
        install: Install,
    ) -> None:
        self._core = core
        self._feed = feed
        self._journal = journal
        self._settings = settings
        self._newest = newest
        self._state_bytes = 0
        self._is_due = asyncio.Event()
        self._pump = pump
        self._tasks: asyncio.TaskGroup | None = None
        self._sending = Sending(
            core,
            journal,
            call,
            settings.snapshot_bytes_per_s,
            pump=pump,
            want_fresh=self._is_due.set,
        )
        self._receiving = Receiving(
            core, journal, cluster_id, install=install, has_space=journal.disk.has_space
        )

    async def run(self, tasks: asyncio.TaskGroup) -> None:
        """Take a snapshot and compact the log whenever that is due. `tasks` runs the transfers."""
        self._tasks = tasks
        try:
            while True:
                await self._is_due.wait()
                try:
                    await self._take()
                except Unavailable as error:
                    log.warning("cannot take a snapshot, so the log grows: %s", error)
                    await asyncio.sleep(RETRY_S)
                self._is_due.clear()
        finally:
            self._tasks = None

    async def close(self) -> None:
        """Release files and threads. The tasks must have ended."""
        self._sending.close()
        await self._receiving.close()

    # --- taking ---------------------------------------------------------------------------------

    def note_applied(self, index: Index) -> None:
        """Check whether a snapshot is due, now that the state is at `index`."""
        size = self._core.bytes_since(self._newest)
        if size >= max(LOG_BYTES, self._state_bytes // STATE_PER_LOG) or (
            index - self._newest >= self._settings.snapshot_entries
            and size >= LOG_PER_STATE * self._state_bytes
        ):
            self._is_due.set()

    async def _take(self) -> None:
        index, meta = self._feed.view.index, self._core.snapshot_meta()
        assert index == meta.index, f"the view is at {index}, the core at {meta.index}"
        keep = self._core.entries_within(
            meta.index, self._settings.trailing_entries, TRAILING_BYTES
        )
        await self._journal.save_snapshot(meta, self._counted(self._feed.view), keep=keep)
        if meta.index > self._newest:
            self._newest = meta.index
            self._core.compact(meta, keep=keep)
        gc.freeze()  # for the rows since the last snapshot: see `here_to_stay`
        self._sending.forget_outdated()

    def _counted(self, view: View) -> Iterator[bytes]:
        size = 0
        for part in view_slices(view):
            size += len(part)
            yield part
        self._state_bytes = size

    # --- sending --------------------------------------------------------------------------------

    def supply(self, peer: NodeId) -> None:
        """Find the snapshot that the core wants to send to `peer`."""
        self._group.create_task(self._sending.supply(peer), name=f"snapshot for {peer}")

    def send(self, message: InstallSnapshot) -> None:
        """Begin to send a snapshot."""
        self._sending.send(message, self._group)

    def note_role(self) -> None:
        """Stop sending if this manager no longer leads."""
        self._sending.forget_outdated()

    # --- receiving ------------------------------------------------------------------------------

    async def offered(self, message: InstallSnapshot, size: int) -> SnapshotAnswer:
        """Answer a leader's offer of a snapshot. Raises `Unavailable` if it cannot be received
        now."""
        return await self._receiving.offer(message, size, self._group)

    async def take_chunk(self, chunk: SnapshotChunk) -> SnapshotAnswer:
        """Take a chunk of a snapshot. Raises `Conflict` or `Unavailable` if that is impossible."""
        return await self._receiving.take(chunk, self._group)

    def installed(self, index: Index) -> None:
        """Note that a leader's snapshot is the state now."""
        self._newest = index
        self._state_bytes = 0

    def discard(self, stored: Stored) -> None:
        """Delete a received snapshot that is not needed."""
        self._receiving.discard(stored)

    @property
    def _group(self) -> asyncio.TaskGroup:
        if self._tasks is None:
            raise Unavailable("this manager is just starting")
        return self._tasks
