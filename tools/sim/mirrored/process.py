"""Replace the mirror process: run the real core for each group, on simulated disks and links."""

import asyncio
import errno
from collections import deque
from collections.abc import Buffer, Callable
from functools import partial
from itertools import count

from attrs import Factory, define

from meshswarm.errors import Conflict, Unavailable
from meshswarm.features.standby.agent.mirror.messages import GroupReport, VolumeState
from meshswarm.features.standby.mirror.core import Mirror
from meshswarm.features.standby.mirror.interface import (
    IMAGE,
    TICK_MS,
    MirrorLimits,
    MirrorLink,
    MirrorRole,
    NotPrimary,
)
from meshswarm.forecast.clock import EventLoop, settle
from meshswarm.ids import NodeId
from tools.sim.mirror.disk import SimImage, SimStore
from tools.sim.mirrored.journal import SECTOR_BYTES, Journal, JournalEntry
from tools.sim.network import RESEND_MS
from tools.sim.standby.hosts import Post, StandbyHost
from tools.sim.standby.storage import Data

LIMITS = MirrorLimits(block_bytes=8 * SECTOR_BYTES, region_bytes=64 * SECTOR_BYTES, open_regions=2)
"""Small regions, so that a catch-up takes many steps. The times are those of production."""

FAILING_SHARE = 0.05
"""The share of the calls that a failing disk refuses."""


@define(eq=False)
class Overlay:
    """The parts that all mirror processes of a world share."""

    post: Post
    journal: Journal
    on_flushed: Callable[[LiveMount, Data], None]
    """Is called with the data that an answered flush covers."""
    hosts: dict[NodeId, MirroredHost] = Factory(dict)
    stalled: set[NodeId] = Factory(set)
    """The hosts whose links carry nothing, while all their other traffic passes."""

    def is_cut(self, one: NodeId, other: NodeId) -> bool:
        """Return whether two hosts cannot exchange packets."""
        paths = {(one, other), (other, one)} - self.post.spared
        is_on = self.hosts[one].is_on and self.hosts[other].is_on
        return not (is_on and paths.isdisjoint(self.post.network.cuts))


@define(eq=False)
class MirroredHost:
    """A host's pool of images, and its mirror process."""

    host: StandbyHost
    overlay: Overlay
    is_on: bool = True
    stores: dict[str, SimStore] = Factory(dict)
    retained: dict[tuple[str, int | str], SimImage] = Factory(dict)
    """The retained data, by its group and by its epoch or the name of its snapshot."""
    loop: EventLoop | None = None
    """The mirror process, if it runs."""
    groups: dict[str, SimGroup] = Factory(dict)
    on_report: Callable[[str, GroupReport | None], None] = lambda group_id, report: None

    def start(self) -> EventLoop:
        """Start the mirror process, unless it runs."""
        if self.loop is None:
            self.loop = EventLoop(self.host.clock)
            self.loop.after(TICK_MS, self._tick)
        return self.loop

    def kill(self, *, power: bool = False) -> None:
        """End the mirror process without a word. Its mounts fail."""
        loop, self.loop = self.loop, None
        for group_id in list(self.groups):
            self.remove(group_id)
        if loop is not None:
            loop.end()
        for store in self.stores.values() if power else ():
            store.cut_power()

    def open(self, group_id: str) -> SimGroup:
        """Return a group of the running process, and load it if necessary."""
        if group_id not in self.groups:
            store = self.stores.setdefault(group_id, SimStore(self.host.rng, SECTOR_BYTES))
            self.groups[group_id] = SimGroup(self, group_id, store)
        return self.groups[group_id]

    def remove(self, group_id: str) -> None:
        """Forget a group, and end its mount and its links."""
        group = self.groups.pop(group_id)
        if group.mount is not None:
            group.mount.fail()
        for link in list(group.links):
            link.close()
        self.on_report(group_id, None)

    def _tick(self) -> None:
        self.start().after(TICK_MS, self._tick)
        storage = self.host.storage
        is_bad, is_full = storage.is_broken or storage.is_failing, bool(storage.facts.low_space)
        for group in self.groups.values():
            group.store.error = errno.EIO if is_bad else errno.ENOSPC if is_full else 0
            group.store.error_chance = 1.0 if storage.is_broken else FAILING_SHARE
            group.core.tick()
            group.publish()


class SimGroup:
    """One volume group in a mirror process, and the shell of its core."""

    def __init__(self, owner: MirroredHost, group_id: str, store: SimStore) -> None:
        self.owner, self.id, self.store = owner, group_id, store
        self.core = Mirror(owner.host.id, store, self, LIMITS)
        self.mount: LiveMount | None = None
        self.links: dict[SimLink, None] = {}
        self.report = GroupReport(self.core.status(), VolumeState.UNMOUNTED)
        self._flushes: dict[int, Callable[[bool], None]] = {}
        self._tokens = count()

    def publish(self) -> GroupReport:
        """Let held requests go on, and tell the node if the report has changed."""
        if mount := self.mount:
            mount.serve()
        status, volume = self.core.status(), VolumeState.UNMOUNTED
        if mount:
            if (status.role, status.epoch) != (MirrorRole.PRIMARY, mount.epoch):
                mount.fail()
            volume = VolumeState.FAILED if mount.has_failed else mount.state
        if (report := GroupReport(status, volume)) != self.report:
            self.report = report
            self.owner.on_report(self.id, report)
        return report

    def flush(self, on_answer: Callable[[bool], None]) -> None:
        """Flush the image."""
        self._flushes[token := next(self._tokens)] = on_answer
        self.core.flush(token)

    def connect(self, node_id: NodeId) -> MirrorLink:
        """Open a link."""
        near, far = SimLink(self.owner, self), SimLink(self.owner.overlay.hosts[node_id], None)
        near.other, far.other = far, near
        self.links[near] = None
        return near

    def flushed(self, token: int, is_durable: bool) -> None:
        """Take the answer to a flush."""
        self._flushes.pop(token)(is_durable)

    async def mount_image(self) -> None:
        """Mount the image, in place of a mount that has failed. As with ext4, that writes to it."""
        status = self.publish().mirror
        if self.mount is None or self.mount.has_failed:
            if status.role is not MirrorRole.PRIMARY:
                raise Conflict(f"this node is not the primary: {status.fault}")
            self.mount = LiveMount(self, status.epoch)
        mount = self.mount
        if mount.state is not VolumeState.MOUNTED:
            await mount.sync()
            mount.state = VolumeState.MOUNTED


class LiveMount:
    """A mounted image. Once it has failed, it stays so for all tasks that have it."""

    def __init__(self, group: SimGroup, epoch: int) -> None:
        self.group, self.epoch = group, epoch
        self._journal = group.owner.overlay.journal
        self._last = self._journal.replay(group.store.images[IMAGE], group.owner.host.id)
        self.data = dict(self._last.data)
        """The volumes as tasks see them."""
        self.state, self.has_failed = VolumeState.UNMOUNTED, False
        self._barrier = self._last.barrier
        self._requests: deque[tuple[JournalEntry, bool]] = deque()
        """The entries that the core has yet to take, and whether a flush follows each."""
        self._waiting: dict[int, Callable[[bool], None]] = {}
        """The callback of each unanswered flush, by the offset of its entry."""

    @property
    def is_busy(self) -> bool:
        """Whether a write or flush waits."""
        return bool(self._requests or self._waiting)

    def commit(self, on_flushed: Callable[[bool], None] | None) -> None:
        """Write the present data to the journal. With a callback, flush it too."""
        self._last = self._journal.append(self._last, self._barrier, self.data)
        self._requests.append((self._last, on_flushed is not None))
        if on_flushed is not None:
            self._waiting[self._last.offset] = on_flushed
        self.serve()

    async def sync(self) -> None:
        """Return once the present data is durable on the synchronous standbys too."""
        is_durable: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
        if not self.has_failed:
            self.commit(partial(settle, is_durable))
        if self.has_failed or not await is_durable:
            raise Unavailable("the mount has failed")

    def serve(self) -> None:
        """Hand requests to the core for as long as it takes them."""
        try:
            while self._requests and not self.has_failed:
                entry, flushes = self._requests[0]
                if not self.group.core.write(entry.offset, entry.sector):
                    return
                self._requests.popleft()
                if flushes:
                    self.group.flush(partial(self._answer, entry))
        except NotPrimary:
            self.fail()

    def fail(self) -> None:
        """Give all present and future requests an error."""
        self.has_failed = True
        while self._waiting:
            self._waiting.popitem()[1](False)

    def _answer(self, entry: JournalEntry, is_durable: bool) -> None:
        if not is_durable:
            self.fail()
        elif not self.has_failed:
            self._barrier = entry.offset
            self.group.owner.overlay.on_flushed(self, entry.data)
            self._waiting.pop(entry.offset)(True)


class SimLink:
    """One end of a TCP connection. The far end gets its group when the first bytes arrive."""

    def __init__(self, owner: MirroredHost, group: SimGroup | None) -> None:
        self._owner, self._group, self.other = owner, group, self
        self._is_open = True
        self._queued = b""
        self._under_way: deque[bytes | None] = deque()
        """The frames on their way to this end. None says that the link has closed."""

    def queue(self, header: bytes, payload: Buffer) -> None:
        """Send a frame, at once or with the next one."""
        self._queued += header + bytes(payload)
        if self._owner.host.rng.random() < 0.5:
            self.send(b"")

    def send(self, frame: bytes) -> None:
        """Send a frame and all before it."""
        data, self._queued = self._queued + frame, b""
        if self._is_open:
            self.other._expect(data)

    def close(self) -> None:
        """Close this end. The other one learns it after the frames under way, or without them."""
        if self._is_open:
            self._is_open = False
            if self._group is not None:
                self._group.links.pop(self, None)
            if self._owner.host.rng.random() < 0.5:
                self.other._under_way.clear()
            self.other._expect(None)

    def _expect(self, data: bytes | None) -> None:
        network = self._owner.overlay.post.network
        self._under_way.append(data)
        if len(self._under_way) == 1:
            delay_ms = network.path_delay_ms(self.other._owner.host.id, self._owner.host.id)
            is_lost = network.rng.random() < network.weather.loss
            network.clock.after(delay_ms + RESEND_MS * is_lost, self._arrive)

    def _arrive(self) -> None:
        owner, sender = self._owner, self.other._owner.host.id
        ends = owner.host.id, sender
        if not (self._is_open and self._under_way):
            return
        if owner.overlay.is_cut(*ends) or not owner.overlay.stalled.isdisjoint(ends):
            owner.host.clock.after(RESEND_MS, self._arrive)
            return
        if self._group is None and self.other._group is not None:
            self._group = owner.groups.get(self.other._group.id)
            if self._group is not None:
                self._group.links[self] = None
                self._group.core.accept(self, sender)
        if self._group is None:
            self.close()
        else:
            self._deliver(self._group)

    def _deliver(self, group: SimGroup) -> None:
        while self._is_open and self._under_way:
            if (data := self._under_way.popleft()) is None:
                self.close()
                group.core.closed(self)
            else:
                group.core.receive(self, memoryview(data))
