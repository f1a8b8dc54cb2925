"""Provide the endpoint, through which a node or a client uses the mesh."""

import asyncio
import math
import secrets
import socket
from collections.abc import AsyncIterator, Callable, Collection, Coroutine, Iterable, Mapping
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from pathlib import Path

import zmq
from attrs import evolve

from meshswarm.errors import Conflict, Denied, Locked, Unavailable
from meshswarm.ids import NodeId
from meshswarm.mesh.channel import Channel
from meshswarm.mesh.dialer import Dialer
from meshswarm.mesh.joiners import Joiners
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.limits import DEFAULT_LIMITS, MeshLimits
from meshswarm.mesh.links import Link, linked
from meshswarm.mesh.listener import Listener, ask, has_answered
from meshswarm.mesh.name_resolution import LookupResult, NameResolver, look_up
from meshswarm.mesh.peers import NODES, Lane, Peer, PeerRole
from meshswarm.mesh.requests import CallHandler, NotifyHandler, StreamHandler
from meshswarm.mesh.shared_state import DropCause, PeerStanding, SharedState
from meshswarm.mesh.socket_reader import Sent
from meshswarm.mesh.sockets import Authenticator, Context
from meshswarm.model.access import Need

ASK_S = 0.05
"""Time between two questions whether a process lives."""


class Endpoint:
    """Talks to peers and answers them, on the event loop on which `opened` is entered.

    `listen` is "host:port" (port 0: any free one), or None for an endpoint that only dials out.
    `peers` is the allow list of those who may dial us. `incarnation` (64 bits) must grow with each
    start of one identity, even if its data directory was copied or restored: it decides which
    process replaces an older one. `context` is a ZeroMQ context for a process with many endpoints;
    it must outlive them. `addresses_file` keeps the addresses of peers' host names for the next
    start.
    """

    def __init__(
        self,
        keys: KeyPair,
        *,
        name: str,
        incarnation: int,
        listen: str | None = None,
        peers: Iterable[Peer] = (),
        limits: MeshLimits = DEFAULT_LIMITS,
        context: Context | None = None,
        addresses_file: Path | None = None,
        look_up: Callable[[str], LookupResult] = look_up,
    ) -> None:
        self._keys = keys
        self._listen = listen
        self._nonce = secrets.token_hex(8)
        self._site = SharedState(node=keys.id, name=name, incarnation=incarnation, limits=limits)
        self._site.allow(peers)
        self._joiners = Joiners(self._site)
        self._context: Context | None = None
        self._shared = context
        self._authenticator: Authenticator | None = None
        self._listener: Listener | None = None
        self._links: dict[NodeId, Link] = {}
        self._addresses: dict[NodeId, str | None] = {}
        self._dialers: dict[NodeId, list[Dialer]] = {}
        self._names = NameResolver(self._on_name_answered, addresses_file, look_up)

    @property
    def id(self) -> NodeId:
        """Return our own id."""
        return self._site.id

    @property
    def public_key(self) -> bytes:
        """Return our own public key."""
        return self._keys.public

    @property
    def address(self) -> str | None:
        """Return the address on which we listen, "host:port" with the actual port; None if we do
        not listen."""
        return self._listener.address if self._listener else None

    @asynccontextmanager
    async def opened(self) -> AsyncIterator[Endpoint]:
        """Listen and run handlers while the block lasts. It can be entered only once.

        An exception of the block is raised as it is, not wrapped in a group.

        :raises Conflict: if the port is taken.
        :raises Invalid: if `listen` is not an address of this host.
        """
        assert self._context is None, "an endpoint is opened once"
        failure: Exception | None = None
        async with asyncio.TaskGroup() as tasks:
            self._site.open(tasks)
            keeper = tasks.create_task(self._keep_house(), name="mesh housekeeping")
            try:
                self._open_sockets()
                yield self
            except Exception as error:  # noqa: BLE001 - raised again below, outside the group
                failure = error
            finally:
                keeper.cancel()
                self._close()
        if failure is not None:
            raise failure

    def start(self, work: Coroutine[object, object, None], name: str) -> asyncio.Task[None]:
        """Run `work` beside the handlers. When the block ends, `work` is awaited, not cancelled."""
        return self._site.start(work, name)

    def link(self, peer: Peer) -> Link:
        """Return the link to `peer`, which is dialed on first use. A link to ourselves needs no
        socket.

        The link stays the same until the peer is removed or changes its address.

        :raises Unavailable: if the peer has no address (see `accepted`).
        """
        known = self._links.get(peer.id)
        if known is not None and self._addresses[peer.id] == peer.address:
            return known
        if peer.id != self.id and peer.address is None:
            raise Unavailable(f"{peer.name} has no address: it only dials out")
        self._hang_up(peer.id)
        standing = self._site.standing(peer)
        standing.peer = peer
        dial = (
            partial(self._loop_back, standing) if peer.id == self.id else partial(self._dial, peer)
        )
        link = Link(standing, {}, self._site.limits, dial)
        self._links[peer.id] = link
        self._addresses[peer.id] = peer.address
        return link

    def link_for(self, caller: Peer, me: Peer) -> Link:
        """Return a link to ourselves whose requests the handlers take for those of `caller`.

        This is for a caller that was authenticated in another way than by its key. Close the link
        when the caller's rights end.
        """
        return Link(
            PeerStanding(me), {}, self._site.limits, partial(self._loop_back, PeerStanding(caller))
        )

    def link_over(self, own_end: socket.socket, peer: Peer) -> AbstractAsyncContextManager[Link]:
        """Talk to a parent or child process over a socket pair. It has the rights of `peer`."""
        return linked(self._site, own_end, peer)

    async def why_unreached(self, peer: Peer, timeout_s: float) -> str | None:
        """Return why there is no connection to the peer's address; None if there is one.

        A connection that this question needs is closed again.
        """
        is_new = peer.id not in self._links
        try:
            await self.link(peer).ready(timeout_s)
        except Unavailable as error:
            return error.message
        finally:
            if is_new:
                self._hang_up(peer.id)
        return None

    def accepted(self, node: NodeId) -> Link | None:
        """Return a link over the connections that a manager or worker dialed to us; None if there
        are none.

        Call this again each time: the link belongs to one process of the node, and ends with its
        connections.
        """
        if node == self.id:
            return self._links.get(node)  # the loopback is its own other end
        return self._listener.link(node) if self._listener else None

    async def resolved(self, address: str, timeout_s: float) -> str | None:
        """Return `address` ("host:port") with a numeric host, as dialed.

        Return None if it is not known within `timeout_s` seconds.
        """
        return await self._names.resolved(address, timeout_s)

    def set_peers(
        self,
        peers: Iterable[Peer],
        removed: Iterable[NodeId] = (),
        removed_nodes: Iterable[NodeId] = (),
    ) -> None:
        """Replace the allow list, and cut off peers that are no longer in it, in both directions.

        Their open calls and streams end with `Denied`. The ids in `removed` are never allowed
        again. Those in `removed_nodes` get the role `REMOVED` instead. Joiners that are in the list
        now keep their connections, with their new roles. The streams of clients end if their access
        changed. Links to peers whose address changed end; `link` returns new ones.

        :raises Invalid: if two peers share a key or a name.
        """
        before = self._site.allowed
        self._site.removed_nodes.update(removed_nodes)
        for peer in self._site.allow(peers, removed):
            reason = _removed(peer)
            for dialer in self._dialers.get(peer.id, ()):
                dialer.dismiss(reason)
            self._hang_up(peer.id)
            if self._listener is not None:
                self._listener.dismiss(peer.id, reason)
        if self._listener is not None:
            self._listener.become_members()
            for node, peer in self._site.allowed.items():
                if node in before and before[node].access != peer.access:
                    self._listener.end_streams(node, _changed(peer))
        for peer in self._site.allowed.values():
            if peer.address is not None and peer.address != self._addresses.get(
                peer.id, peer.address
            ):
                self._hang_up(peer.id)

    def set_managers(self, managers: Collection[Peer]) -> None:
        """Replace the managers in a worker's allow list. Open links keep their addresses."""
        taken = {peer.id for peer in managers} | {peer.name for peer in managers}
        others = [
            peer
            for peer in self._site.allowed.values()
            if peer.role is not PeerRole.MANAGER and taken.isdisjoint((peer.id, peer.name))
        ]
        dialed = [
            evolve(manager, address=self._addresses.get(manager.id, manager.address))
            for manager in managers
        ]
        self.set_peers([*others, *dialed])

    def answer_as_worker(self) -> None:
        """Refuse calls that only managers answer, and say that this node is a worker."""
        self._lack(Unavailable(f"{self._site.name} is no manager", hint="ask a manager"))

    def answer_as_locked(self) -> None:
        """Refuse calls that only working managers answer, and say that this manager is locked."""
        what = f"{self._site.name} is locked: it waits for its unlock key"
        self._lack(Locked(what, hint="meshswarm cluster unlock"))

    def _lack(self, reason: Unavailable) -> None:
        for handlers in (self._site.calls, self._site.streams, self._site.notifies):
            handlers.missing = reason

    def admit_joiners(self, are_admitted: bool) -> None:
        """Let unknown keys connect, or end that. They are peers with the role `JOINER`, and can use
        only handlers that name this role."""
        self._joiners.are_admitted = are_admitted

    async def lives(self, node: NodeId, timeout_s: float, before: float = math.inf) -> bool:
        """Return whether the process that dialed us as this node answers in time.

        Only incarnations less than `before` count. A stall of this process extends the time.
        """
        listener, now = self._listener, self._site.now
        if listener is None:
            return False
        asked_at = now()
        for _ in range(math.ceil(timeout_s / ASK_S)):
            if not (lanes := listener.lanes_of(node, before)):
                return False
            if has_answered(lanes, asked_at):
                return True
            ask(lanes)
            await asyncio.sleep(ASK_S)
        return False

    def fence_by(self, registered: Callable[[NodeId], int]) -> None:
        """Tell a process that it is replaced only once `registered` returns a newer incarnation of
        its node. Without this call, it is enough that a newer process was heard."""
        self._site.registered = registered

    def refuse(self, node: NodeId, older: int) -> None:
        """Cut off the processes that dialed us as this node, since an older one (incarnation
        `older`) lives."""
        peer = self._site.allowed.get(node)
        if peer is not None and self._listener is not None:
            self._site.standing(peer).incarnation = older
            self._listener.refuse(node)

    def on_notify(
        self, kind: str, handler: NotifyHandler, roles: Collection[PeerRole] = NODES
    ) -> None:
        """Let `handler` take notifications; it must not block.

        If it raises `Undecodable`, the message counts as a bad frame. Any other exception is only
        logged, as a bug.
        """
        self._site.notifies.add(kind, handler, roles)

    def on_call(self, method: str, handler: CallHandler, roles: Collection[PeerRole]) -> None:
        """Let `handler` answer calls. It is cancelled when the caller gives up or is gone."""
        self._site.calls.add(method, handler, roles)

    def on_stream(self, method: str, handler: StreamHandler, roles: Collection[PeerRole]) -> None:
        """Let `handler`, an async generator function, serve streams. It is cancelled like that of a
        call."""
        self._site.streams.add(method, handler, roles)

    def set_needs(self, needs: Mapping[str, Need]) -> None:
        """Say what a client needs for each call and stream. Those that are not listed need the role
        `ADMIN`."""
        self._site.calls.needs = self._site.streams.needs = needs

    def on_lost(self, handler: Callable[[Peer], None]) -> None:
        """Call `handler`, which must not raise, when a connection that we dialed breaks."""
        self._site.on_lost = handler

    def on_turn_end(self, handler: Callable[[], None]) -> None:
        """Call `handler`, which must not raise, after each batch of messages from a peer.

        So the work that the batch caused can be done once, and at once, instead of in the loop's
        next turn.
        """
        self._site.on_turn_end = handler

    def on_fenced(self, handler: Callable[[Conflict], None]) -> None:
        """Call `handler` once if another process with our identity makes us superfluous: we should
        exit."""
        self._site.on_fenced = handler

    def counters(self) -> Mapping[str, int]:
        """Return how many messages passed and how many were dropped since the start, by name."""
        counters = {"messages_in": self._site.messages_in, "messages_out": self._site.messages_out}
        if self._listener is not None:
            counters["connections_accepted"] = self._listener.connections
            counters["handshakes_completed"] = self._listener.handshakes
        return counters | {f.value: count for f, count in self._site.faults.counts.items()}

    def dropped(self) -> Mapping[str, int]:
        """Return how many messages were dropped since the start, by cause, including causes with
        0."""
        return {fault.value: self._site.faults.counts[fault] for fault in DropCause}

    def _open_sockets(self) -> None:
        self._context = self._shared or zmq.Context(io_threads=1)
        if self._listen is None:
            return
        limits = self._site.limits
        self._authenticator = Authenticator(
            self._context,
            self._joiners.id_of,
            self._site.faults,
            messages_per_turn=limits.messages_per_turn,
        )
        self._listener = Listener(
            self._site, self._joiners, self._context, self._keys, self._listen, self._on_entered
        )

    def _close(self) -> None:
        self._site.is_closing = True
        for node in list(self._links):
            self._hang_up(node)
        if self._listener is not None:
            self._listener.close()
        if self._authenticator is not None:
            self._authenticator.pump.close()
        if self._context is not None and self._shared is None:
            self._context.destroy(linger=0)

    def _dial(self, peer: Peer, lane: Lane) -> Channel:
        assert self._context is not None, "the endpoint is not open"
        if self._site.is_closing:
            raise Unavailable(f"{self._site.name} is stopping")
        standing = self._site.standing(peer)
        dialer = Dialer(
            self._site, self._context, self._keys, self._names, standing, lane, self._nonce
        )
        self._dialers.setdefault(peer.id, []).append(dialer)
        return dialer.channel

    def _on_name_answered(self) -> None:
        for dialers in list(self._dialers.values()):
            for dialer in dialers:
                dialer.name_answered()

    def _on_entered(self, node: NodeId) -> None:
        for dialer in self._dialers.get(node, ()):
            dialer.heard_elsewhere()

    def _loop_back(self, standing: PeerStanding, lane: Lane) -> Channel:
        loop = asyncio.get_running_loop()
        waiting = 0

        def deliver(frames: list[bytes]) -> None:
            nonlocal waiting
            waiting -= 1
            channel.receive(frames)
            self._site.end_turn()

        def send(frames: Iterable[bytes]) -> Sent:
            nonlocal waiting
            if waiting >= self._site.limits.listener_queue:
                return Sent.BUSY
            waiting += 1
            loop.call_soon(deliver, list(frames))
            return Sent.OK

        channel = Channel(self._site, standing, lane, send)
        channel.connected()
        return channel

    def _hang_up(self, node: NodeId) -> None:
        link = self._links.pop(node, None)
        self._addresses.pop(node, None)
        for dialer in self._dialers.pop(node, []):
            dialer.close()
        if link is not None:
            link.close()

    async def _keep_house(self) -> None:
        while True:
            await asyncio.sleep(self._site.limits.safety_poll_s)
            now = self._site.now()
            if self._authenticator is not None:
                self._authenticator.pump.drain()
            if self._listener is not None:
                self._listener.tick(now)
            for dialers in list(self._dialers.values()):
                for dialer in dialers:
                    dialer.tick(now)


def _removed(peer: Peer) -> Denied:
    """Return the error for the open requests of a peer that is no longer in the allow list."""
    return Denied(
        f"the key of {peer.name} was removed from the cluster while this request was under way",
        hint="`meshswarm cluster log`, with another key, shows what was carried out",
    )


def _changed(peer: Peer) -> Unavailable:
    """Return the error for the streams of a client that began with another access."""
    return Unavailable(f"the role or the stacks of {peer.name} were changed", hint="try again")
