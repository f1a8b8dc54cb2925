"""Refuse a copy of a node while the original has its session with another manager.

If both dial the same manager, the mesh refuses the copy: see `mesh.identity_takeover`.
"""

import asyncio
import logging
from collections.abc import Mapping, Sequence

from meshswarm.cluster.agents.last_heard import LastHeard
from meshswarm.errors import Invalid, MeshswarmError
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.mesh.requests import Reply, Request
from meshswarm.mesh.shared_state import refused_twin
from meshswarm.model.node import Node

log = logging.getLogger("meshswarm.sessions")

LIVES = "session.lives"

LIVES_S = 1.0
"""How long a manager waits for a node's answer when another manager asks whether the node is
alive."""

UNREPORTED_S = 0.5
"""How long to wait for a manager that has not reported the node's session. A frozen one must not
hold up a restarted node until it counts as down."""


class Twins:
    """Asks the other managers about older processes of a node, and answers their questions.

    `serving` has the incarnation of each node whose session is here.
    """

    def __init__(self, endpoint: Endpoint, heard: LastHeard, serving: Mapping[NodeId, int]) -> None:
        self._endpoint = endpoint
        self._heard = heard
        self._serving = serving
        endpoint.on_call(LIVES, self._lives, roles={PeerRole.MANAGER})

    async def refuse(self, node: Node, incarnation: int, others: Sequence[Peer]) -> None:
        """Raise `Conflict` if one of these managers serves an older process that is alive.

        All are asked, because a session may be newer than the last report of its manager.
        """
        managers = [one for one in others if one.id != node.id]
        async with asyncio.TaskGroup() as group:
            asked = {one: group.create_task(self._ask(one, node, incarnation)) for one in managers}
        for manager, answer in asked.items():
            if answer.result():
                self._endpoint.refuse(node.id, node.incarnation)
                raise refused_twin(node.name, manager.name)

    async def _ask(self, manager: Peer, node: Node, incarnation: int) -> bool:
        is_reported = self._heard.server_of(node.id) == manager.id
        timeout_s = 2 * LIVES_S if is_reported else UNREPORTED_S
        try:
            link, asked = self._endpoint.link(manager), [node.id, incarnation]
            reply = await link.call(Lane.CONTROL, LIVES, asked, timeout_s=timeout_s)
        except MeshswarmError as error:  # a lost manager must not keep nodes from restarting
            log.info("cannot ask %s whether %s lives: %s", manager.name, node.name, error.message)
            return False
        return reply.body is True

    async def _lives(self, request: Request) -> Reply:
        """Return whether an older process of the node has its session here and answers. The new
        process does not count, although it may connect before or during the wait."""
        match request.body:
            case [str() as node_id, int() as incarnation]:

                def serves_older() -> bool:
                    return self._serving.get(NodeId(node_id), incarnation) < incarnation

                answers = serves_older() and await self._endpoint.lives(NodeId(node_id), LIVES_S)
                return Reply(answers and serves_older())
            case str() as node_id:  # a manager of an earlier release asks
                return Reply(await self._endpoint.lives(NodeId(node_id), LIVES_S))
            case _:
                raise Invalid("the request must name a node")
