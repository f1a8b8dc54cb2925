"""Targets and clients on loopback for the tests of the netserver."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator, Callable, Iterator

from meshswarm.agent.network.netserver import sockets
from meshswarm.agent.network.netserver.resolver import Resolver, Upstream
from meshswarm.agent.network.netserver.server import Ports
from meshswarm.model.network import Protocol
from meshswarm.network.served import Forward, Served
from tests.support.patience import PATIENCE_S

HERE = "127.0.0.1"


def forwarding(
    port: int,
    *near: socket.socket,
    far: tuple[socket.socket, ...] = (),
    protocol: Protocol = Protocol.TCP,
) -> Served:
    first, second = (tuple(sock.getsockname() for sock in group) for group in (near, far))
    return Served(forwards=(Forward(port=port, protocol=protocol, near=first, far=second),))


@contextlib.asynccontextmanager
async def serving(
    served: Served, dns_port: int = 0, upstream: Upstream | None = None
) -> AsyncIterator[Ports]:
    """Serve in this process."""
    others = asyncio.all_tasks()
    async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as group:
        resolver = Resolver(group, upstream) if upstream else None
        with contextlib.closing(Ports(group, dns_port, resolver)) as ports:
            ports.change(served)
            assert {} == await ports.listen()
            yield ports
        await asyncio.sleep(0)
        for task in asyncio.all_tasks() - others:
            task.cancel()


def bound(kind: int = socket.SOCK_STREAM, host: str = HERE, port: int = 0) -> socket.socket:
    with sockets.closed_on_error(sockets.family_of(host), kind) as one:
        one.bind((host, port))
        return one


def listening(host: str = HERE, port: int = 0) -> socket.socket:
    one = bound(host=host, port=port)
    one.listen()
    return one


async def dial(
    port: int, kind: int = socket.SOCK_STREAM, host: str = HERE, source: str = ""
) -> socket.socket:
    with sockets.closed_on_error(sockets.family_of(host), kind) as client:
        client.bind((source, 0))
        await asyncio.get_running_loop().sock_connect(client, (host, port))
        return client


async def accept(target: socket.socket) -> socket.socket:
    async with asyncio.timeout(PATIENCE_S):
        return (await asyncio.get_running_loop().sock_accept(target))[0]


async def read(end: socket.socket) -> bytes:
    async with asyncio.timeout(PATIENCE_S):
        return await asyncio.get_running_loop().sock_recv(end, 65_536)


async def carries(client: socket.socket, server: socket.socket) -> bool:
    client.send(b"?")
    server.send(b"!")
    return (b"!", b"?") == (await read(client), await read(server))


async def leads(port: int, target: socket.socket, host: str = HERE) -> bool:
    """Return whether a new connection to the port arrives at this target."""
    with await dial(port, host=host) as client, await accept(target) as server:
        return await carries(client, server)


@contextlib.contextmanager
def replying(
    reply: Callable[[bytes], list[bytes]], host: str = HERE, port: int = 0
) -> Iterator[socket.socket]:
    """Run a UDP server."""

    def take(receiver: sockets.UdpReceiver, data: bytes, sender: sockets.Sender) -> None:
        for answer in reply(data):
            receiver.reply(answer, sender)

    server = bound(socket.SOCK_DGRAM, host, port)
    with contextlib.closing(sockets.UdpReceiver(server, take)):
        yield server
