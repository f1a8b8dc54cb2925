"""Join a client's connection with the engine's after HTTP has ended: exec, attach and BuildKit."""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import cast

import h11
from uvicorn.protocols.http.h11_impl import H11Protocol

from meshswarm.api.docker.engine import PIECE_BYTES, Exchange


async def join(
    transport: asyncio.Transport, engine: Exchange, head: h11.Response | h11.InformationalResponse
) -> None:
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
                writer.write(_head_bytes(head) + engine.http.trailing_data[0])
                inward = group.create_task(_pass_input(reader, engine.writer), name="raw input")
                await _copy(engine.reader, writer)
                inward.cancel()
    finally:
        http.connection_lost(None)  # closes the transport, and ends the request for the server


class _HalfClosing(asyncio.StreamReaderProtocol):
    """Takes over a connection that the HTTP server closes in the end."""

    def connection_lost(self, exc: Exception | None) -> None:
        """Take a broken connection as the end of the input."""
        super().connection_lost(None)


async def _pass_input(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    await _copy(reader, writer)
    if writer.can_write_eof():
        with suppress(OSError):  # the engine has closed its side
            writer.write_eof()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Copy until one side has gone. A raw stream has no way to report an error."""
    with suppress(OSError):
        while piece := await reader.read(PIECE_BYTES):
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


def _head_bytes(head: h11.Response | h11.InformationalResponse) -> bytes:
    lines = [b"HTTP/1.1 %d %s" % (head.status_code, head.reason)]
    lines += (name + b": " + value for name, value in head.headers.raw_items())
    return b"\r\n".join((*lines, b"", b""))
