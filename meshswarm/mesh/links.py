"""Provide links, through which callers talk to a peer, whichever side dialed."""

import asyncio
import socket
import struct
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress

from meshswarm.errors import Unavailable
from meshswarm.mesh.channel import Channel
from meshswarm.mesh.limits import MeshLimits
from meshswarm.mesh.peers import Lane, Peer
from meshswarm.mesh.requests import Chunk, Reply
from meshswarm.mesh.shared_state import PeerStanding, SharedState
from meshswarm.mesh.socket_reader import Sent


class Link:
    """The lanes to a peer.

    The body of a message is a plain value that CBOR can hold. Body and header have 1 MiB at most.
    Messages keep their order only within a lane.

    If this node connects to the peer, `dial` opens each lane on its first use. If the peer connects
    to this node, only the peer opens lanes, and `dial` is None. Messages for a lane that the peer
    has not opened yet use another one, preferably the control lane. Later messages on the new lane
    may overtake them.
    """

    def __init__(
        self,
        standing: PeerStanding,
        lanes: dict[Lane, Channel],
        limits: MeshLimits,
        dial: Callable[[Lane], Channel] | None = None,
    ) -> None:
        self._standing = standing
        self._lanes = lanes
        self._limits = limits
        self._dial = dial

    @property
    def peer(self) -> Peer:
        """Return the peer at the other end."""
        return self._standing.peer

    @property
    def is_up(self) -> bool:
        """Return whether any lane is connected, as far as we know. Only `last_heard` shows that the
        peer lives."""
        return any(channel.is_up for channel in self._lanes.values())

    @property
    def is_connecting(self) -> bool:
        """Return whether a lane's first attempt to connect is still under way."""
        return any(channel.is_connecting for channel in self._lanes.values())

    @property
    def lanes(self) -> frozenset[Lane]:
        """Return the lanes that were opened, by either side."""
        return frozenset(self._lanes)

    @property
    def last_heard(self) -> float | None:
        """Return when the peer's last valid message arrived on any connection, in seconds of the
        loop's clock."""
        return self._standing.last_heard

    @property
    def last_error(self) -> str | None:
        """Return why a lane is not connected; None if all are, or if the reason is not known."""
        errors = (channel.last_error for channel in self._lanes.values() if not channel.is_up)
        return next((error for error in errors if error is not None), None)

    def open(self, *lanes: Lane) -> None:
        """Dial these lanes now, so that the peer can use them to call us."""
        for lane in lanes:
            self._channel(lane)

    async def ready(self, timeout_s: float) -> None:
        """Wait for a connection; raise `Unavailable` with the reason if there is none in time."""
        await self._ready_channel(Lane.CONTROL, timeout_s)

    def notify(
        self, lane: Lane, kind: str, body: object = None, payloads: Sequence[bytes] = ()
    ) -> bool:
        """Send a notification without waiting; return False if it was not sent.

        That happens if the peer is busy or not connected.

        :raises Invalid: if the message is too large.
        """
        channel = self._lanes.get(lane) or self._channel(lane)
        return channel is not None and channel.outlet.notify(kind, body, payloads)

    async def call(
        self,
        lane: Lane,
        method: str,
        body: object = None,
        payloads: Sequence[bytes] = (),
        *,
        timeout_s: float,
    ) -> Reply:
        """Return the peer's answer, within `timeout_s` seconds.

        :raises MeshswarmError: the typed error that the peer's handler raised.
        :raises Unavailable: if there is no connection or its queue is full. The call was not made.
        :raises OutcomeUnknown: if the call was sent and no answer came.
        """
        channel = self._lanes.get(lane)
        if channel is None or not channel.outlet.is_open:
            now = asyncio.get_running_loop().time
            deadline = now() + timeout_s
            channel = await self._ready_channel(lane, timeout_s)
            timeout_s = max(0.0, deadline - now())
        return await channel.asking.call(method, body, payloads, timeout_s)

    @asynccontextmanager
    async def stream(
        self, lane: Lane, method: str, body: object = None, payloads: Sequence[bytes] = ()
    ) -> AsyncIterator[AsyncIterator[Chunk]]:
        """Return the chunks that the peer's handler yields: `async with link.stream(…) as chunks`.

        Leaving the block cancels the handler. A timeout around the next chunk loses no chunk.

        :raises Unavailable: if there is no connection, or, while iterating, if it broke.
        :raises MeshswarmError: while iterating: the typed error that the peer's handler raised.
        """
        channel = await self._ready_channel(lane, self._limits.connect_timeout_s)
        async with channel.asking.stream(method, body, payloads) as chunks:
            yield chunks

    def close(self) -> None:
        """End all lanes with their calls and streams. Holders of this link must get a new one."""
        self._dial = None
        for channel in list(self._lanes.values()):
            channel.close()
        self._lanes.clear()

    def _channel(self, lane: Lane) -> Channel | None:
        channel = self._lanes.get(lane)
        if channel is None and self._dial is not None:
            channel = self._lanes[lane] = self._dial(lane)
        if channel is None:
            channel = next((self._lanes[other] for other in Lane if other in self._lanes), None)
        return channel

    async def _ready_channel(self, lane: Lane, timeout_s: float) -> Channel:
        channel = self._channel(lane)
        if channel is None:
            raise Unavailable(f"{self.peer.name} is no longer connected")
        await channel.ready(min(timeout_s, self._limits.connect_timeout_s))
        return channel


# --- a link between a node and its own child process, over a pair of sockets ----------------------
# The child has no key. It acts as the caller that the node names, for as long as the node serves
# the socket. A message is the number of its frames, and each frame after its length.


WAITING_BYTES = 1 << 20
"""While more bytes than this wait for the other process, the connection counts as busy."""

_NUMBER = struct.Struct("!I")


@asynccontextmanager
async def linked(site: SharedState, own_end: socket.socket, peer: Peer) -> AsyncIterator[Link]:
    """Yield a link to the process at the other end, and answer its requests as those of `peer`.

    All lanes share the socket, which is closed at the end.
    """
    reader, writer = await asyncio.open_unix_connection(sock=own_end)

    def send(frames: Sequence[bytes]) -> Sent:
        if writer.is_closing():
            return Sent.GONE
        if writer.transport.get_write_buffer_size() > WAITING_BYTES:
            return Sent.BUSY
        parts = (part for frame in frames for part in (_NUMBER.pack(len(frame)), frame))
        writer.writelines((_NUMBER.pack(len(frames)), *parts))
        return Sent.OK

    standing = PeerStanding(peer)
    channel = Channel(site, standing, Lane.DATA, send)
    channel.connected()
    reading = site.start(_read(site, reader, channel), "child link")
    try:
        yield Link(standing, {Lane.DATA: channel}, site.limits)
    finally:
        reading.cancel()
        channel.close()
        writer.transport.abort()


async def _read(site: SharedState, reader: asyncio.StreamReader, channel: Channel) -> None:
    """Hand messages to the channel, until the socket ends or a message is beyond the limits."""

    async def number(most: int) -> int:
        found: int = _NUMBER.unpack(await reader.readexactly(_NUMBER.size))[0]
        if found > most:
            raise ConnectionError("a message is too large")
        return found

    limits = site.limits
    most_bytes = max(limits.header_bytes_max, limits.payload_bytes_max)
    with suppress(ConnectionError, asyncio.IncompleteReadError):
        while True:
            count = await number(limits.payloads_max + 2)
            frames = [await reader.readexactly(await number(most_bytes)) for _ in range(count)]
            channel.receive(frames)
            site.end_turn()
    channel.lost("the other process has ended")
