"""Managers come and go while the others work: the state names them, and Raft follows."""

import shutil
from functools import partial
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.cluster.members.member_changes import changes, gone
from meshswarm.cluster.members.membership import Membership
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.control.nodes.lost_tasks import borne_ms
from meshswarm.errors import Unavailable
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.node import NodeDescription, NodeRole, NodeState
from meshswarm.model.task import DesiredState, TaskState
from meshswarm.raft.types import ConfChange, ConfChangeKind, ConfState
from meshswarm.store.commands import RegisterNode, SetNodeState
from meshswarm.store.topics.members import (
    JoinCluster,
    NewMember,
    PutJoinToken,
    RemoveMember,
    SetMemberRole,
)
from meshswarm.store.view import View
from tests.support.builders import NOW_MS, node, service, task
from tests.support.builders import view as build
from tests.support.managers import FAST, Manager, Managers, idle_service, managers, until
from tools.sim.endpoint import peer

A, B, C = "aaa", "bbb", "ccc"
LEARN, VOTE = ConfChangeKind.ADD_LEARNER, ConfChangeKind.ADD_VOTER
DEMOTE, REMOVE, DISMISS = ConfChangeKind.DEMOTE, ConfChangeKind.REMOVE, ConfChangeKind.DISMISS


def member(name, role=MemberRole.MANAGER, **fields):
    return Member(id=name, name=name, role=role, public_key=name.encode(), **fields)


@pytest.mark.parametrize(
    ("rows", "conf", "wanted"),
    [
        ([member(A)], ConfState((A,)), []),
        ([member(A), member(B)], ConfState((A,)), [(LEARN, B)]),
        ([member(A), member(B)], ConfState((A,), (B,)), [(VOTE, B)]),
        ([member(A), member(B, MemberRole.WORKER)], ConfState((A, B)), [(DEMOTE, B)]),
        ([member(A), member(B, MemberRole.WORKER)], ConfState((A,), (B,)), [(DISMISS, B)]),
        (
            [member(A), member(B, leaves_by_ms=1), member(C)],
            ConfState((A, B)),
            [(LEARN, C), (DEMOTE, B)],
        ),
        ([member(A), member(B, removed_at_ms=1)], ConfState((A,), (B,)), [(REMOVE, B)]),
        ([member(A)], ConfState((A, B)), []),
    ],
)
def test_raft_follows_the_members_step_by_step(rows, conf, wanted):
    found = changes({row.id: row for row in rows}, conf)
    assert [ConfChange(kind, node) for kind, node in wanted] == list(found)


def test_a_manager_is_removed_only_after_raft_has_dismissed_it():
    view = evolve(View(), members={B: member(B, leaves_by_ms=1)})
    assert list(gone(view, ConfState((A, B)), LivenessPolicy())) == []
    assert list(gone(view, ConfState((A,), (B,)), LivenessPolicy())) == []
    assert list(gone(view, ConfState((A,)), LivenessPolicy())) == [B]


@pytest.mark.parametrize("state", [NodeState.READY, NodeState.DOWN])
def test_a_node_stays_while_a_task_that_must_not_run_twice_may_run_there(state):
    host, policy = node("b", state=state, role=NodeRole.WORKER), LivenessPolicy()
    db = service("db", stop_after_s=5.0)
    leaving = {host.id: member(host.id, MemberRole.WORKER, leaves_by_ms=NOW_MS)}
    stopping = task(db, on=host, desired=DesiredState.SHUTDOWN)
    running = evolve(build([host], [db], [stopping]), members=leaving)
    ended_ms = NOW_MS + borne_ms(db.spec.task, policy)
    assert list(gone(running, ConfState((A,)), policy, NOW_MS)) == []
    assert list(gone(running, ConfState((A,)), policy, ended_ms)) == [host.id]
    ended = evolve(
        build([host], [db], [task(db, on=host, state=TaskState.SHUTDOWN)]), members=leaving
    )
    assert list(gone(ended, ConfState((A,)), policy, NOW_MS)) == [host.id]


def test_the_time_to_leave_runs_out_although_nothing_is_written():
    host, web, by_ms = node("b", role=NodeRole.WORKER), service("web"), NOW_MS + 60_000
    leaving = {host.id: member(host.id, MemberRole.WORKER, leaves_by_ms=by_ms)}
    view = evolve(build([host], [web], [task(web, on=host)]), members=leaving)
    assert list(gone(view, ConfState((A,)), LivenessPolicy(), by_ms - 1)) == []
    assert list(gone(view, ConfState((A,)), LivenessPolicy(), by_ms)) == [host.id]


def test_a_removed_manager_stays_connected_while_its_vote_counts():
    rows = {row.id: row for row in (member(A), member(B, MemberRole.WORKER, removed_at_ms=1))}
    membership = Membership([], [A], peer_of=lambda row, role: peer(row.name, role))
    membership.follow(rows, ConfState((A, B)))
    assert ([A, B], frozenset()) == (
        [manager.id for manager in membership.managers],
        membership.removed,
    )
    membership.follow(rows, ConfState((A,)))
    assert ([A], {B}) == ([manager.id for manager in membership.managers], membership.removed)


def conf_of(manager: Manager) -> ConfState:
    assert manager.manager_node is not None
    return manager.manager_node.driver.core.status().conf


async def join(cluster: Managers, name: str) -> Manager:
    """One more manager joins, and votes in the end."""
    new = await ask_to_join(cluster, name)
    leader = await cluster.leads()
    await until(lambda: new.keys.id in conf_of(cluster.leader or leader).voters)
    return new


async def ask_to_join(cluster: Managers, name: str, *known: Manager) -> Manager:
    """One more manager that the state names from now on; `known` are all that it knows."""
    leader = await cluster.leads()
    new = await cluster.newcomer(name, *known)
    row = NewMember(
        id=new.keys.id,
        name=name,
        role=MemberRole.MANAGER,
        public_key=new.keys.public,
        address=new.address or "",
    )
    propose = leader.propose
    await propose(PutJoinToken(token_id=name, role=NodeRole.MANAGER, digest=b"d", uses=1))
    await propose(JoinCluster(token_id=name, member=row))
    return new


async def registered(cluster: Managers) -> Manager:
    """The leader, after writing the rows with which the managers count as answering."""
    leader = await cluster.leads()
    for manager in cluster.members:
        node = RegisterNode(
            node_id=manager.keys.id,
            name=manager.name,
            role=NodeRole.MANAGER,
            incarnation=1,
            address=manager.address or "",
            labels={},
            description=NodeDescription(),
        )
        ready = SetNodeState(node_id=manager.keys.id, state=NodeState.READY, message="")
        await leader.propose(node)
        await leader.propose(ready)
    await until(lambda: len(leader.manager_node.driver.feed.view.members) == len(cluster.members))
    return leader


async def test_a_new_manager_learns_then_votes_and_all_know_it(tmp_path: Path) -> None:
    async with managers(tmp_path, 1) as cluster:
        first = await cluster.leads()
        await first.propose(idle_service("before"))
        second = await join(cluster, "n2")
        third = await join(cluster, "n3")
        await first.propose(idle_service("after"))
        for new in (second, third):
            await until(
                lambda new=new: new.manager_node.driver.feed.view.service_named("after") is not None
            )
            assert new.manager_node.driver.feed.view.service_named("before") is not None
        await first.stop()
        leader = await cluster.leads(not_=first)
        await leader.propose(idle_service("without the founder"))


async def test_the_leader_hands_over_before_it_becomes_a_worker(tmp_path: Path) -> None:
    async with managers(tmp_path) as cluster:
        old = await registered(cluster)
        await old.propose(SetMemberRole(node_id=old.keys.id, role=NodeRole.WORKER))
        new = await cluster.leads(not_=old)
        await until(lambda: old.keys.id not in conf_of(new).members)
        assert old.keys.id not in conf_of(new).removed
        await new.propose(SetMemberRole(node_id=old.keys.id, role=NodeRole.MANAGER))
        await until(lambda: old.keys.id in conf_of(new).voters)


async def test_a_manager_that_the_leader_takes_for_a_worker_goes_on(tmp_path: Path) -> None:
    async with managers(tmp_path, settings=evolve(FAST, proposal_timeout_s=0.3)) as cluster:
        leader = await cluster.leads()
        other = next(member for member in cluster.members if member is not leader)
        await until(lambda: other.follows)
        leader.endpoint.set_peers(
            evolve(member.peer, role=PeerRole.WORKER) if member is other else member.peer
            for member in cluster.members
        )
        proposals = other.manager_node.proposals
        for ask in (proposals.read, partial(proposals.propose, idle_service("x"))):
            with pytest.raises(Unavailable):
                await ask()
        assert other.manager_node is not None


async def test_a_manager_that_is_gone_for_good_is_removed_and_replaced(tmp_path: Path) -> None:
    async with managers(tmp_path) as cluster:
        leader = await registered(cluster)
        lost = next(member for member in cluster.members if member is not leader)
        await lost.stop()
        await leader.propose(RemoveMember(member_id=lost.keys.id, force=True))
        await until(lambda: lost.keys.id not in conf_of(leader).members)
        view = leader.manager_node.driver.feed
        await until(lambda: view.view.members[lost.keys.id].is_removed)
        cluster.members.remove(lost)
        await join(cluster, "n4")
        assert len(conf_of(leader).voters) == 3


def test_a_manager_without_a_state_learns_of_managers_that_joined_after_its_start():
    first, second = (
        Peer(
            name=name,
            role=PeerRole.MANAGER,
            public_key=keys.generate().public,
            address=f"{name}:4747",
        )
        for name in ("m1", "m2")
    )
    membership = Membership.of([first])
    assert membership.learn([first, second])
    assert {first, second} == set(membership.managers)
    assert membership.initial_conf == ConfState((first.id,))
    assert not membership.learn([first, second])


async def test_a_new_manager_hears_a_leader_that_it_did_not_know(tmp_path: Path) -> None:
    async with managers(tmp_path, 1) as cluster:
        founder = await cluster.leads()
        leader = await join(cluster, "n2")
        await until(lambda: leader.keys.id in conf_of(leader).voters)
        await founder.manager_node.proposals.hand_over(leader.keys.id)
        await cluster.leads(not_=founder)
        new = await ask_to_join(cluster, "n3", founder)
        await until(lambda: new.keys.id in conf_of(leader).learners)
        new.manager_node.learn_managers(
            [founder.peer, leader.peer]
        )  # as its agent does with a roster
        await until(lambda: new.keys.id in conf_of(leader).voters)


def test_a_manager_with_an_old_state_hears_those_that_became_managers_since():
    known = [peer(name, PeerRole.MANAGER) for name in (A, B, C)]
    membership = Membership(
        known, [B], peer_of=lambda row, role: peer(row.name, role), as_of=(2, 9)
    )
    rows = {A: member(A, MemberRole.WORKER), B: member(B), C: member(C, MemberRole.WORKER)}
    membership.follow(rows, ConfState((B,)), (1, 5))
    assert [A, B, C] == [manager.id for manager in membership.managers]
    assert (2, 9) == membership.as_of
    membership.follow(rows, ConfState((B,)), (2, 9))
    assert [B] == [manager.id for manager in membership.managers]
    assert not membership.learn(known, (2, 9))


@pytest.mark.parametrize("role", [MemberRole.MANAGER, MemberRole.WORKER])
def test_a_manager_that_is_a_moment_behind_names_no_former_managers(role: MemberRole):
    """Or their nodes would become managers again."""
    former, stays = peer(A, PeerRole.MANAGER), peer(B, PeerRole.MANAGER)
    membership = Membership([former, stays], peer_of=lambda row, role: peer(row.name, role))
    membership.follow({A: member(A, role), B: member(B)}, ConfState((B,)), (1, 5))
    membership.learn([stays], (1, 6))
    assert membership.is_behind
    assert [B] == [manager.id for manager in membership.managers]


def test_a_manager_that_is_behind_hears_a_new_host_with_the_name_of_an_old_one():
    old, stays = peer_of("n1"), peer_of("n2")
    rows = {
        peer.id: Member(
            id=peer.id, name=peer.name, role=MemberRole.MANAGER, public_key=peer.public_key
        )
        for peer in (old, stays)
    }
    membership = Membership([old, stays])
    membership.follow(rows, ConfState((old.id, stays.id)), (1, 5))
    new = peer_of("n1")
    membership.learn([new, stays], (1, 6))
    assert {new.id, stays.id} == {manager.id for manager in membership.managers}


def peer_of(name: str) -> Peer:
    public_key = keys.generate().public
    return Peer(name=name, role=PeerRole.MANAGER, public_key=public_key)


async def test_a_manager_that_has_caught_up_trusts_its_own_state_again(tmp_path: Path):
    async with managers(tmp_path, 1) as cluster:
        leader = await cluster.leads()
        view, membership = leader.manager_node.driver.feed.view, leader.manager_node._membership
        leader.manager_node.learn_managers([leader.peer], (view.term, view.index + 5))
        assert membership.is_behind
        for number in range(5):
            await leader.propose(idle_service(f"s{number}"))
        await until(lambda: not membership.is_behind)


async def test_a_manager_comes_back_to_a_leader_that_was_a_worker_when_it_left(tmp_path: Path):
    async with managers(tmp_path) as cluster:
        stays = await registered(cluster)
        leads_later, returns = [member for member in cluster.members if member is not stays]

        async def becomes(role: NodeRole, manager: Manager) -> None:
            leader = await cluster.leads()
            await leader.propose(SetMemberRole(node_id=manager.keys.id, role=role))
            is_manager = role is NodeRole.MANAGER
            await until(lambda: (manager.keys.id in conf_of(leader).voters) is is_manager)

        await becomes(NodeRole.WORKER, leads_later)
        await until(lambda: leads_later.keys.id not in conf_of(returns).members)
        await becomes(NodeRole.WORKER, returns)
        await returns.stop()
        await becomes(NodeRole.MANAGER, leads_later)
        await leads_later.read()  # it cannot lead before it knows that it votes
        await stays.manager_node.proposals.hand_over(leads_later.keys.id)
        leader = await cluster.leads(not_=stays)
        command = SetMemberRole(node_id=returns.keys.id, role=NodeRole.MANAGER)
        await leader.propose(command)
        returns.start()
        await until(lambda: returns.manager_node is not None)
        as_of = leader.manager_node._membership.as_of
        returns.manager_node.learn_managers([member.peer for member in cluster.members], as_of)
        await until(lambda: returns.keys.id in conf_of(leader).voters)


async def test_the_founder_of_a_cluster_that_lost_its_log_does_not_begin_another(tmp_path: Path):
    async with managers(tmp_path, 1) as cluster:
        founder = await cluster.leads()
        others = [await join(cluster, name) for name in ("n2", "n3")]
        await founder.propose(idle_service("kept"))
        founder.as_of = founder.manager_node._membership.as_of
        for manager in (founder, *others):
            await manager.stop()
        shutil.rmtree(tmp_path / "n1")
        founder.start()
        await until(lambda: founder.manager_node is not None)
        await until(lambda: founder.role == "Disconnected")
        assert founder.manager_node.driver.feed.view.index == 0
        for manager in others:
            manager.start()
        await until(lambda: founder.follows and founder.manager_node.driver.feed.view.services)
        assert founder.manager_node.driver.feed.view.service_named("kept") is not None
