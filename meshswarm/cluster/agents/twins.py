"""Refuse a copy of a node while the original is connected to another manager.

If both dial the same manager, the mesh refuses the copy: see `mesh.identity_takeover`.
"""

import asyncio
import logging
from collections.abc import Callable, Sequence

from meshswarm.cluster.agents.last_heard import LastHeard
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.mesh.requests import Reply, Request
from meshswarm.mesh.shared_state import refused_twin
from meshswarm.model.node import Node, NodeRole
from meshswarm.store.view import View

log = logging.getLogger("meshswarm.sessions")

LIVES = "session.lives"

LIVES_S = 1.0
"""How long a manager waits for a node's answer when another manager asks whether the node is
alive."""

UNREPORTED_S = 0.5
"""How long to wait for a manager that has not reported the node's session. A frozen one must not
hold up a restarted node until it counts as down."""

REDIAL_S = 1.2
"""How long running workers take to connect to a manager that has started again."""


class Twins:
    """Asks the other managers about older processes of a node, and answers their questions."""

    def __init__(
        self, endpoint: Endpoint, heard: LastHeard, view: Callable[[], View], policy: LivenessPolicy
    ) -> None:
        self._endpoint = endpoint
        self._heard = heard
        self._view = view
        self._now = asyncio.get_running_loop().time
        self._redialed_at = self._now() + min(REDIAL_S, 0.6 * policy.suspect_ms / 1_000)
        endpoint.fence_by(self.registered)
        endpoint.on_call(LIVES, self._lives, roles={PeerRole.MANAGER})

    def registered(self, node_id: NodeId) -> int:
        """Return the node's incarnation in this manager's state. Older processes are replaced."""
        node = self._view().nodes.get(node_id)
        return node.incarnation if node else 0

    async def refuse(self, node: Node, incarnation: int, others: Sequence[Peer]) -> None:
        """Raise `Conflict` if one of these managers hears an older process of the node.

        All are asked, because that process may have a new session, or none at the moment.
        """
        if node.role is NodeRole.WORKER and self._now() < self._redialed_at:
            await asyncio.sleep(self._redialed_at - self._now())
        managers = [peer for peer in others if peer.id != node.id]
        async with asyncio.TaskGroup() as group:
            asked = {
                peer: group.create_task(self._ask(peer, node, incarnation)) for peer in managers
            }
        for manager, answer in asked.items():
            if answer.result():
                self._endpoint.refuse(node.id, node.incarnation)
                raise refused_twin(node.name, manager.name)

    async def _ask(self, manager: Peer, node: Node, incarnation: int) -> bool:
        is_reported = self._heard.server_of(node.id) == manager.id
        timeout_s = 2 * LIVES_S if is_reported else UNREPORTED_S
        try:
            link, asked = self._endpoint.link(manager), [node.id, incarnation]
            if not is_reported and not link.is_up:
                return False
            reply = await link.call(Lane.CONTROL, LIVES, asked, timeout_s=timeout_s)
        except MeshswarmError as error:  # a lost manager must not keep nodes from restarting
            log.info("cannot ask %s whether %s lives: %s", manager.name, node.name, error.message)
            return False
        return reply.body is True

    async def _lives(self, request: Request) -> Reply:
        """Return whether an older process of the node is connected here and answers. The new
        process does not count, although it may connect before or during the wait."""
        match request.body:
            case [str() as node_id, int() as incarnation]:
                return Reply(await self._endpoint.lives(NodeId(node_id), LIVES_S, incarnation))
            case _:
                raise Invalid("the request must name a node")
