"""Pass every call that is not for the swarm on to the local engine, as a stream in both ways."""

import asyncio
import re
from collections.abc import AsyncIterator, Coroutine, Iterable, Iterator
from contextlib import contextmanager, suppress
from typing import Any, cast

from starlette.requests import ClientDisconnect, Request
from starlette.responses import Response
from starlette.routing import Route
from starlette.types import Receive, Scope, Send
from uvicorn.protocols.http.h11_impl import H11Protocol

from meshswarm.api.access import caller_of
from meshswarm.api.docker.engine import USING_THE_ENGINE, Engine, NoEngine, engine_of
from meshswarm.api.exchange import refusal
from meshswarm.errors import NotFound
lazy from meshswarm.cluster.outbound.http_client import PIECE_BYTES, Answer

SWARM_ROOTS = "swarm|nodes|services|tasks|secrets|configs"
"""The engine never gets these paths: it may be part of a swarm of its own."""

ENGINE_ROOTS = (
    "containers|images|exec|build|commit|volumes|networks|plugins|system|auth|session|grpc|debug"
)
"""Without a version, the engine gets only these paths. The others may be the manager's."""

_OF_THE_CONNECTION = frozenset({b"connection", b"keep-alive", b"transfer-encoding"})
_FOR_THE_MANAGER = frozenset({b"host", b"authorization", b"cookie", b"expect"})


async def passed_on(request: Request, body: bytes | None = None) -> Response:
    """Return the engine's answer to the request. Pass `body` if it has been read already."""
    caller_of(request, USING_THE_ENGINE)
    engine = engine_of(request)
    return _Relay(engine, await target_of(request, engine), body)


async def target_of(request: Request, engine: Engine) -> bytes:
    """Return the request's path and query, in the nearest version that the engine speaks."""
    path: bytes = request.scope["raw_path"]
    if named := re.match(rb"/v([0-9.]{1,20})(?=/)", path):
        path = f"/v{await engine.nearest(named[1].decode())}".encode() + path[named.end() :]
    query: bytes = request.scope["query_string"]
    return path + b"?" + query if query else path


class _Relay(Response):
    """Streams the request to the engine, and then its answer to the client."""

    def __init__(self, engine: Engine, target: bytes, body: bytes | None) -> None:
        super().__init__()
        self._engine = engine
        self._target = target
        self._read_body = body
        self._has_asked = asyncio.Event()
        self._has_begun = False

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            with suppress(ClientDisconnect):
                await until_first_ends(self._pass(scope, receive, send), self._until_gone(receive))
        except NoEngine as error:
            if not self._has_begun:
                await refusal(error)(scope, receive, send)
                return
            scope["state"]["transport"].abort()  # the client must see that the answer is cut off
            await until_gone(receive)

    async def _pass(self, scope: Scope, receive: Receive, send: Send) -> None:
        method, body = scope["method"], self._body(Request(scope, receive))
        asked = [row for row in scope["headers"] if row[0] not in _FOR_THE_MANAGER]
        async with self._engine.exchange(method, self._target, asked, body) as answer:
            self._has_begun = True
            self._has_asked.set()  # the engine may have answered before it had the whole body
            if _is_raw(answer, method):
                await join(scope["state"]["transport"], answer)
                return
            headers = _end_to_end(answer.headers)
            await send({"type": "http.response.start", "status": answer.status, "headers": headers})
            async for piece in answer.body:
                await send({"type": "http.response.body", "body": piece, "more_body": True})
            await send({"type": "http.response.body"})

    async def _body(self, request: Request) -> AsyncIterator[bytes]:
        """Yield the request's body, but no empty piece, which would end a chunked body."""
        if self._read_body is None:
            async for piece in request.stream():
                if piece:
                    yield piece
        elif self._read_body:
            yield self._read_body
        self._has_asked.set()

    async def _until_gone(self, receive: Receive) -> None:
        await self._has_asked.wait()
        await until_gone(receive)


async def until_first_ends(*works: Coroutine[Any, Any, None]) -> None:
    """Run these side by side, and cancel the others when one ends. Raises the error of that one."""
    try:
        async with asyncio.TaskGroup() as group:
            tasks = [group.create_task(work, name="half of a stream") for work in works]
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            for task in tasks:
                task.cancel()
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None


async def until_gone(receive: Receive) -> None:
    """Return when the client has closed its connection, or has got its whole answer."""
    while (await receive())["type"] == "http.request":
        pass


def _is_raw(answer: Answer, method: str) -> bool:
    """Return whether HTTP ends here. The engine also attaches clients that ask for no upgrade."""
    has_end = answer.header(b"content-length") or answer.header(b"transfer-encoding")
    return answer.status == 101 or (answer.status == 200 and method == "POST" and not has_end)


def _end_to_end(headers: Iterable[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    return [(name, value) for name, value in headers if name.lower() not in _OF_THE_CONNECTION]


def _catch_all() -> Route:
    methods = ["GET", "HEAD", "POST", "PUT", "DELETE", "OPTIONS"]
    route = Route("/engine", passed_on, methods=methods, name="docker engine")
    route.path_regex = re.compile(
        rf"^(?:/v[0-9.]+/(?!(?:{SWARM_ROOTS})(?:/|$))|/(?:{ENGINE_ROOTS})(?:/|$))"
    )
    return route


def _unknown() -> Route:
    """Answer other calls about the swarm as Docker does, which neither redirects nor sends 405."""

    async def not_found(_request: Request) -> Response:
        raise NotFound("page not found")

    methods = ["GET", "POST", "PUT", "PATCH", "DELETE"]
    route = Route("/swarm", not_found, methods=methods, name="docker unknown")
    route.path_regex = re.compile(rf"^(?:/v[0-9.]+)?/(?:{SWARM_ROOTS})(?:/|$)")
    return route


ROUTES = (_catch_all(), _unknown())


async def join(transport: asyncio.Transport, engine: Answer) -> None:
    """Send the engine's head, then copy bytes both ways until the engine ends the stream.

    The end of the client's input is passed on, and the engine's output goes on after it.
    """
    http = cast(H11Protocol, transport.get_protocol())
    await http.flow.drain()
    if transport.is_closing():
        return
    reader = asyncio.StreamReader()
    reader.feed_data(http.conn.trailing_data[0])
    protocol = _HalfClosing(reader)
    transport.set_protocol(protocol)
    protocol.connection_made(transport)
    transport.resume_reading()
    writer = asyncio.StreamWriter(transport, protocol, reader, asyncio.get_running_loop())
    try:
        with _writable_after_eof(transport):
            async with asyncio.TaskGroup() as group:
                writer.write(_head_bytes(engine))
                inward = group.create_task(_pass_input(reader, engine.writer), name="raw input")
                await _copy(engine.body, writer)
                inward.cancel()
    finally:
        http.connection_lost(None)  # closes the transport, and ends the request for the server


class _HalfClosing(asyncio.StreamReaderProtocol):
    """Takes over a connection that the HTTP server closes in the end."""

    def connection_lost(self, exc: Exception | None) -> None:
        """Take a broken connection as the end of the input."""
        super().connection_lost(None)


async def _pass_input(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await _copy(_pieces(reader), writer)
    if writer.can_write_eof():
        with suppress(OSError):  # the engine has closed its side
            writer.write_eof()


async def _pieces(reader: asyncio.StreamReader) -> AsyncIterator[bytes]:
    while piece := await reader.read(PIECE_BYTES):
        yield piece


async def _copy(pieces: AsyncIterator[bytes], writer: asyncio.StreamWriter) -> None:
    """Copy until one side has gone. A raw stream has no way to report an error."""
    with suppress(OSError):
        async for piece in pieces:
            if writer.is_closing():
                return
            writer.write(piece)
            await writer.drain()


@contextmanager
def _writable_after_eof(transport: asyncio.Transport) -> Iterator[None]:
    """Keep a TLS connection open for output after the client has sent `close_notify`.

    Docker's clients end their input that way (RFC 8446, 6.1). asyncio would close the connection,
    and has no public switch against that.
    """
    tls = getattr(transport, "_ssl_protocol", None)
    if tls is None:
        yield
        return
    tls._start_shutdown = lambda: None
    try:
        yield
    finally:
        del tls._start_shutdown


def _head_bytes(answer: Answer) -> bytes:
    lines = [b"HTTP/1.1 %d %s" % (answer.status, answer.reason)]
    lines += (name + b": " + value for name, value in answer.headers)
    return b"\r\n".join((*lines, b"", b""))
