"""The mesh endpoint of a simulated process. It takes the place of `mesh.endpoint`.

Messages are passed as Python values: they are not encoded, encrypted or queued.
"""

import asyncio
import math
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Callable,
    Collection,
    Coroutine,
    Iterable,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager
from functools import partial

from attrs import frozen

from meshswarm.errors import MeshswarmError, Unavailable, from_wire, to_wire
from meshswarm.forecast.clock import EventLoop
from meshswarm.formats.codec import Encoded, loads
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import NODES, Lane, Peer, PeerRole
from meshswarm.mesh.requests import (
    CallHandler,
    Chunk,
    Handlers,
    NotifyHandler,
    Reply,
    Request,
    StreamHandler,
)
from meshswarm.model.access import Need
from tools.sim.network import GIVE_UP_MS, Destination, Network, Stream


@frozen(kw_only=True)
class SimPeer(Peer):
    """A peer without a key. Its name is also its id."""

    public_key: bytes = b""
    id: NodeId


def key_of(name: str) -> bytes:
    """Return the key in the member's row of this node. Nothing is encrypted with it."""
    return name.encode().rjust(40, b"0")


def peer(name: str, role: PeerRole) -> Peer:
    """Return the peer with this name and role."""
    return SimPeer(name=name, role=role, id=NodeId(name), address=f"{name}:1")


Destinations = Mapping[str, "Destination[SimEndpoint]"]
"""The current process of each node, by the node's name."""


class SimEndpoint(Endpoint):
    """The endpoint of one process. `incarnation` is higher for each start of its node."""

    def __init__(
        self,
        me: Peer,
        incarnation: int,
        loop: EventLoop,
        network: Network,
        destinations: Destinations,
    ) -> None:
        self.peer, self.incarnation, self.loop = me, incarnation, loop
        self.network, self.destinations = network, destinations
        self.dialed: dict[NodeId, SimLink] = {}
        self._newest: dict[NodeId, int] = {}
        """The highest incarnation that each peer has used."""
        self._feeding: dict[NodeId, list[Stream[Chunk]]] = {}
        """The streams that each peer reads from this process."""
        self._notifies: Handlers[NotifyHandler] = Handlers()
        self._calls: Handlers[CallHandler] = Handlers()
        self._streams: Handlers[StreamHandler] = Handlers()
        self._removed: frozenset[NodeId] = frozenset()
        self._on_lost: Callable[[Peer], None] = lambda lost: None
        self.end_turn: Callable[[], None] = lambda: None

    @property
    def id(self) -> NodeId:
        """Return the id of this node."""
        return self.peer.id

    def start(self, work: Coroutine[object, object, None], name: str) -> asyncio.Task[None]:
        """Run `work` beside the handlers."""
        return self.loop.start_task(work)

    # --- ways out -----------------------------------------------------------------------------

    def link(self, peer: Peer) -> Link:
        """Return the link to `peer`. From now on the peer can also call this process."""
        if peer.id not in self.dialed:
            self.dialed[peer.id] = SimLink(self, peer)
        return self.dialed[peer.id]

    def accepted(self, node: NodeId) -> Link | None:
        """Return a link to a node that has dialed this process; None if it has not."""
        other = self.destinations[node].process if node in self.destinations else None
        return SimLink(self, other.peer) if other is not None and self.id in other.dialed else None

    async def resolved(self, address: str, timeout_s: float) -> str | None:
        """Return None: simulated hosts have no addresses."""
        return None

    async def lives(self, node: NodeId, timeout_s: float, before: float = math.inf) -> bool:
        """Return whether the process that this node last used still answers."""
        link, there = self.accepted(node), self.destinations[node].process
        is_same = there is not None and self._newest.get(node) == there.incarnation < before
        return is_same and link is not None and link.is_up

    def fence_by(self, registered: Callable[[NodeId], int]) -> None:
        """Do nothing: a simulated process has ended before the next one starts."""

    def refuse(self, node: NodeId, older: int) -> None:
        """Do nothing: two simulated processes never claim to be the same node."""

    def set_peers(
        self,
        peers: Iterable[Peer],
        removed: Iterable[NodeId] = (),
        removed_nodes: Iterable[NodeId] = (),
    ) -> None:
        """Take no more messages from removed nodes."""
        self._removed = frozenset(removed)

    def admit_joiners(self, are_admitted: bool) -> None:
        """Do nothing: simulated hosts are members from the beginning."""

    def counters(self) -> Mapping[str, int]:
        """Return nothing: the trace counts messages."""
        return {}

    def dropped(self) -> Mapping[str, int]:
        """Return nothing, as `counters` does."""
        return {}

    # --- handlers -----------------------------------------------------------------------------

    def on_notify(
        self, kind: str, handler: NotifyHandler, roles: Collection[PeerRole] = NODES
    ) -> None:
        """Register the handler of a kind of notification."""
        self._notifies.add(kind, handler, roles)

    def on_call(self, method: str, handler: CallHandler, roles: Collection[PeerRole]) -> None:
        """Register the handler of a method."""
        self._calls.add(method, handler, roles)

    def on_stream(self, method: str, handler: StreamHandler, roles: Collection[PeerRole]) -> None:
        """Register the handler of a stream."""
        self._streams.add(method, handler, roles)

    def set_needs(self, needs: Mapping[str, Need]) -> None:
        """Set what a client needs for each call and stream."""
        self._calls.needs = self._streams.needs = needs

    def on_lost(self, handler: Callable[[Peer], None]) -> None:
        """Call `handler` when a connection breaks that this process had dialed."""
        self._on_lost = handler

    def on_turn_end(self, handler: Callable[[], None]) -> None:
        """Call `handler` after each notification."""
        self.end_turn = handler

    # --- what comes in ------------------------------------------------------------------------

    def lost(self, other: Peer, *, silently: bool) -> None:
        """Note that the process of `other` died.

        If its host lost power or is cut off, the broken connection shows only after `GIVE_UP_MS`.
        """
        if other.id in self.dialed:
            hidden = silently or self.network.is_cut(other.id, self.id)
            self.loop.after(GIVE_UP_MS if hidden else 1, partial(self._on_lost, other))

    def take(
        self, sender: Peer, incarnation: int, kind: str, body: object, payloads: tuple[bytes, ...]
    ) -> None:
        """Receive a notification. Ignore it if an earlier process of the sender sent it."""
        if sender.id in self._removed or not self._is_newest(sender.id, incarnation):
            return
        self._notifies.find(kind, sender)(sender, body, payloads)
        self.end_turn()

    def _is_newest(self, sender: NodeId, incarnation: int) -> bool:
        """Return whether the message is from the newest process of the sender.

        The first message of a new process ends the streams of the previous one.
        """
        newest = self._newest.get(sender, 0)
        if incarnation > newest:
            self._newest[sender] = incarnation
            for stream in self._feeding.pop(sender, ()):
                stream.lose()
        return incarnation >= newest

    def begin(self, incarnation: int, request: Request, stream: Stream[Chunk]) -> None:
        """Begin to send a stream that a peer asked for."""
        if request.peer.id in self._removed:
            stream.fail(removed(request.peer))
        elif self._is_newest(request.peer.id, incarnation):
            streams = self._feeding.get(request.peer.id, ())
            self._feeding[request.peer.id] = [other for other in streams if not other.is_over] + [
                stream
            ]
            stream.on_end(self.loop.start_task(self.feed(request, stream)).cancel)

    async def answer(self, request: Request) -> Reply:
        """Answer a call. Raise the handler's error in the form in which the caller gets it."""
        if request.peer.id in self._removed:
            raise removed(request.peer)
        try:
            return await self._calls.find(request.method, request.peer)(request)
        except MeshswarmError as error:
            raise from_wire(to_wire(error)) from None

    async def feed(self, request: Request, stream: Stream[Chunk]) -> None:
        """Send the chunks that the stream's handler yields, until either side ends the stream."""
        try:
            chunks = self._streams.find(request.method, request.peer)(request)
            try:
                async for chunk in chunks:
                    self.loop.begin_io()
                    stream.push(chunk)
            finally:
                if isinstance(chunks, AsyncGenerator):
                    await chunks.aclose()
            stream.end()
        except MeshswarmError as error:
            stream.fail(from_wire(to_wire(error)))


class SimLink(Link):
    """The connection to another process, whichever of them dialed."""

    def __init__(self, here: SimEndpoint, to: Peer) -> None:
        self._here, self._to = here, to

    @property
    def peer(self) -> Peer:
        """Return the peer at the other end."""
        return self._to

    @property
    def _destination(self) -> Destination[SimEndpoint]:
        return self._here.destinations[self._to.id]

    @property
    def is_up(self) -> bool:
        """Return whether the peer runs and neither direction is cut."""
        network, here, there = self._here.network, self._here.id, self._to.id
        is_cut = network.is_cut(here, there) or network.is_cut(there, here)
        return self._destination.process is not None and not is_cut

    @property
    def last_error(self) -> str | None:
        """Return why the peer cannot be reached; None if it can."""
        return None if self.is_up else "nobody answers"

    def open(self, *lanes: Lane) -> None:
        """Do nothing: here all lanes are one."""

    async def ready(self, timeout_s: float) -> None:
        """Do nothing: here a request without a connection fails by itself."""

    def notify(
        self, lane: Lane, kind: str, body: object = None, payloads: Sequence[bytes] = ()
    ) -> bool:
        """Send a notification without waiting. Return False if it surely does not arrive."""
        here = self._here
        here.loop.begin_io()
        if here.loop.is_over:
            return False
        body = _read(body)
        said = (here.peer, here.incarnation, kind, body, tuple(payloads))
        if self._to.id == here.id:
            here.loop.after(0, lambda: here.take(*said))
            return True
        what = str(body[0]) if kind == "raft" and isinstance(body, list) else kind
        return here.network.send(here.id, self._destination, what, lambda there: there.take(*said))

    async def call(
        self,
        lane: Lane,
        method: str,
        body: object = None,
        payloads: Sequence[bytes] = (),
        *,
        timeout_s: float,
    ) -> Reply:
        """Call a method of the peer and return its answer."""
        here = self._here
        here.loop.begin_io()
        request = Request(here.peer, method, body, tuple(payloads))
        answer = here.network.call(
            here.loop,
            here.id,
            self._destination,
            method,
            lambda there: there.answer(request),
            max(1, round(1_000 * timeout_s)),
        )
        reply = await answer
        return Reply(_read(reply.body), reply.payloads)

    @asynccontextmanager
    async def stream(
        self, lane: Lane, method: str, body: object = None, payloads: Sequence[bytes] = ()
    ) -> AsyncIterator[AsyncIterator[Chunk]]:
        """Open a stream and return its chunks."""
        here, network, destination = self._here, self._here.network, self._destination
        await here.loop.sleep(network.delay_ms())
        loop, there = destination.loop, destination.process
        if loop is None or there is None:
            raise Unavailable(f"no connection to {destination.id}")
        stream: Stream[Chunk] = Stream(
            network, (destination.id, loop), (here.id, here.loop), method
        )
        request = Request(here.peer, method, body, tuple(payloads))
        begin = partial(there.begin, here.incarnation, request, stream)
        network.deliver(here.id, destination.id, method, loop, begin)
        try:
            yield _Reader(stream)
        finally:
            stream.leave()


def removed(peer: Peer) -> Unavailable:
    """Return the error for a node that may not connect any more."""
    return Unavailable(f"no connection to a manager: the key of {peer.name} was removed")


def _read(body: object) -> object:
    """Return the body as the receiver decodes it."""
    return loads(body) if type(body) is Encoded else body


class _Reader(AsyncIterator[Chunk]):
    """The chunks of a stream. A timeout while waiting for the next chunk loses none."""

    def __init__(self, stream: Stream[Chunk]) -> None:
        self._stream = stream

    async def __anext__(self) -> Chunk:
        return await self._stream.next()
