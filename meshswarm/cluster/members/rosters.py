"""Tell the nodes which managers there are, and which role they have themselves."""

from collections.abc import AsyncIterator

from meshswarm.cluster.members.membership import Membership
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import EVERYONE, NODES
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import KnownManager, Roster

ROSTER = "session.roster"
"""The stream of a node's rosters: the present one, and then each new one."""

MANAGERS = "managers"
"""The call with which clients ask for the managers."""


def roster_of(membership: Membership, node_id: NodeId) -> Roster:
    """Return the roster of this node."""
    managers = [
        KnownManager(name=peer.name, public_key=peer.public_key, address=peer.address)
        for peer in membership.managers
        if peer.address is not None
    ]
    is_manager = membership.manager(node_id) is not None
    return Roster(
        role=NodeRole.MANAGER if is_manager else NodeRole.WORKER,
        managers=tuple(sorted(managers, key=lambda manager: manager.name)),
        founders=membership.founders,
        as_of=membership.as_of,
        is_locked=membership.is_locked,
    )


class Rosters:
    """Serves the stream of rosters on a manager."""

    def __init__(self, membership: Membership, endpoint: Endpoint) -> None:
        self._membership = membership
        endpoint.on_stream(ROSTER, self._serve, roles=NODES)
        endpoint.on_call(MANAGERS, self._tell_managers, roles=EVERYONE)

    async def _tell_managers(self, request: Request) -> Reply:
        """Return the managers as this one knows them. Works without a quorum."""
        return Reply(None, (codec.encode(roster_of(self._membership, request.peer.id)),))

    async def _serve(self, request: Request) -> AsyncIterator[Chunk]:
        sent: Roster | None = None
        with self._membership.watching() as news:
            while True:
                news.clear()
                roster = roster_of(self._membership, request.peer.id)
                if roster != sent:
                    sent = roster
                    yield Chunk(None, (codec.encode(roster),))
                await news.wait()
