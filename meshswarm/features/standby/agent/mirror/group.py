"""Drive the core of one volume group, in a thread of its own.

That thread alone uses the core, the images, the FUSE file and the links, so a write needs no lock
and no change of thread. A slow disk or standby stalls no other group.
"""

import logging
import os
import select
import ssl
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from pathlib import Path

from meshswarm.errors import Conflict, Unavailable
from meshswarm.features.standby.agent.mirror import links
from meshswarm.features.standby.agent.mirror.guards import HELPERS, fulfil
from meshswarm.features.standby.agent.mirror.images import ImageFiles
from meshswarm.features.standby.agent.mirror.links import TlsLink
from meshswarm.features.standby.agent.mirror.messages import (
    DEVICES,
    GroupReport,
    MirrorPeer,
    VolumeState,
    live_folder,
)
from meshswarm.features.standby.agent.mirror.pool import ImagePool
from meshswarm.features.standby.agent.mirror.volume import RELEASE_S, FuseFile, MountedVolume
from meshswarm.features.standby.mirror.core import Mirror
from meshswarm.features.standby.mirror.interface import IMAGE, TICK_MS, MirrorRole, Roles
from meshswarm.ids import NodeId

log = logging.getLogger(__name__)

GAP_S = 0.001
"""Work for a link is long if it takes more than this, and so is a pause between two requests."""

RENEW_TICKS = 20
"""The time after which buffers give back their memory."""


class GroupThread:
    """One volume group in the mirror process. Other threads may call the first two sections."""

    def __init__(
        self, name: str, node_id: str, pool: ImagePool, folder: Path, changed: Callable[[], None]
    ) -> None:
        self._name, self._node_id, self._pool, self._changed = name, node_id, pool, changed
        self._device, self._folder = folder / DEVICES / name, live_folder(folder, name)
        self.images = ImageFiles(pool, name)
        self.mirror = Mirror(NodeId(node_id), self.images, self)
        self.peers: Mapping[str, MirrorPeer] = {}
        self._links: dict[int, TlsLink] = {}
        self._dial_faults: dict[str, str] = {}
        self._file: FuseFile | None = None
        self._file_epoch = 0
        self._own_flushes: dict[int, Future[bool]] = {}
        self._volume: MountedVolume | None = None
        self._mounting = threading.Lock()
        self._jobs: deque[Callable[[], object]] = deque()
        self._posting, self._is_running = threading.Lock(), True
        self._poller, self._bell = select.poll(), os.eventfd(0)
        self._poller.register(self._bell, select.POLLIN)
        self._awake_s = time.monotonic()
        """When the thread last began to wait, which it does at least once for each tick."""
        self.report = self._describe()
        threading.Thread(target=self._run, name=name, daemon=True).start()

    # --- requests of the node, which block --------------------------------------------------------

    def stalled_s(self) -> float:
        """Return how long the thread has been busy with one step. A clone may take any time."""
        if self.images.is_cloning:
            self._awake_s = time.monotonic()
        return max(0.0, time.monotonic() - self._awake_s)

    def call[T](self, work: Callable[[], T]) -> T:
        """Do work in the group's thread, and return its result or raise its error."""
        result = Future[T]()

        def job() -> T:
            value = work()
            self._publish()
            return value

        if not self._post(lambda: fulfil(result, job)):
            raise Conflict(f"the volume group {self._name} has been closed")
        return result.result()

    def create(self, size: int) -> None:
        """Create the first image, unless the group has data."""

        def create() -> None:
            if not self.mirror.status().data_epoch:
                if IMAGE not in self.images.names():
                    self.images.format(size)
                self.mirror.create(size)

        self.call(create)

    def tell(self, roles: Roles, peers: Mapping[str, MirrorPeer]) -> GroupReport:
        """Pass on the log's word. Links end if their key is no longer valid."""

        def tell() -> None:
            before, self.peers = self.peers, peers
            for link in list(self._links.values()):
                if self._key_in(before, link.node_id) != self.key_of(link.node_id):
                    self._drop(link)
            self.mirror.tell(roles)

        self.call(tell)
        return self.report

    def revert(self, source: Path) -> None:
        """Replace the image by a clone of `source`, before the first `tell`."""

        def revert() -> None:
            if self.mirror.status().epoch:
                raise Conflict(f"the volume group {self._name} must be closed first")
            self.images.revert(source)
            if not self.mirror.status().data_epoch:
                self.mirror.create(self.images.size(IMAGE))

        self.call(revert)

    def mount(self) -> str:
        """Mount the image, in place of a mount that has failed. Return its loop device."""
        with self._mounting:
            state = self.call(self._state)
            if state is VolumeState.MOUNTED and self._volume:
                return self._volume.loop
            if state is VolumeState.LEAVING:
                raise self._in_use()
            self._cut_off()
            self.call(self._open_file)
            try:
                self._volume = MountedVolume(self._device, self._folder, self._pool.free_bytes)
                return self._volume.loop
            finally:
                self.call(self._close_file if self._volume is None else self._publish)

    def sync(self) -> None:
        """Return once all that has been written to the volume is durable, on the standbys too."""
        if (volume := self._volume) and volume.is_mounted:
            volume.sync()

    def snapshot(self) -> str:
        """Take a snapshot with all that has been written. Return its name once it is durable."""
        is_durable = Future[bool]()

        def snapshot() -> str:
            name, token = self.mirror.snapshot(), -id(is_durable)  # FUSE's ids are positive
            self._own_flushes[token] = is_durable
            self.mirror.flush(token)
            return name

        self.sync()
        name = self.call(snapshot)
        if not is_durable.result():
            raise Conflict(f"this node is no longer the primary of the volume group {self._name}")
        return name

    def unmount(self, *, is_forced: bool) -> None:
        """End the file system. If it `is_forced`, its users get errors, and lose unsynced data."""
        if is_forced:
            self.call(self._close_file)  # ends the waits of those who hold the lock
        with self._mounting:
            if (file := self._file) and self._volume:
                self._volume.unmount(is_forced=False)
                if not file.is_released.wait(RELEASE_S):
                    raise self._in_use()
            self._cut_off()

    def stop(self) -> None:
        """End the thread, so that the next start knows what has changed. Call `unmount` first."""

        def stop() -> None:
            with self._posting:
                self._is_running = False
            try:
                self.mirror.stop()
            except OSError as error:
                log.warning("the next start compares all data group=%s: %s", self._name, error)

        self.call(stop)

    def _cut_off(self) -> None:
        self.call(self._close_file)
        if self._volume:
            self._volume.unmount(is_forced=True)
            self._volume = None
            self.call(self._publish)

    def _in_use(self) -> Unavailable:
        return Unavailable(f"a container still uses the volume group {self._name}")

    # --- links ------------------------------------------------------------------------------------

    @staticmethod
    def _key_in(peers: Mapping[str, MirrorPeer], node_id: str) -> bytes:
        return peers[node_id].key if node_id in peers else b""

    def key_of(self, node_id: str) -> bytes:
        """Return the key of a peer; empty for other nodes."""
        return self._key_in(self.peers, node_id)

    def admit(self, node_id: str, key: bytes, connection: ssl.SSLSocket) -> None:
        """Take over the connection of a node that has proved to have this key."""

        def accept() -> None:
            if key != self.key_of(node_id):
                connection.close()
                return
            link = TlsLink(node_id, self._poller, self._links)
            link.attach(connection)
            self.mirror.accept(link, NodeId(node_id))

        if not self._post(accept):
            connection.close()

    # --- the group's own thread -------------------------------------------------------------------

    def connect(self, node_id: str) -> TlsLink:
        """Return a new link to a standby at once."""
        link, peer = TlsLink(node_id, self._poller, self._links), self.peers.get(node_id)

        def fail(reason: str) -> None:
            self._dial_faults[node_id] = f"cannot reach the standby {node_id}: {reason}"
            self._drop(link)

        def attach(key: bytes, connection: ssl.SSLSocket) -> None:
            self._dial_faults.pop(node_id, None)
            link.attach(connection)
            if key != self.key_of(node_id):
                self._drop(link)

        def dial() -> None:
            try:
                if peer is None:
                    raise ConnectionError("its address is not known")
                connection = links.dial(peer, self._name, self._node_id)
            except OSError as error:
                reason = str(error)
                self._post(lambda: fail(reason))
            else:
                if not self._post(lambda: attach(peer.key, connection)):
                    connection.close()

        HELPERS.start(dial)
        return link

    def flushed(self, token: int, is_durable: bool) -> None:
        """Answer a flush."""
        if own := self._own_flushes.pop(token, None):
            own.set_result(is_durable)
        elif self._file:
            self._file.flushed(token, is_durable)

    def _post(self, job: Callable[[], object]) -> bool:
        with self._posting:
            if self._is_running:
                self._jobs.append(job)
                os.eventfd_write(self._bell, 1)
            return self._is_running

    def _run(self) -> None:
        tick_s, ticks = 0.0, 0
        while self._is_running:
            self._awake_s = now_s = time.monotonic()
            self._step(max(0.0, tick_s - now_s))
            if now_s >= tick_s and self._is_running:
                tick_s, ticks = time.monotonic() + TICK_MS / 1000, ticks + 1
                self._tick(ticks)
        self._do_jobs()
        for link in list(self._links.values()):
            link.close()
        self.images.close()
        os.close(self._bell)

    def _step(self, wait_s: float) -> None:
        file = self._file
        is_due, has_jobs = bool(file and file.is_waiting), False
        ready = self._poller.poll(1000 * wait_s)
        began_s = time.monotonic()
        for descriptor, events in ready:
            if file and descriptor == file.descriptor:
                is_due = True
            elif descriptor == self._bell:
                has_jobs = True
            elif link := self._links.get(descriptor):
                self._exchange(link, events)
        if file and (taken_s := time.monotonic() - began_s) > GAP_S:
            self._give_turn(file, min(taken_s, TICK_MS / 1000))
        if file and is_due and file is self._file:
            self._serve(file)
        if has_jobs:
            os.eventfd_read(self._bell)
            self._do_jobs()

    def _serve(self, file: FuseFile) -> None:
        was_waiting = file.is_waiting
        file.serve()
        if file.has_failed:
            self._close_file()
        elif file.is_waiting and not was_waiting:
            self._poller.unregister(file.descriptor)
        elif was_waiting and not file.is_waiting:
            self._poller.register(file.descriptor, select.POLLIN)

    def _give_turn(self, file: FuseFile, turn_s: float) -> None:
        """Serve the app for as long as a catch-up has just taken, or until the app pauses."""
        end_s, poller = time.monotonic() + turn_s, select.poll()
        poller.register(file.descriptor, select.POLLIN)
        while file is self._file and not file.is_waiting and time.monotonic() < end_s:
            if not poller.poll(1000 * GAP_S):
                return
            self._serve(file)

    def _do_jobs(self) -> None:
        while self._jobs:
            self._jobs.popleft()()

    def _exchange(self, link: TlsLink, events: int) -> None:
        if events & select.POLLOUT:
            link.push()
        if events != select.POLLOUT:
            try:
                link.receive(self.mirror.receive)
            except OSError as error:
                log.warning("a link ended group=%s node=%s: %s", self._name, link.node_id, error)
                self._drop(link)

    def _drop(self, link: TlsLink) -> None:
        link.close()
        self.mirror.closed(link)

    def _tick(self, ticks: int) -> None:
        self.mirror.tick()
        for link in self._links.values():
            link.push()
        self._publish()
        if ticks % RENEW_TICKS == 0:
            self.images.renew_buffers()
            for user in filter(None, (self._file, *self._links.values())):
                user.renew_buffer()

    def _open_file(self) -> None:
        status = self.mirror.status()
        if status.role is not MirrorRole.PRIMARY:
            reason = f": {status.fault}" if status.fault else ""
            raise Conflict(f"this node is not the primary of the volume group {self._name}{reason}")
        self._file, self._file_epoch = (
            FuseFile(self._device, self.mirror, self.images),
            status.epoch,
        )
        self._poller.register(self._file.descriptor, select.POLLIN)

    def _close_file(self) -> None:
        if file := self._file:
            self._file = None
            self._poller.register(file.descriptor)  # it is not registered while a request waits
            self._poller.unregister(file.descriptor)
            file.close()

    def _state(self) -> VolumeState:
        if not (volume := self._volume):
            return VolumeState.UNMOUNTED
        if not self._file:
            return VolumeState.FAILED
        if volume.is_mounted:
            return VolumeState.FAILED if volume.fault else VolumeState.MOUNTED
        return VolumeState.UNMOUNTED if self._file.is_released.is_set() else VolumeState.LEAVING

    def _describe(self) -> GroupReport:
        status, volume = self.mirror.status(), self._volume
        if (file := self._file) and (
            file.has_failed or (status.role, status.epoch) != (MirrorRole.PRIMARY, self._file_epoch)
        ):
            self._close_file()  # the image may change below the file system
        warnings = [fault for node, fault in self._dial_faults.items() if node in status.copies]
        if volume:
            warnings += filter(None, (volume.fault, volume.warning))
        return GroupReport(mirror=status, volume=self._state(), warnings=tuple(warnings))

    def _publish(self) -> None:
        if (report := self._describe()) != self.report:
            self.report = report
            self._changed()
