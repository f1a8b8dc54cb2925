"""Carry calls and streams between a node and its own child process, over a pair of sockets.

The child has no key. It acts as the caller that the node names, for as long as the node serves the
socket. A message is the number of its frames, and each frame after its length.
"""

import asyncio
import socket
import struct
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

from meshswarm.mesh.channel import Channel
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane, Peer
from meshswarm.mesh.shared_state import PeerStanding, SharedState
from meshswarm.mesh.socket_reader import Sent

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
