"""Hold what an endpoint's channels share: its identity, peers, handlers and counts of drops."""

import asyncio
import itertools
import logging
import time
from collections import Counter
from collections.abc import Callable, Coroutine, Iterable
from enum import Enum

from attrs import define

from meshswarm.errors import Conflict, Invalid
from meshswarm.ids import NodeId
from meshswarm.mesh.frames import NUMBER_MAX
from meshswarm.mesh.limits import MeshLimits
from meshswarm.mesh.peers import NODES, Peer, PeerRole
from meshswarm.mesh.requests import (
    CallHandler,
    Handlers,
    NotifyHandler,
    StreamHandler,
)


@define(eq=False)
class PeerStanding:
    """The facts about one peer, shared by all its connections."""

    peer: Peer
    incarnation: int = 0
    """The newest incarnation seen. Messages of older processes are fenced."""
    last_heard: float | None = None
    """When the peer's last valid message arrived, in seconds of the loop's clock."""
    calls_served: int = 0
    streams_served: int = 0
    calls_left: int | None = None
    """How many more calls and streams the peer may begin; None if there is no limit."""
    at_address: int = 0
    """The newest incarnation that has answered at the peer's address."""

    def is_fenced(self, incarnation: int) -> bool:
        """Return whether a newer process of this node is known. Clients may run many processes at
        once."""
        return self.peer.role in NODES and incarnation < self.incarnation

    def is_newer(self, incarnation: int) -> bool:
        """Return whether this is a newer process than the known one, which it would replace."""
        return self.peer.role in NODES and 0 < self.incarnation < incarnation


class SharedState:
    """The shared state of one endpoint. Only the event loop's thread uses it."""

    def __init__(self, *, node: NodeId, name: str, incarnation: int, limits: MeshLimits) -> None:
        assert 0 <= incarnation <= NUMBER_MAX, f"incarnation {incarnation} is not in 64 bits"
        self.id = node
        self.name = name
        self.incarnation = incarnation
        self.limits = limits
        self.now = time.monotonic
        """Returns the event loop's time in seconds, faster than the loop itself."""
        self.faults = DropCounts(self.now)
        self.notifies: Handlers[NotifyHandler] = Handlers()
        self.calls: Handlers[CallHandler] = Handlers()
        self.streams: Handlers[StreamHandler] = Handlers()
        self.messages_in = 0
        self.messages_out = 0
        self.is_closing = False
        self.on_lost: Callable[[Peer], None] | None = None
        self.on_turn_end: Callable[[], None] | None = None
        self.on_fenced: Callable[[Conflict], None] | None = None
        self.has_dialed: Callable[[NodeId], bool] = lambda _: False
        """Returns whether a process of this node has dialed us and is still connected."""
        self.registered: Callable[[NodeId], int] | None = None
        """Returns the newest incarnation of a node that the cluster is known to have accepted."""
        self.allowed: dict[NodeId, Peer] = {}
        self.removed: set[NodeId] = set()
        """The ids that are never allowed again."""
        self.removed_nodes: set[NodeId] = set()
        """Those of them that may ask whether they were removed."""
        self._by_key: dict[bytes, Peer] = {}
        self._standings: dict[NodeId, PeerStanding] = {}
        self.sequences = itertools.count(1)
        """The sequence numbers of the messages that we send."""
        self._tasks: asyncio.TaskGroup | None = None

    def open(self, tasks: asyncio.TaskGroup) -> None:
        """Run handlers as tasks of this group, on this loop, from now on."""
        self._tasks = tasks

    def lost(self, peer: Peer) -> None:
        """Report that a connection that we dialed to this peer broke."""
        if self.on_lost is not None and not self.is_closing:
            self.on_lost(peer)

    def end_turn(self) -> None:
        """Report that a batch of messages has been handled."""
        if self.on_turn_end is not None and not self.is_closing:
            self.on_turn_end()

    def start(self, work: Coroutine[object, object, None], name: str) -> asyncio.Task[None]:
        """Run `work` in the endpoint's task group."""
        assert self._tasks is not None, "the endpoint is not open"
        return self._tasks.create_task(work, name=name)

    def allow(self, peers: Iterable[Peer], removed: Iterable[NodeId] = ()) -> list[Peer]:
        """Replace the allow list; return the peers that are no longer in it.

        The ids in `removed` are never allowed again, even if `peers` has them.

        :raises Invalid: if two peers share a key or a name.
        """
        self.removed.update(removed)
        peers = [peer for peer in peers if peer.id not in self.removed]
        for what, values in (
            ("key", [peer.public_key for peer in peers]),
            ("name", [peer.name for peer in peers]),
        ):
            if len(set(values)) < len(values):
                raise Invalid(f"two peers have the same {what}: {sorted(p.name for p in peers)}")
        before = self.allowed
        self.allowed = {peer.id: peer for peer in peers}
        self._by_key = {peer.public_key: peer for peer in peers}
        for peer in peers:
            if peer.id in self._standings:
                self._standings[peer.id].peer = peer
        gone = [peer for node, peer in before.items() if node not in self.allowed]
        for peer in gone:
            self._standings.pop(peer.id, None)
        return gone

    def id_of_key(self, public_key: bytes) -> NodeId | None:
        """Return the id of the allowed peer with this key (40 bytes of Z85); None if there is
        none."""
        peer = self._by_key.get(public_key)
        return peer.id if peer else None

    def standing(self, peer: Peer) -> PeerStanding:
        """Return the entry of `peer`, which is empty at first. There is one entry per peer that is
        allowed or dialed."""
        return self._standings.setdefault(peer.id, PeerStanding(peer))

    def keep(self, standing: PeerStanding) -> None:
        """Keep the entry of a peer from before it was allowed."""
        self._standings[standing.peer.id] = standing

    def is_replaced(self, node: NodeId, incarnation: int) -> bool:
        """Return whether the cluster is known to have accepted a newer process of the node."""
        return self.registered is not None and incarnation < self.registered(node)

    def may_return(self, standing: PeerStanding, incarnation: int) -> bool:
        """Return whether a process may still be the node, although a newer one was heard.

        That one may be a copy that the cluster refuses. But if it has answered at the node's
        address, it may have voted or stored entries, which the older one would not know.
        """
        return self.registered is not None and incarnation >= max(
            self.registered(standing.peer.id), standing.at_address
        )

    def fenced(self, newest: int, told_by: Peer) -> None:
        """Report that a manager knows another process with our identity, so that this one can stop.

        If the other process is newer, it has replaced us. If it is older, it lives, and we are
        refused.
        """
        handler = self.on_fenced
        if told_by.role is not PeerRole.MANAGER or newest == self.incarnation or handler is None:
            return
        self.on_fenced = None
        if newest < self.incarnation:
            handler(refused_twin(self.name, told_by.name))
            return
        handler(
            Conflict(
                f"a second node with the identity of `{self.name}` ({self.id}) runs, and is newer",
                where=f"told by {told_by.name}",
                hint="each node needs a key and a data directory of its own: do not copy them",
            )
        )


def refused_twin(name: str, told_by: str) -> Conflict:
    """Return the error for a process whose node already runs elsewhere, with the same key."""
    return Conflict(
        f"node `{name}` runs already, elsewhere: this process has its key, and is refused",
        where=f"told by {told_by}",
        hint="another host needs a key of its own: meshswarm node join TOKEN; "
        f"to replace `{name}`, stop it first",
    )


# --- dropped messages and other faults ------------------------------------------------------------
# They are counted by cause, and each is logged once per source and minute.


logger = logging.getLogger(__name__)

SILENCE_S = 60.0
"""How long a fault of the same source is not logged again."""
SOURCES_MAX = 1024
"""How many sources are remembered for the log. Beyond that all are forgotten, and may be logged
again."""


class DropCause(Enum):
    """The cause of a dropped message or a failed connection; the value is its name in `status`."""

    REFUSED_KEY = "refused_key"
    FAILED_HANDSHAKE = "failed_handshake"
    SPOOFED = "spoofed"
    REVOKED = "revoked"
    BAD_FRAME = "bad_frame"
    FENCED = "fenced"
    TWIN = "twin"
    """A second process used the identity of one that runs."""
    STALE = "stale"
    LATE = "late"
    UNKNOWN_NAME = "unknown_name"
    """Always 0. Programs may read this key of `status`."""
    NOT_ALLOWED = "not_allowed"
    BUSY = "busy"
    OVERRUN = "overrun"
    LANE_FULL = "lane_full"
    """A message was not sent, since too many others wait for the peer already."""
    LANE_DOWN = "lane_down"
    """A message was not sent, since there is no connection."""
    HANDLER_FAILED = "handler_failed"


class DropCounts:
    """The counts of one endpoint. `now` is the event loop's clock, in seconds."""

    def __init__(self, now: Callable[[], float]) -> None:
        self.counts: Counter[DropCause] = Counter()
        self._now = now
        self._logged: dict[tuple[DropCause, str], float] = {}

    def count(self, fault: DropCause) -> None:
        """Count `fault` without a line in the log."""
        self.counts[fault] += 1

    def note(self, fault: DropCause, source: str, what: str) -> None:
        """Count `fault`, and log it unless that happened for this source within the last minute."""
        self.count(fault)
        now = self._now()
        key = (fault, source)
        if now - self._logged.get(key, -SILENCE_S) < SILENCE_S:
            return
        if len(self._logged) >= SOURCES_MAX:
            self._logged.clear()
        self._logged[key] = now
        logger.warning("mesh fault=%s source=%s what=%r", fault.value, source, what)
