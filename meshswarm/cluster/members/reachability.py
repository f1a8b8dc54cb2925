"""Tell whether this manager reaches a node at its address, and relay other managers' statuses.

Workers need not be reachable, since they only open connections. But a manager that the others do
not reach would never vote.
"""

from meshswarm.cluster.members.membership import Membership
from meshswarm.errors import Invalid, NotFound
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Lane, PeerRole
from meshswarm.mesh.requests import Reply, Request

REACHES = "reaches"
"""The call with which clients ask. The answer is None, or the reason why there is no connection."""

REACH_S = 3.0
"""How long a connection may take."""

RELAY, RELAY_S = "status.relay", 1.0
"""The call for the status of a manager that the client does not reach, and its time limit."""


class Reachability:
    """Answers these questions on a manager."""

    def __init__(self, membership: Membership, endpoint: Endpoint) -> None:
        self._membership = membership
        self._endpoint = endpoint
        endpoint.on_call(REACHES, self._answer, roles={PeerRole.CLIENT})
        endpoint.on_call(RELAY, self._relay_status, roles={PeerRole.CLIENT})

    async def _relay_status(self, request: Request) -> Reply:
        for peer in self._membership.managers:
            if peer.id == request.body:
                link = self._endpoint.link(peer)
                return Reply((await link.call(Lane.CONTROL, "status", {}, timeout_s=RELAY_S)).body)
        raise NotFound("the request names no manager")

    async def _answer(self, request: Request) -> Reply:
        if not isinstance(request.body, str):
            raise Invalid("the request must name a node")
        for peer in self._membership.allowed:
            if peer.id == request.body and peer.role is not PeerRole.CLIENT:
                return Reply(await self._endpoint.why_unreached(peer, REACH_S))
        raise NotFound(f"there is no node {request.body:.100}")
