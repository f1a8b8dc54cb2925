"""Post a message to a webhook: one request, without redirects or proxies."""

import asyncio
import os
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import h11

from meshswarm import __version__
from meshswarm.model.alert_target import Webhook

MAX_HEAD_BYTES = 64 << 10
"""How much of an answer is read at most to find its status."""


async def post(webhook: Webhook, body: bytes) -> str:
    """Return why the webhook did not accept the message; empty if it did.

    The reason has no part of the URL's path and none of the answer's text, which may repeat it.
    """
    try:
        async with connected(webhook) as (reader, writer):
            status = await _exchange(webhook, body, reader, writer)
    except (OSError, h11.ProtocolError) as error:
        return failure_of(error, "the webhook")
    if 300 <= status < 400:
        return f"the webhook answered {status}, and redirects are not followed"
    return "" if 200 <= status < 300 else f"the webhook answered {status}"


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


async def _exchange(
    webhook: Webhook, body: bytes, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> int:
    """Send the request, and return the status of the answer."""
    headers = {
        "Host": webhook.authority,
        "User-Agent": f"meshswarm/{__version__}",
        "Content-Type": "application/json",
        "Content-Length": str(len(body)),
        "Connection": "close",
    }
    if webhook.authorization:
        headers["Authorization"] = webhook.authorization
    http = h11.Connection(h11.CLIENT)
    request = h11.Request(method="POST", target=webhook.path, headers=list(headers.items()))
    writer.write(http.send(request) + http.send(h11.Data(body)) + http.send(h11.EndOfMessage()))
    left = MAX_HEAD_BYTES
    while not isinstance(event := http.next_event(), h11.Response):
        if event is h11.NEED_DATA:
            data = await reader.read(left)  # empty at the limit too, which h11 takes for the end
            left -= len(data)
            http.receive_data(data)
        elif not isinstance(event, h11.InformationalResponse):
            raise h11.RemoteProtocolError("the connection ended without an answer")
    return event.status_code
