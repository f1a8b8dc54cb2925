"""Send one instant query to a Prometheus server, without redirects or proxies.

The format is that of "HTTP API" in the documentation of Prometheus.
"""

import asyncio
import json
from urllib.parse import urlencode

import h11

from meshswarm import __version__
from meshswarm.cluster.outbound.webhook import connected, failure_of
from meshswarm.errors import Invalid, Unavailable
from meshswarm.model.alert_target import Webhook, webhook_of
from meshswarm.model.task_load import MAX_ANSWER_BYTES, NUMBER_S

PATH = "/api/v1/query"


async def query(url: str, text: str) -> str:
    """Return the query's one value as text. Raises `Unavailable` with the reason."""
    parameters = urlencode({"query": text, "timeout": f"{NUMBER_S:g}s"})
    try:
        server = webhook_of(f"{url.rstrip('/').removesuffix(PATH)}{PATH}?{parameters}")
        async with connected(server) as (reader, writer):
            status, body = await _get(server, reader, writer)
    except Invalid:
        raise Unavailable("the URL of Prometheus is not valid") from None
    except (OSError, h11.ProtocolError) as error:
        raise Unavailable(failure_of(error, "Prometheus")) from error
    return _value_of(status, body)


async def _get(
    server: Webhook, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> tuple[int, bytes]:
    """Send the request, and return the status and the body of the answer."""
    headers = [
        ("Host", server.authority),
        ("User-Agent", f"meshswarm/{__version__}"),
        ("Accept", "application/json"),
        ("Connection", "close"),
    ]
    http = h11.Connection(h11.CLIENT)
    request = h11.Request(method="GET", target=server.path, headers=headers)
    writer.write(http.send(request) + http.send(h11.EndOfMessage()))
    status, body, left = 0, b"", MAX_ANSWER_BYTES
    while not isinstance(event := http.next_event(), h11.EndOfMessage):
        if event is h11.NEED_DATA:
            data = await reader.read(left + 1)
            left -= len(data)
            if left < 0:
                limit = f"{MAX_ANSWER_BYTES >> 10} KiB"
                raise Unavailable(f"the answer is larger than {limit}; ask for one number")
            http.receive_data(data)
        elif isinstance(event, h11.Response):
            status = event.status_code
        elif isinstance(event, h11.Data):
            body += event.data
        elif not isinstance(event, h11.InformationalResponse):
            raise h11.RemoteProtocolError("the connection ended without an answer")
    return status, body


def _value_of(status: int, body: bytes) -> str:
    """Return the one value of an answer. No reason quotes an answer that is not Prometheus's."""
    if 300 <= status < 400:
        raise Unavailable(f"Prometheus answered {status}, and redirects are not followed")
    try:
        answer = json.loads(body)
    except (ValueError, RecursionError):
        answer = None
    match answer:
        case {"status": "error", "errorType": str(), "error": str() as error}:
            said = "".join(filter(str.isprintable, error[:200]))
            raise Unavailable(f"Prometheus refused the query: {said}")
        case {"status": "success", "data": {"resultType": kind, "result": result}} if status == 200:
            return _single(kind, result)
    raise Unavailable(f"the server answered {status}, and not as Prometheus does")


def _single(kind: object, result: object) -> str:
    match kind, result:
        case ("scalar", [_, str() as value]) | ("vector", [{"value": [_, str() as value]}]):
            return value
        case "vector", []:
            raise Unavailable("the query matches no series; if that means 0, add `or vector(0)`")
        case "vector", [_, _, *more]:
            raise Unavailable(f"the query gives {len(more) + 2} series; put it into `sum(...)`")
    raise Unavailable("the query gives a range, a text or a histogram instead of one number")
