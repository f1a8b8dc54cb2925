"""Send one instant query to a Prometheus server, without redirects or proxies.

The format is that of "HTTP API" in the documentation of Prometheus.
"""

import json
from urllib.parse import urlencode

from meshswarm.cluster.outbound.http_client import FAILURES, TooLarge, failure_of, request
from meshswarm.errors import Invalid, Unavailable
from meshswarm.model.alert import webhook_of
from meshswarm.model.autoscale import (
    MAX_ANSWER_BYTES,
    NUMBER_S,
)

PATH = "/api/v1/query"


async def query(url: str, text: str) -> str:
    """Return the query's one value as text. Raises `Unavailable` with the reason."""
    parameters = urlencode({"query": text, "timeout": f"{NUMBER_S:g}s"})
    try:
        server = webhook_of(f"{url.rstrip('/').removesuffix(PATH)}{PATH}?{parameters}")
        headers = {"Accept": "application/json"}
        status, body = await request(server, headers, most_bytes=MAX_ANSWER_BYTES)
    except Invalid:
        raise Unavailable("the URL of Prometheus is not valid") from None
    except TooLarge:
        limit = f"{MAX_ANSWER_BYTES >> 10} KiB"
        raise Unavailable(f"the answer is larger than {limit}; ask for one number") from None
    except FAILURES as error:
        raise Unavailable(failure_of(error, "Prometheus")) from error
    return _value_of(status, body)


def _value_of(status: int, body: bytes) -> str:
    """Return the one value of an answer. No reason quotes an answer that is not Prometheus's."""
    if 300 <= status < 400:
        raise Unavailable(f"Prometheus answered {status}, and redirects are not followed")
    try:
        answer = json.loads(body)
    except ValueError, RecursionError:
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
