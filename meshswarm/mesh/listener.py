"""Accept the connections that peers dial to us: one ROUTER socket, and a channel for each
connection."""

import math
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

import zmq
from attrs import define, field, frozen

from meshswarm.errors import Conflict, Denied, Invalid, MeshswarmError
from meshswarm.ids import NodeId
from meshswarm.mesh.channel import LAST_WORDS_S, Channel
from meshswarm.mesh.connections import Connections
from meshswarm.mesh.frames import BadFrame, RoutingId, Type, encode, routing_id_of
from meshswarm.mesh.joiners import Joiners
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import NODES, Lane, check_address
from meshswarm.mesh.shared_state import DropCause, PeerStanding, SharedState
from meshswarm.mesh.socket_reader import Sent, SocketReader
from meshswarm.mesh.sockets import (
    HANDSHAKE_FAILURES,
    Context,
    Happening,
    descriptor_in,
    descriptor_of,
    endpoint_of,
    happening_of,
    listening_socket,
    monitor_of,
)

SPEAK_S = 1.0
"""How long to wait for the first message of a new connection, which shows whose connection it is.
Until then the limits of joiners are not applied."""


@frozen(eq=False)
class Accepted:
    """The lanes that one process of a node dialed, and the link over them."""

    incarnation: int
    link: Link
    lanes: dict[Lane, Channel] = field(factory=dict)


class Listener:
    """Listens at `address` ("host:port"). With port 0 it takes a free port; see `address`
    afterwards.

    `on_entered` is called with the node of each new connection, when its first message comes.

    :raises Conflict: if the port is taken.
    :raises Invalid: if `address` is not an address of this host.
    """

    def __init__(
        self,
        site: SharedState,
        joiners: Joiners,
        context: Context,
        keys: KeyPair,
        address: str,
        on_entered: Callable[[NodeId], None],
    ) -> None:
        check_address(address, "mesh.listen", port_min=0)
        self._site = site
        self._joiners = joiners
        self._connections = Connections()
        self._on_entered = on_entered
        self._channels: dict[bytes, Channel] = {}
        self._by_node: dict[NodeId, set[Channel]] = {}
        self._accepted: dict[NodeId, Accepted] = {}
        self._rivals = IdentityTakeover(self.lanes_of, self._deliver, self._refuse)
        site.has_dialed = self._has_dialed
        self.connections = 0
        self.handshakes = 0
        self._happened_last: Happening | None = None
        """The last event of a connection. ZeroMQ reports why it closes one just before, if at
        all."""
        socket = listening_socket(context, keys, site.limits)
        turn = site.limits.messages_per_turn
        self._monitor = SocketReader(monitor_of(socket), self._on_event, messages_per_turn=turn)
        self._pump = SocketReader(
            socket,
            self._on_message,
            messages_per_turn=turn,
            frames_max=site.limits.payloads_max + 2,
            after_turn=site.end_turn,
        )
        try:
            socket.bind(endpoint_of(socket, address))
        except zmq.ZMQError as error:
            self.close()
            raise _bind_error(error, address) from error
        self.address = socket.get_string(zmq.LAST_ENDPOINT).removeprefix("tcp://")
        self._connections.port = int(self.address.rpartition(":")[2])

    def link(self, node: NodeId) -> Link | None:
        """Return a link over the connections of the node's newest process; None if it has none."""
        accepted = self._accepted.get(node)
        return accepted.link if accepted else None

    def dismiss(self, node: NodeId, error: MeshswarmError) -> None:
        """Answer all open requests of a peer that may not connect any more with `error`, and cut
        its connections."""
        for channel in self._channels_of(node):
            channel.dismiss(error)
        self._connections.end(node, self._site.now() + LAST_WORDS_S)

    def end_streams(self, node: NodeId, error: MeshswarmError) -> None:
        """End the open streams of a peer with `error`."""
        for channel in self._channels_of(node):
            channel.serving.refuse_streams(error)

    def become_members(self) -> None:
        """Give the connections of joiners that are in the allow list now their new roles."""
        for node in self._joiners.become_members():
            for raw, channel in self._channels.items():
                if channel.standing.peer.id == node and channel.standing.peer.role in NODES:
                    self._add_lane(routing_id_of(raw), channel)
            self._on_entered(node)

    def refuse(self, node: NodeId) -> None:
        """Refuse the processes that dialed us as this node, because another process of the node
        lives."""
        for raw, channel in list(self._channels.items()):
            if channel.standing.peer.id == node:
                self._refuse(raw)
                channel.close()

    def tick(self, now: float) -> None:
        """Read messages that a wake-up may have missed, and check silent channels and waiting
        processes."""
        for pump in (self._monitor, self._pump):
            pump.drain()
        for channel in list(self._channels.values()):
            channel.tick(now)
        self._rivals.tick(now)
        self._tick_connections(now)

    def close(self) -> None:
        """End all channels and stop listening."""
        for channel in list(self._channels.values()):
            channel.close()
        self._pump.socket.disable_monitor()
        self._monitor.close()
        self._pump.close()
        self._connections.close()

    def _on_message(self, first: zmq.Frame, frames: list[bytes]) -> None:
        raw = frames.pop(0)
        user: Any = first.get(b"User-Id")  # the `NodeId` that the authenticator returned
        if raw.startswith(b"\0"):
            # libzmq gives a connection such a name when its dialer's next connection replaces it.
            what = "left over from a connection that was replaced, or one without a name"
            self._site.faults.note(DropCause.STALE, user, what)
            return
        channel = self._channels.get(raw)
        if channel is None or self._connections.unknown:
            self._connections.heard(descriptor_of(first), user, self._site.now())
        if self._joiners.present and (refusal := self._joiners.refusal(user, frames)):
            self._site.faults.note(refusal[0], user, refusal[1])
            self.dismiss(user, Denied(f"{refusal[1]} is refused"))
            return
        try:
            if channel is None:
                channel = self._enter(raw, user, frames)
            elif channel.standing.peer.id != user:
                raise BadFrame(f"claims to be {channel.standing.peer.id}")
        except BadFrame as error:
            self._site.faults.note(DropCause.SPOOFED, user, error.message)
            return
        if channel is not None:
            channel.receive(frames)

    def _deliver(self, raw: bytes, frames: list[bytes]) -> None:
        """Handle a message that was held back, from a sender that is known."""
        channel = self._channels.get(raw) or self._enter(raw, routing_id_of(raw).node, frames)
        if channel is not None:
            channel.receive(frames)

    def _enter(self, raw: bytes, user: NodeId, frames: list[bytes]) -> Channel | None:
        """Return the channel for a new connection; None if its messages are dropped or held
        back."""
        claimed = routing_id_of(raw)
        if claimed.node != user:
            raise BadFrame(f"claims to be {claimed.node}")
        standing = self._standing(user)
        if standing is None:
            # The authenticator is asked only once per handshake, and this connection is older than
            # the peer's removal.
            self._site.faults.note(DropCause.REVOKED, user, "was removed, and still sends")
            self._connections.end(user, self._site.now())
            return None
        if (
            standing.is_fenced(claimed.incarnation)
            and self._site.may_return(standing, claimed.incarnation)
            and not self._take_back(standing, claimed.incarnation, raw)
        ):
            self._site.faults.note(DropCause.FENCED, user, "a newer process of it was heard")
            return None
        if standing.is_newer(claimed.incarnation) and self._rivals.holds(
            user, claimed.incarnation, raw, frames, self._site.now()
        ):
            return None
        self._limit_connections(user)
        channel = Channel(
            self._site,
            standing,
            claimed.lane,
            partial(self._pump.send, to=raw),
            on_lost=lambda: self._leave(raw, claimed),
            claimed=claimed.incarnation,
        )
        channel.connected()
        self._channels[raw] = channel
        self._by_node.setdefault(user, set()).add(channel)
        if standing.peer.role in NODES:
            self._add_lane(claimed, channel)
        self._on_entered(user)
        return channel

    def _take_back(self, standing: PeerStanding, older: int, raw: bytes) -> bool:
        """Let an older process be the node again, if it is the registered one or the only one.

        The newer process is then held up with its next message, as if it had come second.
        """
        node, registered = standing.peer.id, self._site.registered
        is_registered = registered is not None and registered(node) == older
        if not is_registered and self._has_dialed(node):
            return False
        if self._send(raw, Type.PING) is not Sent.OK:  # a late message of a process that has ended
            return False
        ask(self.lanes_of(node))  # so that the newer one's next message comes now
        for channel in self._channels_of(node):
            channel.close()
        standing.incarnation = older
        return True

    def _standing(self, user: NodeId) -> PeerStanding | None:
        """Return the entry of a peer; None if the peer may not connect any more."""
        if (peer := self._site.allowed.get(user)) is not None:
            return self._site.standing(peer)
        joiner = self._joiners.present.get(user)
        return joiner.standing if joiner is not None else None

    def _refuse(self, raw: bytes) -> None:
        """Tell a newer process that the older one lives."""
        claimed, site = routing_id_of(raw), self._site
        site.faults.note(DropCause.TWIN, claimed.node, "a copy of a node that runs is refused")
        peer = site.allowed.get(claimed.node)
        older = site.standing(peer).incarnation if peer else 0
        self._send(raw, Type.FENCED, older)

    def _send(self, raw: bytes, kind: Type, body: object = None) -> Sent:
        """Send a message on a connection that needs no channel."""
        site = self._site
        frames = encode(kind, site.incarnation, next(site.sequences), 0, "", body, (), site.limits)
        return self._pump.send(frames, to=raw)

    def lanes_of(self, node: NodeId, before: float = math.inf) -> list[Channel]:
        """Return the open channels of the newest process that was let in, if its incarnation is
        less than `before`. A process that is replaced has none."""
        accepted = self._accepted.get(node)
        if accepted is None or self._site.is_replaced(node, accepted.incarnation):
            return []
        return list(accepted.lanes.values()) if accepted.incarnation < before else []

    def _has_dialed(self, node: NodeId) -> bool:
        """Return whether a process of this node is connected; end its closed connections."""
        ask(self.lanes_of(node))
        return bool(self.lanes_of(node))

    def _add_lane(self, claimed: RoutingId, channel: Channel) -> None:
        accepted = self._accepted.get(claimed.node)
        if accepted is None or accepted.incarnation < claimed.incarnation:
            lanes: dict[Lane, Channel] = {}
            link = Link(channel.standing, lanes, self._site.limits)
            accepted = self._accepted[claimed.node] = Accepted(claimed.incarnation, link, lanes)
        if accepted.incarnation == claimed.incarnation:
            accepted.lanes[claimed.lane] = channel

    def _leave(self, raw: bytes, claimed: RoutingId) -> None:
        """Forget a channel that has ended."""
        channel = self._channels.pop(raw, None)
        if channel is not None:
            self._by_node[claimed.node].discard(channel)
            if not self._by_node[claimed.node]:
                del self._by_node[claimed.node]
        accepted = self._accepted.get(claimed.node)
        if accepted is None or accepted.lanes.get(claimed.lane) is not channel:
            return
        del accepted.lanes[claimed.lane]
        if not accepted.lanes:
            del self._accepted[claimed.node]

    def _limit_connections(self, node: NodeId) -> None:
        channels = self._channels_of(node)
        if len(channels) >= self._site.limits.channels_per_peer:
            self._site.faults.note(DropCause.BUSY, node, "has too many connections")
            min(channels, key=lambda channel: channel.last_heard).close()

    def _channels_of(self, node: NodeId) -> list[Channel]:
        return list(self._by_node.get(node, ()))

    def _tick_connections(self, now: float) -> None:
        """Cut the connections whose time has come, and those that have brought too much data."""
        site, joiners = self._site, self._joiners
        limits = site.limits
        for node, why in joiners.leave(now).items():
            site.faults.note(DropCause.REFUSED_KEY, node, why)
            self.dismiss(node, Denied(why))
        if joiners.are_admitted:
            most = limits.joiner_messages * limits.joiner_message_bytes
            greedy = self._connections.greedy(joiners.present, most, now - SPEAK_S)
            for descriptor, owner in greedy.items():
                what = f"a connection that is not a member's brought more than {most} bytes"
                site.faults.note(DropCause.OVERRUN, owner or "listener", what)
                self._connections.cut(descriptor)
                if owner is not None:
                    joiners.present[owner].is_refused = True
        silent_s = 2 * limits.accept_timeout_s
        for _ in range(self._connections.tick(now, silent_s=silent_s)):
            what = f"a connection said nothing for {silent_s:g} s"
            site.faults.note(DropCause.FAILED_HANDSHAKE, "listener", what)

    def _on_event(self, _: zmq.Frame, frames: list[bytes]) -> None:
        happening = happening_of(frames)
        if happening is Happening.ACCEPTED:
            self.connections += 1
            self._connections.accepted(descriptor_in(frames), self._site.now())
        elif happening is Happening.DISCONNECTED:
            refused = self._connections.closed(descriptor_in(frames))
            if refused is not None and self._happened_last not in HANDSHAKE_FAILURES:
                self._site.faults.note(
                    DropCause.BAD_FRAME,
                    refused.owner or "listener",
                    "a connection was closed unread, as after a frame that is too large",
                )
        elif happening is Happening.SUCCEEDED:
            self.handshakes += 1
        elif happening in HANDSHAKE_FAILURES:
            what = f"{happening.name.lower()}: foreign bytes, or a wrong key"
            self._site.faults.note(DropCause.FAILED_HANDSHAKE, "listener", what)
        self._happened_last = happening


def _bind_error(error: zmq.ZMQError, address: str) -> Conflict | Invalid:
    if error.errno == zmq.EADDRINUSE:
        return Conflict(
            f"the mesh address {address} is taken by another process",
            hint=f"ss -ltnp 'sport = :{address.rpartition(':')[2]}' names it",
        )
    return Invalid(
        f"cannot listen at {address!r}: {error.strerror}",
        where="mesh.listen",
        hint='"*:4747" listens on every address of this host',
    )


# --- holding up a newer process with a node's identity until the older one is gone ----------------
# If a node's folder is copied to another host, the copy contains the node's key. The process there
# is newer than the real one, and would take over the identity. So its messages wait while the older
# process is asked whether it lives. A node that restarts is let in at once, since the connections
# of its earlier process are closed.


GONE_S = 4.0
"""An older process that has not answered for this long is gone. TCP closes the connections of a
lost host earlier."""

MAX_HELD = 64
"""How many messages of a newer process may wait; further ones are dropped, as on a full lane."""


@define(eq=False)
class _Claim:
    """The attempt of a newer process to become the node."""

    incarnation: int
    asked_at: float
    held: list[tuple[bytes, list[bytes]]] = field(factory=list)
    """The messages of the newer process, each with the connection that brought it."""


class IdentityTakeover:
    """The newer processes that are held up.

    `lanes_of` returns the open channels of the process that was let in for a node. `deliver` takes
    the held messages of a process that is let in; `refuse` takes the connections of a process that
    is not. All times are seconds of the event loop's clock.
    """

    def __init__(
        self,
        lanes_of: Callable[[NodeId], list[Channel]],
        deliver: Callable[[bytes, list[bytes]], None],
        refuse: Callable[[bytes], None],
    ) -> None:
        self._lanes_of = lanes_of
        self._deliver = deliver
        self._refuse = refuse
        self._claims: dict[NodeId, _Claim] = {}

    def holds(
        self, node: NodeId, incarnation: int, connection: bytes, frames: list[bytes], now: float
    ) -> bool:
        """Hold back a message of a newer process; return False if no older process is connected."""
        claim = self._claims.get(node)
        if claim is None or claim.incarnation != incarnation:
            ask(self._lanes_of(node))
            if not self._lanes_of(node):
                return False
            claim = self._claims[node] = _Claim(incarnation, now)
        if len(claim.held) < MAX_HELD:
            claim.held.append((connection, frames))
        return True

    def tick(self, now: float) -> None:
        """Let in or refuse the newer processes whose time has come."""
        for node, claim in list(self._claims.items()):
            ask(self._lanes_of(node))
            older = self._lanes_of(node)
            if has_answered(older, claim.asked_at):
                del self._claims[node]
                for connection in {connection for connection, _ in claim.held}:
                    self._refuse(connection)
            elif not older or now >= claim.asked_at + GONE_S:
                del self._claims[node]
                for channel in older:
                    channel.close()
                for connection, frames in claim.held:
                    self._deliver(connection, frames)


def ask(channels: Iterable[Channel]) -> None:
    """Ask a process whether it lives. This also ends the channels whose connections are closed."""
    for channel in channels:
        channel.outlet.offer(Type.PING)


def has_answered(channels: Iterable[Channel], asked_at: float) -> bool:
    """Return whether the process has answered a PING since `asked_at`; other messages may be
    older."""
    return any(channel.answered_at > asked_at for channel in channels)
