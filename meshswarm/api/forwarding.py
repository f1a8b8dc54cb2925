"""Forward a port on this machine's loopback over the mesh, to the HTTP server of any manager.

The port gives no rights: other users of the machine can connect to it, but cannot log in.
"""

import asyncio
import os
import socket
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, suppress

from meshswarm.api import sockets
from meshswarm.calls.attempts import PATIENCE, TRY_S, Attempts
from meshswarm.client import Client
from meshswarm.cluster.clients.http_access import BUSY_PAUSE_S, INPUT, OPEN, PIECE_BYTES
from meshswarm.errors import Conflict, Denied, MeshswarmError, NotFound, Unavailable
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import Chunk
lazy from meshswarm.api.login import not_forwarded


def listening(port: int = 0) -> socket.socket:
    """Return a socket on this port of 127.0.0.1, or on any free one. Raises `Conflict`."""
    try:
        listener = sockets.tcp_socket(f"127.0.0.1:{port}")
    except OSError as error:
        reason = os.strerror(error.errno or 0)
        raise Conflict(
            f"cannot listen on port {port}: {reason}", hint="leave --port out"
        ) from error
    listener.setblocking(False)
    return listener


def link_at(port: int, secret: str) -> str:
    """Return the address at which a browser logs in through this port."""
    return f"http://127.0.0.1:{port}/login/{secret}"


class Forwarder:
    """Gives each connection a tunnel. `tell` gets a sentence when the manager changes or fails."""

    def __init__(self, client: Client, tell: Callable[[str], None]) -> None:
        self._links = list(client.links)
        self._tell = tell
        self._reported: str | None = None

    async def serve(self, listener: socket.socket) -> None:
        """Forward connections until cancelled."""
        async with asyncio.TaskGroup() as connections:
            while True:
                caller, _ = await sockets.accepted(listener)
                connections.create_task(self._forward(caller), name="forward HTTP")

    async def _forward(self, caller: socket.socket) -> None:
        """Pass bytes on until one end closes. A browser then opens a new connection by itself."""
        name = os.urandom(16).hex()
        async with AsyncExitStack() as stack:
            stack.enter_context(caller)
            try:
                link, chunks = await self._opened(name, stack)
            except MeshswarmError as error:
                await self._refuse(caller, error)
                return
            self._note(f"the dashboard comes from {link.peer.name}")
            with suppress(OSError):  # the browser is gone already
                caller.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            async with asyncio.TaskGroup() as both:
                down = both.create_task(_pass_down(chunks, caller), name="from the manager")
                up = both.create_task(
                    self._pass_up(caller, link, name, down), name="to the manager"
                )
                down.add_done_callback(lambda _: up.cancel())

    async def _refuse(self, caller: socket.socket, error: MeshswarmError) -> None:
        reason = "; ".join((error.message, *error.details))
        self._note(reason)
        status = 403 if isinstance(error, Denied) else 503
        await sockets.refuse(caller, status, reason, not_forwarded(error))

    async def _opened(self, name: str, stack: AsyncExitStack) -> tuple[Link, AsyncIterator[Chunk]]:
        """Open a tunnel, to the manager of the last one if it still answers."""
        # A lost manager would use up most of the time for which a page waits for its stream.
        tries = Attempts(sorted(self._links, key=lambda link: not link.is_up), PATIENCE)
        while (link := await tries.next()) is not None:
            try:
                async with AsyncExitStack() as attempt, asyncio.timeout(TRY_S):
                    chunks = await attempt.enter_async_context(link.stream(Lane.BULK, OPEN, name))
                    await anext(chunks)
                    stack.push_async_exit(attempt.pop_all())
            except Unavailable as error:
                tries.note(link, error)
            except TimeoutError, StopAsyncIteration:
                tries.note(link, Unavailable("it opens no tunnel"))
            except NotFound:
                tries.note(link, Unavailable("it runs a release without a dashboard"))
            else:
                self._links.sort(key=lambda other: other is not link)
                return link, chunks
        raise tries.error(repeatable=True)

    async def _pass_up(
        self, caller: socket.socket, link: Link, name: str, down: asyncio.Task[None]
    ) -> None:
        loop = asyncio.get_running_loop()
        try:
            while data := await loop.sock_recv(caller, PIECE_BYTES):
                while data:
                    reply = await link.call(Lane.BULK, INPUT, name, (data,), timeout_s=TRY_S)
                    if data := data[int(str(reply.body)) :]:
                        await asyncio.sleep(BUSY_PAUSE_S)
        except NotFound:
            return  # the server reads no more, and its last answer is still on the way
        except MeshswarmError:
            self._links.sort(key=lambda other: other is link)
        except OSError:
            pass  # the browser is gone
        down.cancel()

    def _note(self, text: str) -> None:
        if self._reported != text:
            self._tell(text)
        self._reported = text


async def _pass_down(chunks: AsyncIterator[Chunk], caller: socket.socket) -> None:
    loop = asyncio.get_running_loop()
    with suppress(OSError, MeshswarmError):  # either end is gone, so the connection ends
        async for chunk in chunks:
            await loop.sock_sendall(caller, b"".join(chunk.payloads))
