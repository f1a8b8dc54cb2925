"""Keep leadership away from a witness, and let the witness observe the servers' links.

A witness votes and keeps the whole log, but runs no tasks. It must be able to win an election: when
a server is lost, the witness may be the only one left with the newest entries. It then brings the
other server up to date, and transfers leadership to it (thesis section 3.10).
"""

import asyncio
import logging
import math
from collections.abc import Callable, Mapping

from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.consensus.proposals import Proposals
from meshswarm.cluster.members.membership import MANAGERS, Membership
from meshswarm.errors import MeshswarmError
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Lane, Peer
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeState
from meshswarm.model.node_condition import Symptoms
from meshswarm.network.outlook import LinkHealth
from meshswarm.raft.status import RaftStatus
from meshswarm.store.view import Table, View

log = logging.getLogger("meshswarm.cluster")

# A witness votes and keeps the whole log, but runs no tasks. It must be able to win an election:
# when a server is lost, the witness may be the only one left with the newest entries. It then
# brings the other server up to date, and transfers leadership to it (thesis section 3.10).


LOOK_S = 0.05
"""How often a witness that leads looks for a server that could take over."""

RETRY_S = 3.0
"""The pause after a failed transfer. During a transfer, the cluster takes no commands."""

ROUND_S, ANSWER_S = 1.0, 1.0
"""The pause between two rounds of calls to the servers, and the time limit of one call."""

RESENT_S = 0.15
"""An answer that is this much slower than usual has most likely lost a packet. TCP waits at least
200 ms before it repeats a single one."""


def successors(view: View, status: RaftStatus, has_space: Callable[[NodeId], bool]) -> list[NodeId]:
    """Return the servers that could take leadership from a witness now, the best one first.

    A server that leaves the managers, or lacks disk space, would only hand leadership back.
    """
    ranks = {}
    for peer in status.peers:
        node, member = view.nodes.get(peer.id), view.members.get(peer.id)
        stays = member is None or (member.role is MemberRole.MANAGER and not member.leaves)
        # A new leader takes every peer for active. Only `match` shows that one has answered.
        answers = peer.match > 0 and peer.recent_active and not peer.recovering
        if node is None or node.is_witness or peer.id not in status.conf.voters:
            continue
        if stays and answers and has_space(peer.id):
            is_unwell = node.conditions or node.is_shutting_down or node.state is NodeState.UNSTABLE
            ranks[peer.id] = (bool(is_unwell or node.restart_ms), -peer.match)
    return sorted(ranks, key=ranks.__getitem__)


async def hand_over_at_once(
    driver: Driver, proposals: Proposals, has_space: Callable[[NodeId], bool]
) -> None:
    """Transfer leadership to a server whenever this witness has it, until cancelled."""
    has_changed = asyncio.Event()
    driver.on_role_change(has_changed.set)
    while True:
        has_changed.clear()
        failures = 0
        while driver.core.leads:
            if not (able := successors(driver.feed.view, driver.core.status(), has_space)):
                await asyncio.sleep(LOOK_S)
                continue
            try:
                leader, term = await proposals.hand_over_here(able[failures % len(able)])
            except MeshswarmError as error:
                log.warning("leadership stays on this witness: %s", error.message)
                failures += 1
                await asyncio.sleep(RETRY_S)
            else:
                log.info("this witness handed leadership over leader=%s term=%d", leader, term)
        await has_changed.wait()


async def spare_witnesses(driver: Driver) -> None:
    """Let this manager hand over to a witness only if no server answers, until cancelled."""
    with driver.feed.watching(frozenset({Table.NODES})) as watch:
        while True:
            driver.core.set_last_choices(_witnesses(watch.take()[0]))
            await watch.wait()


def _witnesses(view: View) -> frozenset[NodeId]:
    return frozenset(node.id for node in view.nodes.values() if node.is_witness)


class LinkWatch:
    """Finds the managers whose links lose packets, by the delays of their answers over the mesh.

    Two servers alone cannot tell whose link is bad: see `control.nodes.conditions`.
    """

    def __init__(self, own: NodeId, membership: Membership, endpoint: Endpoint) -> None:
        self._own, self._membership, self._endpoint = own, membership, endpoint
        self._links: Mapping[NodeId, LinkHealth] = {}
        self._usual_s: dict[NodeId, float] = {}

    def symptoms(self) -> Symptoms:
        """Return the lossy links. A silent server is left to the heartbeats."""
        return Symptoms(
            lossy=tuple(sorted(x for x, health in self._links.items() if health.is_lossy))
        )

    async def run(self) -> None:
        """Call the other managers in rounds, until cancelled."""
        while True:
            await asyncio.sleep(ROUND_S)
            others = [manager for manager in self._membership.managers if manager.id != self._own]
            async with asyncio.TaskGroup() as group:
                rounds = {x.id: group.create_task(self._round(x), name="link") for x in others}
            self._links = {node_id: ping.result() for node_id, ping in rounds.items()}

    async def _round(self, peer: Peer) -> LinkHealth:
        health, usual_s = self._links.get(peer.id, LinkHealth()), self._usual_s.get(peer.id)
        # Calls at the same time would share their packets.
        delays_s = [await self._delay_s(peer) for _ in range(health.pings)]
        # The usual delay falls at once, and rises slowly after a change of the route.
        usual_s = min(*delays_s, math.inf if usual_s is None else usual_s + RESENT_S / 20)
        self._usual_s[peer.id] = usual_s
        return health.after(sum(delay_s < usual_s + RESENT_S for delay_s in delays_s))

    async def _delay_s(self, peer: Peer) -> float:
        now = asyncio.get_running_loop().time
        began = now()
        try:
            await self._endpoint.link(peer).call(Lane.CONTROL, MANAGERS, None, timeout_s=ANSWER_S)
        except MeshswarmError:
            return math.inf
        return now() - began
