"""Post a message to a webhook: one request, without redirects or proxies."""

import asyncio
import os
import ssl

import h11

from meshswarm import __version__
from meshswarm.model.alert_target import Webhook

MAX_HEAD_BYTES = 64 << 10
"""How much of an answer is read at most to find its status."""


async def post(webhook: Webhook, body: bytes) -> str:
    """Return why the webhook did not accept the message; empty if it did.

    The reason has no part of the URL's path and none of the answer's text, which may repeat it.
    """
    context = await asyncio.to_thread(ssl.create_default_context) if webhook.is_secure else None
    try:
        reader, writer = await asyncio.open_connection(webhook.host, webhook.port, ssl=context)
        try:
            status = await _exchange(webhook, body, reader, writer)
        finally:
            writer.transport.abort()
    except ssl.SSLCertVerificationError as error:
        return f"the webhook's certificate is not trusted: {error.verify_message}"
    except ssl.SSLError as error:
        return f"TLS with the webhook failed: {error.reason}"
    except OSError as error:
        number = error.errno or 0  # negative if the name was not found
        words = os.strerror(number) if number > 0 else error.strerror
        return f"the leader cannot reach the webhook: {words or 'no connection'}"
    except h11.ProtocolError:
        return "the webhook did not answer with HTTP"
    if 300 <= status < 400:
        return f"the webhook answered {status}, and redirects are not followed"
    return "" if 200 <= status < 300 else f"the webhook answered {status}"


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
