"""Hosts that run the mirror's core, the links between them, and a log whose word arrives late."""

import heapq
import random
from collections import Counter
from collections.abc import Buffer, Callable
from functools import partial
from itertools import count

from meshswarm.features.standby.mirror import frames
from meshswarm.features.standby.mirror.core import Mirror
from meshswarm.features.standby.mirror.interface import (
    IMAGE,
    TICK_MS,
    MirrorLimits,
    MirrorLink,
    MirrorRole,
    MirrorStatus,
    NotPrimary,
    Roles,
)
from meshswarm.ids import NodeId
from tools.sim.mirror import judges
from tools.sim.mirror.disk import Died, SimStore
from tools.sim.mirror.judges import History, Interval, MirrorRule, Objection, Tenure

SECTOR_BYTES = 8

LIMITS = MirrorLimits(
    block_bytes=2 * SECTOR_BYTES,
    region_bytes=8 * SECTOR_BYTES,
    unanswered_bytes=600,
    open_regions=2,
    overdue_ticks=4,
    withdraw_ticks=7,
    silent_ticks=15,
    retry_ticks=2,
    rest_ticks=10,
)

PATIENCE_MS = 900
"""The time for which the log waits for a report of the primary, or for a refusal."""


class MirrorWorld:
    """The clock, the hosts and the log of one run."""

    def __init__(self, rng: random.Random, hosts: int, listener: Callable[[str], None]) -> None:
        self.rng, self._listener = rng, listener
        self.now_ms = 0
        self._events: list[tuple[int, int, Callable[[], object]]] = []
        self._order = count()
        self.counts: Counter[str] = Counter()
        self.is_calm = False
        """Whether the faults have ended."""
        self.latency_ms = rng.choice((2, 20, 60))
        self.history = History()
        self.hosts = {name: MirrorHost(self, NodeId(name)) for name in "abcd"[:hosts]}
        self.log = ModelLog(self)

    def later(self, delay_ms: int, action: Callable[[], object]) -> None:
        """Schedule an action."""
        heapq.heappush(self._events, (self.now_ms + delay_ms, next(self._order), action))

    def run_for(self, duration_ms: int) -> None:
        """Let time pass."""
        end_ms = self.now_ms + duration_ms
        while self._events and self._events[0][0] <= end_ms:
            self.now_ms, _, action = heapq.heappop(self._events)
            action()
        self.now_ms = end_ms

    def delay_ms(self, spike_ms: int) -> int:
        """Draw the delay of a message. During the faults, a few take up to `spike_ms`."""
        is_late = not self.is_calm and self.rng.random() < 0.03 * spike_ms / 1_000
        return 1 + int(self.rng.random() * (spike_ms if is_late else self.latency_ms))

    def note(self, kind: str, what: object) -> None:
        """Count an event, and put it into the trace."""
        self.counts[kind] += 1
        self._listener(f"{self.now_ms:6} {kind}: {what}")


class LinkEnd:
    """One end of an ordered stream. It belongs to one process of its host."""

    def __init__(self, host: MirrorHost, mirror: Mirror | None) -> None:
        self.host, self.mirror, self.other = host, mirror, self
        self.is_open = True
        self._is_new = mirror is None
        self._queued = self._received = b""
        self._under_way: list[bytes | None] = []
        """The bytes on their way to this end, in pieces. None says that the link has closed."""
        self._tenure, self._requests = host.tenure, -1
        self._allowed_bytes = 0

    def queue(self, header: bytes, payload: Buffer) -> None:
        """Send a frame, at once or with the next one."""
        self._queued += header + (data := bytes(payload))
        self._allowed_bytes -= len(data)
        if self.host.world.rng.random() < 0.5:
            self._push()

    def send(self, frame: bytes) -> None:
        """Send a frame, and judge a catch-up that it ends if the app was idle all the time."""
        is_idle = self._tenure is not None and self._tenure.requests == self._requests
        if is_idle and frames.HEADER.unpack_from(frame)[1] == frames.SWITCH:
            self.host.world.counts["measured catch-ups"] += 1
            if self._allowed_bytes < 0:
                what = f"{self.other.host.name} got {-self._allowed_bytes} bytes too many"
                raise Objection(MirrorRule.THRIFT, what)
        self._queued += frame
        self._push()

    def close(self) -> None:
        """Close this end. The other one learns it after the bytes under way, or some of them."""
        if self.is_open:
            self.is_open = False
            self.host.links.pop(self, None)
            if self.host.world.rng.random() < 0.5:
                del self.other._under_way[self.host.world.rng.randrange(4) :]
            self.other._expect(None)

    def _push(self) -> None:
        data, self._queued, rng = self._queued, b"", self.host.world.rng
        cut = rng.randrange(len(data)) if rng.random() < 0.2 else 0
        for piece in filter(None, (data[:cut], data[cut:]) if self.is_open else ()):
            self.other._expect(piece)

    def _expect(self, piece: bytes | None) -> None:
        self._under_way.append(piece)
        self.host.world.later(self.host.world.delay_ms(300), self._arrive)

    def _arrive(self) -> None:
        host, world = self.host, self.host.world
        if not (self.is_open and self._under_way):
            return
        if (wait_ms := max(host.cut_until_ms, self.other.host.cut_until_ms) - world.now_ms) > 0:
            world.later(wait_ms + world.delay_ms(300), self._arrive)
            return
        if self._is_new:
            self._accept()
        if (piece := self._under_way.pop(0)) is None or self.mirror is None:
            self.reset()
        elif self.is_open:
            host.call(partial(self._receive, self._received + piece))

    def _accept(self) -> None:
        host, sender = self.host, self.other
        self._is_new, self.mirror = False, host.mirror
        if host.mirror is not None:
            host.links[self] = None
            host.call(lambda mirror: mirror.accept(self, sender.host.name))
        if sender.is_open and sender._tenure is not None:
            sender._requests = sender._tenure.requests
            stores = (sender.host.store, host.store)
            sender._allowed_bytes = judges.changed_bytes(*stores, LIMITS.block_bytes)

    def _receive(self, data: bytes, mirror: Mirror) -> None:
        self._received = data[mirror.receive(self, memoryview(data)) :]

    def reset(self) -> None:
        """Break the link, and tell the core."""
        self.close()
        if self.mirror is self.host.mirror:
            self.host.call(lambda mirror: mirror.closed(self))


class MirrorHost:
    """A host with its disk, and the shell of its mirror process."""

    def __init__(self, world: MirrorWorld, name: NodeId) -> None:
        self.world, self.name = world, name
        self.store = SimStore(world.rng, SECTOR_BYTES)
        self.store.on_change, self.store.on_image = self._on_change, self._on_image
        self.mirror: Mirror | None = None
        self.tenure: Tenure | None = None
        self.links: dict[LinkEnd, None] = {}
        self.cut_until_ms = self.deaf_until_ms = 0
        """The end of a cut from the other hosts, and of one from the log."""
        self.open_flushes: dict[int, tuple[Tenure, int, int, list[str]]] = {}
        self._tokens = count()
        self._answered: list[int] = []
        self._roles: dict[int, Roles] = {}
        world.later(world.rng.randrange(TICK_MS), self._tick)

    def start(self) -> None:
        """Start the process. Its first word may be old, unless it has no record."""
        if self.mirror is None:
            words, rng = self.world.log.words, self.world.rng
            self.mirror = Mirror(self.name, self.store, self, LIMITS)
            is_old = self.store.record is not None and rng.random() < 0.5
            self.tell(rng.choice(words[-6:]) if is_old else words[-1])

    def end(self, *, cuts_power: bool = False) -> None:
        """End the process without a word, and start it again later."""
        world = self.world
        self.mirror = self.tenure = self.store.calls_left = None
        self.open_flushes.clear()
        self._answered.clear()
        for link in list(self.links):
            if cuts_power and world.rng.random() < 0.5:
                link.is_open = False  # the other end never learns it
            link.close()
        self.links.clear()
        if cuts_power:
            self.store.cut_power()
        if IMAGE in self.store.images:
            world.history.check_existed(self.name, self.store.images[IMAGE].contents())
        world.later(world.rng.randrange(1, world.rng.choice((100, 600, 2_500))), self.start)

    def tell(self, roles: Roles) -> None:
        """Hand a word of the log to the process."""
        self._roles[roles.epoch] = roles
        self.call(lambda mirror: mirror.tell(roles))
        self._look()

    def call(self, action: Callable[[Mirror], object]) -> None:
        """Call the core, if the process runs, and judge the flushes that it answers."""
        if self.mirror is None:
            return
        try:
            action(self.mirror)
        except NotPrimary:
            self._note_failed_disk()
        except Died:
            self._judge_answers()
            self.world.note("deaths within a disk call", self.name)
            self.end(cuts_power=self.world.rng.random() < 0.7)
        if self._answered:
            self._judge_answers()

    def flush(self, mirror: Mirror) -> None:
        """Flush, and begin a new interval if the own disk has done so."""
        tenure, token = self.tenure, next(self._tokens)
        assert tenure is not None
        snapshots = judges.snapshot_names(self.store)
        self.open_flushes[token] = (tenure, len(tenure.intervals), tenure.requests, snapshots)
        mirror.flush(token)
        if token in self.open_flushes:
            tenure.intervals.append(Interval(self.store.images[IMAGE].contents()))
        else:
            self._note_failed_disk()

    # --- the shell's interface --------------------------------------------------------------------

    def connect(self, node_id: NodeId) -> MirrorLink:
        """Open a link."""
        near, far = LinkEnd(self, self.mirror), LinkEnd(self.world.hosts[node_id], None)
        near.other, far.other = far, near
        self.links[near] = None
        return near

    def flushed(self, token: int, is_durable: bool) -> None:
        """Take the answer to a flush."""
        if is_durable:
            self._answered.append(token)
        else:
            del self.open_flushes[token]

    # --- judging ----------------------------------------------------------------------------------

    def _note_failed_disk(self) -> None:
        self.world.note("failed disks of primaries", self.name)
        self.tenure = None

    def _judge_answers(self) -> None:
        world, roles = self.world, self.world.log.words[-1]
        while self._answered:
            tenure, interval, requests, snapshots = self.open_flushes.pop(self._answered.pop(0))
            world.counts["answered flushes"] += 1
            world.history.answer(tenure, interval, snapshots)
            world.log.check_synchronous()
            is_current = tenure.epoch == roles.epoch and tenure.requests == requests
            if self.mirror is not None and is_current and not self._answered:
                for node_id, copy in self.mirror.status().copies.items():
                    if copy.is_in_sync and IMAGE in (store := world.hosts[node_id].store).images:
                        judges.check_equal(self.store, node_id, store)

    def _on_change(self, name: str, offset: int, value: bytes | None) -> None:
        if name == IMAGE and self.tenure is not None:
            self.tenure.intervals[-1].written.add((offset, value if any(value or b"") else None))

    def _on_image(self, name: str) -> None:
        image, history = self.store.images[name], self.world.history
        if name == IMAGE and self.tenure is not None:
            self.tenure.intervals[-1].sizes.add(image.size)
        elif name == IMAGE and self.mirror is not None:
            history.check_existed(self.name, image.contents())
        elif name.startswith("snapshot"):
            history.check_snapshot(self.name, name, image.contents())

    def _look(self) -> MirrorStatus | None:
        """Return the core's status, and note whether a tenure has begun or ended."""
        if self.mirror is None:
            return None
        status = self.mirror.status()
        if status.role is not MirrorRole.PRIMARY:
            self.tenure = None
        elif self.tenure is None or self.tenure.epoch != status.epoch:
            self.tenure = self.world.history.begin(self._roles[status.epoch], self.store)
        return status

    def _tick(self) -> None:
        world = self.world
        world.later(TICK_MS, self._tick)
        self.call(Mirror.tick)
        if (status := self._look()) is None:
            return
        if status.role is MirrorRole.NONE and status.fault and world.rng.random() < 0.1:
            self.end()
        elif self.deaf_until_ms <= world.now_ms:
            world.later(world.delay_ms(2_000), partial(world.log.report, self.name, status))
            if (status.epoch, status.round) < (roles := world.log.words[-1])[:2]:
                self.hear(roles)

    def hear(self, roles: Roles) -> None:
        """Send a word of the log on its way to the present process."""
        mirror = self.mirror

        def arrive() -> None:
            if self.mirror is mirror:
                self.tell(roles)

        if mirror is not None and self.deaf_until_ms <= self.world.now_ms:
            self.world.later(self.world.delay_ms(2_000), arrive)


class ModelLog:
    """The rules that the cluster's log must follow. A report counts only in its own round."""

    def __init__(self, world: MirrorWorld) -> None:
        self._world = world
        first, *others = (host.name for host in world.hosts.values())
        self.words = [Roles(1, 1, first, frozenset(others))]
        self._heard_ms = 0
        """When the primary last served, or when the takeover began."""

    def decide(self, kind: str, roles: Roles) -> None:
        """Begin a round."""
        roles = roles._replace(round=self.words[-1].round + 1)
        if roles.is_taking_over != self.words[-1].is_taking_over:
            self._heard_ms = self._world.now_ms
        self.words.append(roles)
        standbys = [name.upper() if name in roles.synchronous else name for name in roles.standbys]
        self._world.note(kind, f"{roles[:3]} with {sorted(standbys)}")
        self.check_synchronous()
        for host in self._world.hosts.values():
            host.hear(roles)

    def check_synchronous(self) -> None:
        """Judge the standbys that the log names."""
        stores = {name: host.store for name, host in self._world.hosts.items()}
        self._world.history.check_synchronous(self.words[-1], stores)

    def report(self, node_id: NodeId, status: MirrorStatus) -> None:
        """Name or withdraw a standby, or begin, end or call off a takeover."""
        roles, now_ms = self.words[-1], self._world.now_ms
        is_current, waited_ms = status[1:3] == roles[:2], now_ms - self._heard_ms
        if roles.is_taking_over:
            if is_current and status.has_refused and node_id in roles.synchronous:
                self._take_over(node_id, roles)
            elif is_current and status.has_refused and waited_ms > PATIENCE_MS:
                self._force(node_id, roles)
            elif waited_ms > 2 * PATIENCE_MS:
                self.decide("takeovers called off", roles._replace(is_taking_over=False))
        elif status.role is MirrorRole.PRIMARY and status.epoch == roles.epoch:
            self._heard_ms = now_ms
            late = {name for name, copy in status.copies.items() if copy.should_withdraw}
            ready = {name for name, copy in status.copies.items() if copy.is_in_sync}
            if is_current and late:
                self.decide("withdrawals", roles._replace(synchronous=roles.synchronous - late))
            elif is_current and (joining := sorted(ready - roles.synchronous)):
                named = roles.synchronous | {self._world.rng.choice(joining)}
                self.decide("namings", roles._replace(synchronous=named))
        elif waited_ms > PATIENCE_MS and roles.standbys:
            self.decide("refusals", roles._replace(is_taking_over=True))

    def _take_over(self, node_id: NodeId, roles: Roles) -> None:
        """Promote a synchronous standby. The other ones may stay synchronous."""
        stays = roles.synchronous - {node_id} if self._world.rng.random() < 0.6 else frozenset()
        self.decide("takeovers", _promoted(roles, node_id)._replace(synchronous=stays))

    def _force(self, node_id: NodeId, roles: Roles) -> None:
        """Accept a loss, as a person would: rarely, or because the primary's data is gone."""
        is_gone = IMAGE not in self._world.hosts[roles.primary].store.images
        if is_gone or self._world.rng.random() < 0.03:
            self._world.history.lossy_epochs.add(roles.epoch)
            self.decide("takeovers with loss", _promoted(roles, node_id))


def _promoted(roles: Roles, node_id: NodeId) -> Roles:
    standbys = roles.standbys - {node_id} | {roles.primary}
    return Roles(roles.epoch + 1, 0, node_id, standbys)
