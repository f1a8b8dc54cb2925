"""Clients that ask before a new leader has added the peers of its settings file to the state."""

from contextlib import aclosing

import pytest

from meshswarm.client import connected
from meshswarm.cluster.members import member_changes
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.store.topics.members import PutClientKey
from meshswarm.store.view import Table
from tests.support.managers import OPS, OPS_PEER, managers, until

ANNA = Peer(name="anna", role=PeerRole.CLIENT, public_key=keys.generate().public)


async def read(client):
    return await client.read(Table.MEMBERS)


async def watch(client):
    async with aclosing(client.watch(Table.MEMBERS)) as views:
        return await anext(views)


async def names_from(manager, ask=read):
    async with connected(OPS, name="ops", managers=[manager.peer]) as client:
        return sorted(one.name for one in (await ask(client)).members.values())


async def restart_with_anna(cluster):
    (manager,) = cluster.members
    await manager.stop()
    cluster.clients += (ANNA,)
    manager.start()
    await until(lambda: manager.follows)


async def test_a_client_of_a_new_cluster_gets_a_token(tmp_path, monkeypatch):
    monkeypatch.setattr(member_changes, "REST_S", 3_600)
    monkeypatch.setattr(member_changes, "IMPORT_S", 3_600)
    async with managers(tmp_path, 1, clients=(OPS_PEER,)) as cluster:
        await until(lambda: cluster.leader is not None)
        assert 0 == await cluster.command("client", "token", "ops")
        view = await cluster.members[0].read()
        assert [OPS_PEER.id] == [one.member_id for one in view.credentials.values()]


@pytest.mark.parametrize("ask", [read, watch])
async def test_a_follower_of_a_new_cluster_names_all_members(tmp_path, monkeypatch, ask):
    monkeypatch.setattr(member_changes, "IMPORT_S", 3_600)
    async with managers(tmp_path, clients=(OPS_PEER,)) as cluster:
        await until(lambda: cluster.leader is not None)
        follower = next(one for one in cluster.members if one is not cluster.leader)
        assert ["n1", "n2", "n3", "ops"] == await names_from(follower, ask)


async def test_a_client_that_is_new_in_the_file_is_named_after_the_restart(tmp_path, monkeypatch):
    monkeypatch.setattr(member_changes, "IMPORT_S", 3_600)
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
