"""Make Raft's membership follow the members in the replicated state.

The leader adds the nodes and clients of its settings file to the state, lets new managers learn the
log and then vote, removes those that leave, and forgets dead workers. All of this is derived from
the state at every step, so a new leader continues where the last one stopped.
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping
from contextlib import suppress

from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.consensus.proposals import Proposals
from meshswarm.cluster.members.membership import Membership
from meshswarm.control.nodes.events import forgets
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.control.nodes.lost_tasks import borne_ms
from meshswarm.control.nodes.states import forgettable
from meshswarm.control.standby.standbys import awaits_copies
from meshswarm.errors import Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Lane, PeerRole
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.pacing.waiting import wait_at_most
from meshswarm.raft.types import ConfChange, ConfChangeKind, ConfState
from meshswarm.store.commands import Simple
from meshswarm.store.lookups.volumes import running_spec
from meshswarm.store.topics.cluster import SetDefaults
from meshswarm.store.topics.members import FinishRemoval, ImportMembers, NewMember, SetMemberAddress
from meshswarm.store.topics.nodes import ForgetNode
from meshswarm.store.view import Table, View

log = logging.getLogger("meshswarm.cluster")

LOOK_S = 0.1
"""The time between two steps while something is to change."""

TOGETHER_S = 0.02
"""How long to wait for further changes of members, which are then handled together."""

REST_S = 1.0
"""The time between two looks at members that are as they should be."""

IMPORT_S = 2 * REST_S
"""How long after an election reads wait for the peers of the settings file. These may never come:
the leader may have another file, and the state refuses an address that is taken."""

COPIES_MS = 3_600_000
"""How long a leaving node waits at most until other nodes have replaced its standby copies."""

AGAIN_S = 30.0
"""The time before a command that had no effect is proposed again."""


def changes(members: Mapping[NodeId, Member], conf: ConfState) -> Iterator[ConfChange]:
    """Yield the changes that bring Raft's membership closer to the members, most urgent first.

    New managers are added before others are removed, so that there are enough voters at each step.
    Only one change can be under way, and Raft may refuse it for the moment.
    """
    rows = sorted(members.values(), key=lambda member: member.id)
    wanted = [row for row in rows if _is_wanted(row)]
    for row in wanted:
        if row.id in conf.learners:
            yield ConfChange(ConfChangeKind.ADD_VOTER, row.id)
    for row in wanted:
        if row.id not in conf.members and row.id not in conf.removed:
            yield ConfChange(ConfChangeKind.ADD_LEARNER, row.id)
    for row in rows:
        if _is_wanted(row) or row.id not in conf.members:
            continue
        if row.is_removed:
            yield ConfChange(ConfChangeKind.REMOVE, row.id)
        elif row.id in conf.voters:
            yield ConfChange(ConfChangeKind.DEMOTE, row.id)
        else:
            yield ConfChange(ConfChangeKind.DISMISS, row.id)


def gone(view: View, conf: ConfState, policy: LivenessPolicy, now_ms: int = 0) -> Iterator[NodeId]:
    """Yield the leaving members that nothing needs any more. `now_ms` is the log time.

    That is so if their node is down, or if it is a worker whose tasks and copies are elsewhere.
    Managers leave Raft first, since the others may need their votes until then. They also become
    workers first, or they would not learn that they were removed.
    """
    now_ms = max(now_ms, view.clock_ms)
    for member in view.members.values():
        if not member.leaves or member.id in conf.members:
            continue
        node = view.nodes.get(member.id)
        is_late = member.leaves_by_ms is not None and member.leaves_by_ms <= now_ms
        is_idle = is_late or not any(task.is_live for task in view.tasks_on(member.id))
        is_down = node is None or node.state is NodeState.DOWN
        is_worker = node is not None and node.role is NodeRole.WORKER
        is_spare = is_idle and (is_worker or is_late) and not _waits(view, member, now_ms)
        if (is_down or is_spare) and not _may_run_on(view, member, policy, now_ms):
            yield member.id


def _waits(view: View, member: Member, now_ms: int) -> bool:
    """Return whether a leaving node still stays for the sake of its standby copies."""
    late_ms = now_ms - (member.leaves_by_ms or 0)
    must_go = member.is_expelled and late_ms >= 0
    return late_ms < COPIES_MS and awaits_copies(view, member.id, must_go=must_go)


def _may_run_on(view: View, member: Member, policy: LivenessPolicy, now_ms: int) -> bool:
    """Return whether a task with `stop_after` may still run on a leaving node.

    Without the node's row, such a task would be replaced at once, and its slot would run twice. So
    the row stays until the task has ended, or until its agent must have stopped it.
    """
    silent_ms = now_ms - (member.leaves_by_ms or 0)
    specs = (
        running_spec(view, task)
        for task in view.tasks_on(member.id)
        if not task.status.state.is_terminal
    )
    return any(
        spec.stop_after_s is not None and silent_ms < borne_ms(spec, policy) for spec in specs
    )


def moves(view: View, moved: Mapping[NodeId, str]) -> Iterator[tuple[NodeId, str]]:
    """Yield the nodes whose address has changed, with the new address.

    It comes from `moved`, the changes in this manager's settings file, or else from the node
    itself.
    """
    for member in view.members.values():
        node = view.nodes.get(member.id)
        address = moved.get(member.id) or (node.address if node is not None else "")
        if address and address != member.address and not member.is_removed:
            yield member.id, address


def _is_wanted(member: Member) -> bool:
    return member.role is MemberRole.MANAGER and not (member.leaves or member.is_removed)


class MemberChanges:
    """Carries out the changes, while this manager leads."""

    def __init__(
        self,
        driver: Driver,
        proposals: Proposals,
        membership: Membership,
        liveness: LivenessPolicy,
        forget_ms: int = 0,
        *,
        standby_by_default: bool = False,
    ) -> None:
        self._driver = driver
        self._proposals = proposals
        self._membership = membership
        self._liveness = liveness
        self._forget_ms = forget_ms
        """After how much time dead workers are forgotten; 0 for never."""
        self._standby_by_default = standby_by_default
        self._proposed: dict[Simple, float] = {}
        """When each command was proposed last."""
        self._overruled: set[str] = set()
        self._import_due_s = 0.0
        driver.on_role_change(self._expect_import)

    def _expect_import(self) -> None:
        self._import_due_s = asyncio.get_running_loop().time() + IMPORT_S

    async def imported(self) -> None:
        """Wait until a new leader has added the peers of the settings file, or has had its time.

        Otherwise a client would be told that these nodes and clients do not exist, and a newcomer
        could take one of their names. Raises `Unavailable` while the default standby is missing,
        since a deploy would leave its data without a copy.
        """
        await self._peers_imported()
        if self._lacks_default():
            self._driver.feed.wake(Table.MEMBERS)
            raise Unavailable(
                "the leader has not stored its default standby yet",
                hint="try again; `meshswarm cluster status` shows what holds the leader up",
            )

    def _lacks_default(self) -> bool:
        return self._standby_by_default and not self._driver.feed.view.cluster_defaults

    async def _peers_imported(self) -> None:
        feed, now = self._driver.feed, asyncio.get_running_loop().time
        if now() >= self._import_due_s or not self._membership.lacks_peers(feed.view.members):
            return
        feed.wake(Table.MEMBERS)  # if this manager leads, it adds them now
        with feed.watching(frozenset({Table.MEMBERS})) as watch, suppress(TimeoutError):
            async with asyncio.timeout_at(self._import_due_s):
                while self._membership.lacks_peers(watch.take()[0].members):
                    await watch.wait()

    async def run(self) -> None:
        """Work until cancelled."""
        with self._driver.feed.watching(frozenset({Table.MEMBERS})) as watch:
            while True:
                watch.take()
                is_busy = self._driver.core.leads and await self._look()
                await wait_at_most(LOOK_S if is_busy else REST_S, watch.wait())
                await asyncio.sleep(TOGETHER_S)

    async def _look(self) -> bool:
        """Do the next thing, and return whether to look again soon."""
        try:
            return await self._step()
        except MeshswarmError as error:  # the next look tries again
            log.info("the members are not as they should be yet: %s", error.message)
            return True

    async def _step(self) -> bool:
        """Do the next thing. Returns whether there may be more to do."""
        view, conf = self._driver.feed.view, self._driver.core.status().conf
        self._warn_of_overruled(view)
        # The first reads wait for the members, so no deploy can miss a default that precedes them.
        if self._lacks_default():
            await self._propose(SetDefaults(standby=True))
        unknown = self._membership.unknown_to(view.members)
        if unknown:
            rows = tuple(
                NewMember(
                    id=peer.id,
                    name=peer.name,
                    role=MemberRole(peer.role.value),
                    public_key=peer.public_key,
                    address=peer.address or "",
                    access=peer.access,
                )
                for peer in unknown
            )
            await self._propose(ImportMembers(members=rows))
        for node_id, address in moves(view, self._membership.moved):
            await self._propose(SetMemberAddress(node_id=node_id, address=address))
        now_ms = self._proposals.log_time_ms()
        for node_id in gone(view, conf, self._liveness, now_ms):
            await self._propose(FinishRemoval(node_id=node_id, keeps_results=True))
        for node in forgettable(view, self._forget_ms, now_ms):
            await self._propose(forgets(self._driver.core.id, node, self._forget_ms))
            await self._propose(ForgetNode(node_id=node.id, keeps_results=True))
        wanted = list(changes(view.members, conf))
        for change in wanted:
            if await self._change(change):
                break
        return bool(wanted)

    def _warn_of_overruled(self, view: View) -> None:
        """Say once that a client's rights in the settings file have no effect."""
        told, self._overruled = self._overruled, self._membership.overruled_by(view.members)
        for name in sorted(self._overruled - told):
            log.warning(
                "the rights of client %s in the settings file have no effect, since the cluster "
                "remembers others; correct the file, or change those: meshswarm client add %s "
                "--role ROLE --key KEY, with --stack for each stack to which it is limited",
                name,
                name,
            )

    async def _propose(self, command: Simple) -> None:
        """Append the command, but not again within `AGAIN_S`: the state may refuse it."""
        now = asyncio.get_running_loop().time()
        self._proposed = {
            proposal: at for proposal, at in self._proposed.items() if now - at < AGAIN_S
        }
        if command not in self._proposed:
            await self._proposals.append_own(command)
            self._proposed[command] = now

    async def _change(self, change: ConfChange) -> bool:
        """Begin one change. Returns False if Raft refuses it for now."""
        own = self._driver.core.id
        if change.node == own:  # another manager removes this one, once it leads
            leader, _ = await self._proposals.hand_over_here(None)
            log.info("handed leadership over before leaving it for good leader=%s", leader)
            return True
        try:
            self._driver.change_members(change)
        except Unavailable as error:
            log.debug("%s %s must wait: %s", change.kind.value, change.node, error.message)
            return False
        log.info("changing the managers: %s %s", change.kind.value, change.node)
        return True


# --- whether this manager reaches a node at its address -------------------------------------------
# Workers need not be reachable, since they only open connections. But a manager that the others do
# not reach would never vote.


REACHES = "reaches"
"""The call with which clients ask. The answer is None, or the reason why there is no connection."""

REACH_S = 3.0
"""How long a connection may take."""

RELAY, RELAY_S = "status.relay", 1.0
"""The call for the status of a manager that the client does not reach, and its time limit."""


class Reachability:
    """Tells whether this manager reaches a node, and relays the statuses of other managers."""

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
