"""Members join, change and leave, and a removed key never returns."""

from typing import Any

import pytest
from attrs import evolve

from meshswarm.errors import Conflict, Denied, NotFound
from meshswarm.ids import node_id_of
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.member import MemberRole
from meshswarm.model.node import Availability, NodeDescription, NodeRole, NodeState
from meshswarm.store.commands import Command, RegisterNode
from meshswarm.store.topics.members import (
    FinishRemoval,
    ImportMembers,
    JoinCluster,
    NewMember,
    PutClientKey,
    PutJoinToken,
    RemoveMember,
    RevokeJoinToken,
    SetMemberAddress,
    SetMemberRole,
)
from meshswarm.store.view import View
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.builders import NOW_MS, commit, node, service, task, view

MANAGER, WORKER, CLIENT = MemberRole.MANAGER, MemberRole.WORKER, MemberRole.CLIENT


def key_of(name: str) -> bytes:
    """A public key, made up from the name."""
    return name.encode().ljust(40, b"x")


def id_of(name: str) -> Any:
    """The id of the member with that key."""
    return node_id_of(key_of(name))


def new(name: str, role: MemberRole = WORKER) -> NewMember:
    """Somebody who wants to become a member."""
    address = "" if role is CLIENT else f"{name}:4747"
    return NewMember(id=id_of(name), name=name, role=role, public_key=key_of(name), address=address)


class Members:
    """A cluster of three managers and a worker, which all answer."""

    def __init__(self) -> None:
        rows = [new(name, MANAGER) for name in ("m1", "m2", "m3")] + [new("w1")]
        self.now_ms = NOW_MS
        self.view: View = view(
            [
                evolve(node(member.name), id=id_of(member.name), role=NodeRole(member.role.value))
                for member in rows
            ]
        )
        self.do(ImportMembers(members=tuple(rows)))

    def do(self, command: Command) -> None:
        """Commit a command, which must not be refused."""
        applied = commit(self.view, command, at_ms=self.now_ms)
        if applied.outcome.error is not None:
            raise applied.outcome.error
        self.view = applied.view

    def __getitem__(self, name: str) -> Any:
        return self.view.members[id_of(name)]

    def falls_silent(self, *names: str) -> None:
        """These nodes are down from now on."""
        nodes = [
            evolve(node, state=NodeState.DOWN) if node.name in names else node
            for node in self.view.nodes.values()
        ]
        self.view = evolve(self.view, nodes=view(nodes).nodes)


@pytest.fixture
def members() -> Members:
    return Members()


def test_a_settings_file_adds_whom_the_cluster_does_not_know(members):
    before = members["m1"]
    members.do(ImportMembers(members=(new("m1", WORKER), new("w2"))))
    assert members["m1"] == before
    assert members["w2"].role is WORKER


def test_a_token_lets_as_many_hosts_join_as_it_says(members):
    token = PutJoinToken(
        token_id="t1", role=NodeRole.WORKER, digest=b"d", uses=1, lifetime_ms=1_000
    )
    members.do(token)
    members.do(JoinCluster(token_id="t1", member=new("w2")))
    members.do(JoinCluster(token_id="t1", member=new("w2")))  # its answer was lost
    with pytest.raises(Denied, match="has expired"):
        members.do(JoinCluster(token_id="t1", member=new("w3")))


def test_a_token_ends_with_its_time_and_when_it_is_revoked(members):
    for name in ("t1", "t2"):
        members.do(
            PutJoinToken(token_id=name, role=NodeRole.WORKER, digest=b"d", lifetime_ms=1_000)
        )
    members.do(RevokeJoinToken(token_id="t2"))
    with pytest.raises(Denied, match="has expired"):
        members.do(JoinCluster(token_id="t2", member=new("w2")))
    members.now_ms += 1_000
    with pytest.raises(Denied, match="has expired"):
        members.do(JoinCluster(token_id="t1", member=new("w2")))
    with pytest.raises(NotFound):
        members.do(RevokeJoinToken(token_id="t2"))


def test_a_workers_token_makes_no_manager(members):
    members.do(PutJoinToken(token_id="t1", role=NodeRole.WORKER, digest=b"d"))
    with pytest.raises(Denied, match="for a worker, not for a manager"):
        members.do(JoinCluster(token_id="t1", member=new("m4", MANAGER)))


def test_a_name_belongs_to_one_key(members):
    members.do(PutJoinToken(token_id="t1", role=NodeRole.WORKER, digest=b"d"))
    twin = evolve(new("other"), name="w1")
    with pytest.raises(Conflict, match="a worker named w1"):
        members.do(JoinCluster(token_id="t1", member=twin))


def test_a_worker_that_is_down_is_removed_and_its_key_never_returns(members):
    with pytest.raises(Conflict, match="not down"):
        members.do(RemoveMember(member_id=id_of("w1")))
    members.falls_silent("w1")
    members.do(RemoveMember(member_id=id_of("w1")))
    assert members["w1"].is_removed
    assert id_of("w1") not in members.view.nodes
    members.do(ImportMembers(members=(new("w1"),)))
    assert members["w1"].is_removed
    members.do(PutJoinToken(token_id="t1", role=NodeRole.WORKER, digest=b"d"))
    with pytest.raises(Denied, match="can never return"):
        members.do(JoinCluster(token_id="t1", member=new("w1")))
    members.do(JoinCluster(token_id="t1", member=evolve(new("w1 again"), name="w1")))


def test_a_dead_worker_stays_while_a_task_that_must_not_run_twice_may_run_there(members):
    """Without its row, such a task would be replaced at once."""
    members.falls_silent("w1")
    host = members.view.nodes[id_of("w1")]
    db = service("db", stop_after_s=60.0)
    with_task = view([host], [db], [task(db, on=host)])
    members.view = evolve(with_task, nodes=members.view.nodes, members=members.view.members)
    members.do(RemoveMember(member_id=host.id))
    assert (members["w1"].leaves_by_ms, members["w1"].is_removed) == (NOW_MS, False)
    assert members.view.tasks_on(host.id)
    members.do(FinishRemoval(node_id=host.id))
    assert members["w1"].is_removed


def test_an_expelled_node_cannot_put_off_its_removal(members):
    members.do(RemoveMember(member_id=id_of("w1"), force=True, grace_ms=10**9))
    members.do(RemoveMember(member_id=id_of("w1"), force=True, expels=True))
    members.do(RemoveMember(member_id=id_of("w1"), force=True, grace_ms=10**9))
    assert (NOW_MS + 60_000, True) == (members["w1"].leaves_by_ms, members["w1"].is_expelled)


def test_a_removed_node_cannot_register_again(members):
    members.do(ImportMembers(members=(new("w9"),)))
    members.do(RemoveMember(member_id=id_of("w9")))
    again = RegisterNode(
        node_id=id_of("w9"),
        name="w9",
        role=NodeRole.WORKER,
        incarnation=2,
        address="",
        labels={},
        description=NodeDescription(),
    )
    with pytest.raises(Denied, match="was removed"):
        members.do(again)


def test_a_node_that_works_leaves_before_it_is_removed(members):
    members.do(RemoveMember(member_id=id_of("w1"), force=True))
    assert (members["w1"].leaves, members["w1"].is_removed) == (True, False)
    assert members.view.nodes[id_of("w1")].availability is Availability.DRAIN
    members.do(FinishRemoval(node_id=id_of("w1")))
    assert (members["w1"].leaves, members["w1"].is_removed) == (False, True)


@pytest.mark.parametrize(
    "command",
    [
        lambda node_id: RemoveMember(member_id=node_id, force=True),
        lambda node_id: SetMemberRole(node_id=node_id, role=NodeRole.WORKER),
    ],
)
def test_managers_keep_their_quorum(members, command):
    members.falls_silent("m2")
    with pytest.raises(Conflict, match="1 of 2 managers would answer, and a quorum needs 2"):
        members.do(command(id_of("m1")))
    members.do(command(id_of("m2")))
    assert members["m2"].role is WORKER or members["m2"].leaves


def test_the_survivor_of_a_recovery_removes_the_lost_managers(members):
    members.falls_silent("m2", "m3")
    with pytest.raises(Conflict, match="1 of 2 managers would answer"):
        members.do(RemoveMember(member_id=id_of("m2"), force=True))  # as in logs of release 0.2
    with pytest.raises(Conflict, match="0 of 2 managers would answer"):
        members.do(RemoveMember(member_id=id_of("m1"), force=True, is_lost=True))
    for name in ("m2", "m3"):
        members.do(RemoveMember(member_id=id_of(name), is_lost=True))
    assert [False, True, True] == [members[name].leaves for name in ("m1", "m2", "m3")]


def test_a_witness_is_not_left_as_the_only_manager(members):
    last = members.view.nodes[id_of("m3")]
    witness = evolve(last, description=evolve(last.description, is_witness=True))
    members.view = evolve(members.view, nodes=members.view.nodes.set(last.id, witness))
    with pytest.raises(Conflict, match="a witness needs two servers"):
        members.do(SetMemberRole(node_id=id_of("m1"), role=NodeRole.WORKER))
    members.do(RemoveMember(member_id=id_of("m1"), force=True))
    with pytest.raises(Conflict, match="only a witness would be left"):
        members.do(SetMemberRole(node_id=id_of("m2"), role=NodeRole.WORKER))
    with pytest.raises(Conflict, match="only a witness would be left"):
        members.do(RemoveMember(member_id=id_of("m2"), force=True))


def test_the_last_manager_stays(members):
    for name in ("m1", "m2"):
        members.do(SetMemberRole(node_id=id_of(name), role=NodeRole.WORKER))
    with pytest.raises(Conflict, match="the only manager"):
        members.do(SetMemberRole(node_id=id_of("m3"), role=NodeRole.WORKER))


def test_a_manager_needs_an_address(members):
    members.do(SetMemberAddress(node_id=id_of("w1"), address=""))
    with pytest.raises(Conflict, match="no address"):
        members.do(SetMemberRole(node_id=id_of("w1"), role=NodeRole.MANAGER))
    members.do(SetMemberAddress(node_id=id_of("w1"), address="w1:4748"))
    members.do(SetMemberRole(node_id=id_of("w1"), role=NodeRole.MANAGER))
    assert members["w1"].role is MANAGER


def test_a_client_may_do_what_it_was_given_until_it_is_revoked(members):
    access = Access(role=AccessRole.DEPLOY, stacks=("shop",))
    members.do(PutClientKey(name="ci", public_key=key_of("ci"), access=Access()))
    members.do(PutClientKey(name="ci", public_key=key_of("ci"), access=access))
    assert members["ci"].access == access
    members.do(RemoveMember(member_id=id_of("ci")))
    with pytest.raises(Denied, match="can never return"):
        members.do(PutClientKey(name="ci", public_key=key_of("ci")))


def test_members_and_tokens_are_part_of_snapshots(members):
    members.do(PutJoinToken(token_id="t1", role=NodeRole.WORKER, digest=b"d"))
    members.do(PutClientKey(name="ci", public_key=key_of("ci")))
    assert decode_view(encode_view(members.view)) == members.view


@pytest.mark.parametrize("other", ["m2", "m3", "w1"])
def test_every_manager_stores_the_same_refusal_if_name_and_address_are_taken(members, other):
    """The refusal becomes part of the state, so the order of a table must not choose it."""
    for name, address, said in ((other, "m1", "m1 has the address"), ("m1", other, "named m1")):
        twice = evolve(new("new"), name=name, address=f"{address}:4747")
        outcome = commit(members.view, ImportMembers(members=(twice,)), at_ms=NOW_MS).outcome
        assert said in repr(outcome)
