"""Encode the calls from the agent to the netserver: one request and one answer per connection.

A message is its length in four bytes, then CBOR. A request is a `Served`, or empty if that has not
changed. The answer lists the taken ports. Both ends always run the same release.
"""

import asyncio
import socket
from collections.abc import Mapping

from meshswarm.agent.network.netserver.sockets import read_exactly
from meshswarm.formats import codec
from meshswarm.model.network import Protocol
from meshswarm.network.served import Served

MAX_BYTES = 256 * 1024 * 1024

Taken = Mapping[tuple[int, Protocol], str]
"""The ports that cannot be listened on, each with the system's reason."""


async def send(connection: socket.socket, data: bytes) -> None:
    """Send one message."""
    await asyncio.get_running_loop().sock_sendall(connection, len(data).to_bytes(4) + data)


async def receive(connection: socket.socket) -> bytes:
    """Return the next message; raises `ConnectionError` or `Undecodable`."""
    length = int.from_bytes(await read_exactly(connection, 4))
    if length > MAX_BYTES:
        raise codec.Undecodable(f"a message of {length} bytes is too large")
    return await read_exactly(connection, length)


def encode_served(served: Served) -> bytes:
    """Return a request. Canonical CBOR would lose the order of an asker's networks."""
    return codec.dumps_in_order(codec.unstructure(served))


def encode_taken(taken: Taken) -> bytes:
    """Return an answer."""
    return codec.dumps([[port, protocol.value, why] for (port, protocol), why in taken.items()])


def decode_taken(data: bytes) -> Taken:
    """Return the content of an answer; raises `Undecodable`."""
    rows = codec.structure(codec.loads(data), list[tuple[int, Protocol, str]])
    return {(port, protocol): why for port, protocol, why in rows}
