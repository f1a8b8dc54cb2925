"""Clients that ask before a new leader has added the peers of its settings file to the state."""

import asyncio
from contextlib import aclosing
from unittest import mock

import pytest
from attrs import evolve

from meshswarm.actions.clients import new_link
from meshswarm.actions.nodes.members import add_member, create_token
from meshswarm.client import connected
from meshswarm.cluster.members import member_changes
from meshswarm.cluster.members.join_token import TokenContent
from meshswarm.cluster.members.joining import save
from meshswarm.cluster.members.membership import Membership
from meshswarm.errors import Conflict, Unavailable
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.access import Access, AccessRole
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeRole
from meshswarm.node import joining
from meshswarm.node.joining import ask_to_join
from meshswarm.store.lookups.volume_groups import protects_by_default
from meshswarm.store.topics.cluster import SetDefaults
from meshswarm.store.topics.members import NewMember, PutClientKey
from meshswarm.store.view import Table
from tests.support.managers import FAST, OPS, OPS_PEER, managers, until
from tests.support.patience import PATIENCE_S

ANNA = Peer(name="anna", role=PeerRole.CLIENT, public_key=keys.generate().public)


@pytest.fixture(autouse=True)
def endless_second(monkeypatch):
    monkeypatch.setattr(member_changes, "REST_S", 3_600)
    monkeypatch.setattr(member_changes, "IMPORT_S", 3_600)


async def read(client):
    return await client.read(Table.MEMBERS)


async def watch(client):
    async with aclosing(client.watch(Table.MEMBERS)) as views:
        return await anext(views)


async def names_from(manager, ask=read):
    async with connected(OPS, name="ops", managers=[manager.peer]) as client:
        return sorted(member.name for member in (await ask(client)).members.values())


async def restart_with_anna(cluster):
    (manager,) = cluster.members
    await manager.stop()
    cluster.clients += (ANNA,)
    manager.start()
    await until(lambda: manager.follows)


async def test_a_client_of_a_new_cluster_gets_a_token(tmp_path):
    async with managers(tmp_path, 1, clients=(OPS_PEER,)) as cluster:
        await until(lambda: cluster.leader is not None)
        assert 0 == await cluster.command("client", "token", "ops")
        view = await cluster.members[0].read()
        assert [OPS_PEER.id] == [credential.member_id for credential in view.credentials.values()]


@pytest.mark.parametrize("ask", [read, watch])
async def test_a_follower_of_a_new_cluster_names_all_members(tmp_path, ask):
    async with managers(tmp_path, clients=(OPS_PEER,)) as cluster:
        await until(lambda: cluster.leader is not None)
        follower = next(member for member in cluster.members if member is not cluster.leader)
        feed = follower.manager_node.driver.feed
        with mock.patch.object(feed, "wake", wraps=feed.wake) as wake:
            async with asyncio.TaskGroup() as tasks:
                names = tasks.create_task(names_from(follower, ask))
                await until(lambda: wake.called or names.done())
                await cluster.leads()
        assert ["n1", "n2", "n3", "ops"] == names.result()


async def test_a_client_that_is_new_in_the_file_is_named_after_the_restart(tmp_path):
    async with managers(tmp_path, 1, clients=(OPS_PEER,)) as cluster:
        manager = await cluster.leads()
        await restart_with_anna(cluster)
        assert ["anna", "n1", "ops"] == await names_from(manager)


async def test_reads_go_on_if_the_state_refuses_a_peer_of_the_file(tmp_path):
    async with managers(tmp_path, 1, clients=(OPS_PEER,)) as cluster:
        manager = await cluster.leads()
        other_key = keys.generate().public
        await manager.propose(PutClientKey(name="anna", public_key=other_key, access=ANNA.access))
        await restart_with_anna(cluster)
        assert ["anna", "n1", "ops"] == await names_from(manager)
        assert ANNA.id not in (await manager.read()).members


async def test_reads_go_on_if_a_peer_of_the_file_never_comes(tmp_path, monkeypatch):
    monkeypatch.setattr(member_changes, "IMPORT_S", 0.5)
    monkeypatch.setattr(Membership, "lacks_peers", lambda *_: True)
    async with managers(tmp_path, 1, clients=(OPS_PEER,)) as cluster:
        assert ["n1", "ops"] == await names_from(await cluster.leads())


async def test_a_client_of_a_new_cluster_gets_a_link_to_the_dashboard(tmp_path):
    async with managers(tmp_path, 1, clients=(OPS_PEER,)) as cluster:
        await until(lambda: cluster.leader is not None)
        async with connected(OPS, name="ops", managers=[cluster.leader.peer]) as client:
            await new_link(client)
        assert 1 == len((await cluster.leader.read()).credentials)


async def add(client, pair, name):
    new = NewMember(id=pair.id, name=name, role=MemberRole.WORKER, public_key=pair.public)
    await add_member(client, new)


async def join(client, pair, name):
    token = await create_token(client, NodeRole.WORKER, None, None)
    await asyncio.to_thread(ask_to_join, token, pair, name, "", PATIENCE_S)


@pytest.mark.parametrize("enter", [add, join])
async def test_no_newcomer_takes_the_name_of_a_founder(tmp_path, enter):
    async with managers(tmp_path, 1, clients=(OPS_PEER,)) as cluster:
        await until(lambda: cluster.leader is not None)
        async with connected(OPS, name="ops", managers=[cluster.leader.peer]) as client:
            with pytest.raises(Conflict, match="there is a manager named n1 already"):
                await enter(client, keys.generate(), "n1")


async def test_the_leader_warns_of_rights_in_its_file_that_have_no_effect(tmp_path, caplog):
    async with managers(tmp_path, 1, clients=(OPS_PEER, ANNA)) as cluster:
        leader, less = await cluster.leads(), Access(role=AccessRole.VIEW)
        await leader.propose(PutClientKey(name="anna", public_key=ANNA.public_key, access=less))
        await until(lambda: "have no effect" in caplog.text)
    (warning,) = (text for text in caplog.messages if "have no effect" in text)
    assert "meshswarm client add anna --role" in warning


async def test_the_first_read_has_the_default_standby_and_a_later_choice_stays(tmp_path):
    settings = evolve(FAST, standby_by_default=True)
    async with managers(tmp_path, 1, settings, clients=(OPS_PEER,)) as cluster:
        await until(lambda: cluster.leader is not None)
        manager = cluster.leader
        async with connected(OPS, name="ops", managers=[manager.peer]) as client:
            assert protects_by_default(await client.read(Table.CLUSTER_DEFAULTS))
        await manager.propose(SetDefaults(standby=False))
        await restart_with_anna(cluster)
        assert "anna" in await names_from(manager)
        assert not protects_by_default(await manager.read())


async def test_a_stalled_leader_shows_no_cluster_without_its_default_standby(tmp_path, monkeypatch):
    """A deploy that saw no default would leave its data without a standby, and say nothing."""
    may_step, step = asyncio.Event(), member_changes.MemberChanges._step

    async def stalled(changes):
        await may_step.wait()
        return await step(changes)

    monkeypatch.setattr(member_changes, "IMPORT_S", 0.0)
    monkeypatch.setattr(member_changes.MemberChanges, "_step", stalled)
    settings = evolve(FAST, standby_by_default=True)
    async with managers(tmp_path, 1, settings, clients=(OPS_PEER,)) as cluster:
        await until(lambda: cluster.leader is not None)
        with pytest.raises(Unavailable, match="has not stored its default standby"):
            await cluster.leader.manager_node._changes.imported()
        async with connected(OPS, name="ops", managers=[cluster.leader.peer]) as client:
            may_step.set()
            assert protects_by_default(await client.read(Table.CLUSTER_DEFAULTS))


async def test_a_printed_token_waits_for_the_first_leader(tmp_path, monkeypatch):
    monkeypatch.setattr(joining, "REFUSED_S", 0.0)
    async with managers(tmp_path) as cluster:
        first, *others = cluster.members
        await cluster.all_listen()
        for manager in cluster.members:
            await manager.stop()
        token, pair = TokenContent.new([first.peer]), keys.generate()
        save(tmp_path, [token.command(NodeRole.WORKER)])
        first.start()
        await until(lambda: first.manager_node is not None)
        with pytest.raises(Unavailable), mock.patch.object(joining, "CALL_S", 0.5):
            await asyncio.to_thread(ask_to_join, token, pair, "w", "", 0.1)
        for manager in others:
            manager.start()
        await cluster.leads()
        answer = await asyncio.to_thread(ask_to_join, token, pair, "w", "", PATIENCE_S)
        assert NodeRole.WORKER is answer.roster.role
