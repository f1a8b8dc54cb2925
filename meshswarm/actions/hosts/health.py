"""Judge whether a node works, and whether the cluster can do without it for a restart."""

import asyncio
import time

from attrs import frozen

from meshswarm.actions.hosts.facts import HostNode
from meshswarm.answers import LOCKED, Answer, ManagerStatus, leader_of
from meshswarm.client import Client
from meshswarm.errors import Unavailable, WaitTimedOut
from meshswarm.ids import NodeId
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.node import Node, NodeState
from meshswarm.reports.managers import LAG_MAX
from meshswarm.store.view import Table, View

LOOK_S = 0.3


@frozen
class ClusterHealth:
    """The nodes and members of a cluster, with the answers of its managers."""

    view: View
    answers: list[Answer]

    @property
    def leader(self) -> ManagerStatus | None:
        """Return the status of the leader, if there is one."""
        return leader_of(self.answers)

    @property
    def members(self) -> dict[bytes, Member]:
        """Return the nodes that belong to the cluster, by their public keys."""
        return {
            member.public_key: member
            for member in self.view.members.values()
            if member.role is not MemberRole.CLIENT and not member.is_removed
        }

    def version_of(self, node_id: NodeId) -> str:
        """Return the version of meshswarm that the node has last reported, which may be empty."""
        node = self.view.nodes.get(node_id)
        return node.description.meshswarm_version if node else ""

    def trouble_of(self, node_id: NodeId, before: Node | None = None) -> str | None:
        """Return why the node does not work yet, or None if it does.

        With `before`, it must have restarted since, and must offer all that it offered then.
        """
        statuses = [answer.status for answer in self.answers if answer.status is not None]
        if any(status.id == node_id and status.raft_state == LOCKED for status in statuses):
            return "it waits for `meshswarm cluster unlock`"
        node, member = self.view.nodes.get(node_id), self.view.members.get(node_id)
        if node is None or (before is not None and node.incarnation <= before.incarnation):
            return "it has not reported to the managers"
        if node.state is not NodeState.READY or node.restart_ms:
            return f"it is {'restarting' if node.restart_ms else node.state.value}"
        if before and not set(before.description.runtimes) <= set(node.description.runtimes):
            return "one of its runtimes does not answer"
        if before and before.is_wired and not node.is_wired:
            return "it is not back in the overlay"
        if member and member.role is MemberRole.MANAGER and node_id not in self._sound_voters():
            return "it does not vote, or lacks part of the log"
        return None

    def against_restart(self, node_id: NodeId) -> str | None:
        """Return why a restart of this node would cost the majority, or None if it would not.

        One or two managers have no majority during any restart, so it is allowed if all work.
        """
        if self.leader is None:
            return "no manager leads"
        voters, sound = self.leader.voters, self._sound_voters()
        needed = min(len(voters) // 2 + 1, len(voters) - 1)
        if node_id not in voters or len(sound - {node_id}) >= needed:
            return None
        failing = sorted(name for other, name in voters.items() if other not in sound | {node_id})
        return f"its restart would cost the majority: first repair {', '.join(failing)}"

    def _sound_voters(self) -> set[NodeId]:
        """Return the voters that follow the leader and have its log."""
        if (leader := self.leader) is None:
            return set()
        # The leader clears `active` at each check of its quorum, so a manager's own word is better.
        follows = {peer.name: peer.active for peer in leader.peers}
        for answer in self.answers:
            own = answer.status
            follows[answer.name] = bool(own and own.leader_id == leader.id and not own.recovering)
        sound = {peer.name for peer in leader.peers if follows[peer.name] and peer.lag <= LAG_MAX}
        sound.add(leader.name)
        return {node_id for node_id, name in leader.voters.items() if name in sound}


async def health_of(client: Client) -> ClusterHealth:
    """Return the cluster's health."""
    return ClusterHealth(await client.read(Table.NODES, Table.MEMBERS), await client.statuses())


async def until_working(
    client: Client, node: HostNode, before: Node | None, *, timeout_s: float, steady_s: float = 0.0
) -> None:
    """Wait until the node has worked for `steady_s`, as `ClusterHealth.trouble_of` judges it.

    :raises WaitTimedOut: with the last trouble.
    """
    deadline, since = time.monotonic() + timeout_s, None
    while True:
        try:
            health = await health_of(client)
            # The first leader of a new cluster takes a moment to record its members.
            member = health.members.get(node.public_key)
            trouble = health.trouble_of(member.id, before) if member else "it is not a member"
        except Unavailable as error:
            trouble = error.message
        since = None if trouble else since or time.monotonic()
        if since is not None and time.monotonic() - since >= steady_s:
            return
        if trouble and time.monotonic() >= deadline:
            raise WaitTimedOut(
                f"{node.name} does not work after {timeout_s:g} s: {trouble}",
                details=["`journalctl --unit meshswarm` on its host may say why"],
            )
        await asyncio.sleep(LOOK_S)
