"""Send one HTTP request on a connection of its own, without redirects or proxies."""

import asyncio
import os
import ssl
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager

import h11

from meshswarm import __version__
from meshswarm.model.alert_target import Webhook

FAILURES = (OSError, h11.ProtocolError)
"""The errors of a request that `failure_of` puts into words."""


class TooLarge(h11.ProtocolError):
    """The answer has more bytes than the caller allows."""


async def request(
    server: Webhook,
    headers: Mapping[str, str],
    body: bytes | None = None,
    *,
    most_bytes: int,
    status_only: bool = False,
) -> tuple[int, bytes]:
    """Post `body`, or send GET without one, and return the status and the body of the answer.

    `most_bytes` limits the answer including its head. With `status_only`, the answer's body is not
    awaited. The caller sets the time limit. Raises one of `FAILURES`.
    """
    fields = {"Host": server.authority, "User-Agent": f"meshswarm/{__version__}", **headers}
    fields["Connection"] = "close"
    if body is not None:
        fields["Content-Length"] = str(len(body))
    if server.authorization:
        fields["Authorization"] = server.authorization
    http, method = h11.Connection(h11.CLIENT), "GET" if body is None else "POST"
    head = h11.Request(method=method, target=server.path, headers=list(fields.items()))
    message = http.send(head) + http.send(h11.Data(body or b"")) + http.send(h11.EndOfMessage())
    async with connected(server) as (reader, writer):
        writer.write(message)
        return await _answer(http, reader, most_bytes, status_only)


async def _answer(
    http: h11.Connection, reader: asyncio.StreamReader, left: int, status_only: bool
) -> tuple[int, bytes]:
    status, body = 0, b""
    while not isinstance(event := http.next_event(), h11.EndOfMessage):
        if event is h11.NEED_DATA:
            # At the limit, one more read shows whether the answer ends with the connection.
            data = await reader.read(max(left, 1))
            left -= len(data)
            if left < 0:
                raise TooLarge("the answer is too large")
            http.receive_data(data)
        elif isinstance(event, h11.Response):
            status = event.status_code
            if status_only:
                break
        elif isinstance(event, h11.Data):
            body += event.data
        elif not isinstance(event, h11.InformationalResponse):
            raise h11.RemoteProtocolError("the connection ended without an answer")
    return status, body


@asynccontextmanager
async def connected(
    server: Webhook,
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Yield a connection to the server, with verified TLS for HTTPS. Raises `OSError`."""
    context = await asyncio.to_thread(ssl.create_default_context) if server.is_secure else None
    reader, writer = await asyncio.open_connection(server.host, server.port, ssl=context)
    try:
        yield reader, writer
    finally:
        writer.transport.abort()


def failure_of(error: OSError | h11.ProtocolError, server: str) -> str:
    """Return why a request failed. `server` is the name of the server in that sentence."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return f"{server}'s certificate is not trusted: {error.verify_message}"
    if isinstance(error, ssl.SSLError):
        return f"TLS with {server} failed: {error.reason}"
    if isinstance(error, OSError):
        number = error.errno or 0  # negative if the name was not found
        words = os.strerror(number) if number > 0 else error.strerror
        return f"the leader cannot reach {server}: {words or 'no connection'}"
    return f"{server} did not answer with HTTP"
