"""Ask a manager for the requests of services."""

from meshswarm.client import Client
from meshswarm.formats import codec
from meshswarm.ids import ServiceId
from meshswarm.mesh.peers import Lane
from meshswarm.model.entry import ENTRY
from meshswarm.model.vitals import NOW, Requests
from meshswarm.store.view import View


async def requests_now(client: Client, view: View) -> dict[ServiceId, Requests]:
    """Return the requests of each service for which they are known."""
    if ENTRY not in view.service_ids:
        return {}
    reply = await client.call(Lane.DATA, NOW, None)
    return codec.decode(b"".join(reply.payloads), dict[ServiceId, Requests], lenient=True)


def requests_row(requests: Requests | None) -> dict[str, object]:
    """Return the requests for programs."""
    return {
        "requests_per_s": requests and round(requests.per_s, 2),
        "error_percent": requests and round(100 * requests.error_share, 1),
        "latency_p95_ms": round(requests.p95_ms) if requests and requests.p95_ms else None,
    }
