"""With the state of a backup, a new cluster has everything but the old hosts."""

import pytest
from attrs import evolve

from meshswarm.errors import Conflict
from meshswarm.ids import node_id_of
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeRole, NodeState
from meshswarm.model.node_pool import PoolSpec
from meshswarm.store.commands import Command, PutSecretsKey
from meshswarm.store.lookups.backups import is_held, plan_of
from meshswarm.store.topics.backups import EndHold
from meshswarm.store.topics.cluster import LockCluster
from meshswarm.store.topics.git import PutSource
from meshswarm.store.topics.members import (
    BeginAnew,
    ImportMembers,
    NewMember,
    PutClientKey,
    PutJoinToken,
)
from meshswarm.store.topics.pools import PutPool
from meshswarm.store.view import View
from meshswarm.store.view_encoding import decode_view, encode_view
from tests.support.builders import commit, node, service, task, view
from tests.support.following import source_spec


def new(name: str) -> NewMember:
    key = name.encode().ljust(40, b"x")
    return NewMember(
        id=node_id_of(key), name=name, role=MemberRole.MANAGER, public_key=key, address="h:1"
    )


FIRST = new("n1")


def after(before: View, *commands: Command) -> View:
    for command in commands:
        applied = commit(before, command)
        if applied.outcome.error is not None:
            raise applied.outcome.error
        before = applied.view
    return before


OLD = after(
    view(
        [node("n1"), node("n2"), node("old-n2", role=NodeRole.WORKER)],
        [service("web")],
        [task(service("web"), on=node("n2"))],
    ),
    ImportMembers(members=(evolve(new("n9"), address="h:9"),)),
    PutClientKey(name="ops", public_key=b"o" * 40),
    PutJoinToken(token_id="t", role=NodeRole.WORKER, digest=b"d"),
    PutSecretsKey(key_id="k", sealed_for={node("n1").id: b"for n1"}),
    LockCluster(key_id="of the old managers"),
)


def test_the_old_nodes_are_gone_and_their_names_are_free() -> None:
    made = after(OLD, BeginAnew(manager=FIRST, secrets_keys={"k": b"for the new n1"}))
    assert ["old-n1", "old-old-n2", "old2-n2"] == [node.name for node in made.sorted_nodes()]
    assert {NodeState.DOWN} == {node.state for node in made.nodes.values()}
    assert {NodeRole.WORKER} == {node.role for node in made.nodes.values()}
    assert "restored from a backup" in made.nodes[node("n2").id].message
    assert made.nodes[node("n2").id].id == made.tasks_of(service("web").id)[0].node_id
    assert decode_view(encode_view(made)) == made


def test_only_the_new_manager_may_connect_and_opens_secrets() -> None:
    made = after(OLD, BeginAnew(manager=FIRST, secrets_keys={"k": b"for the new n1"}))
    assert {"n1"} == {member.name for member in made.members.values()}
    assert {} == dict(made.join_tokens)
    assert {} == dict(made.cluster_locks)
    assert {FIRST.id: b"for the new n1"} == made.secrets_keys["k"].sealed_for


def test_an_old_key_cannot_begin_anew() -> None:
    with pytest.raises(Conflict, match="a key of the old cluster"):
        after(OLD, BeginAnew(manager=new("n9")))


def test_pools_stay_behind_with_their_hosts() -> None:
    pooled = after(OLD, PutPool(name="p", spec=PoolSpec(provider=("x",), max_nodes=1)))
    assert not after(pooled, BeginAnew(manager=FIRST)).node_pools


def test_a_restored_cluster_deploys_no_commit_unasked() -> None:
    following = after(OLD, PutSource(spec=source_spec("shop")))
    assert after(following, BeginAnew(manager=FIRST)).git_sources["repo"].is_paused


def test_a_cluster_without_a_repository_is_on_hold_too() -> None:
    held = after(OLD, BeginAnew(manager=FIRST, always_holds=True))
    assert (True, None, False) == (is_held(held), plan_of(held), is_held(after(held, EndHold())))
