"""Commands learn of new managers, whichever of the old ones are gone."""

import socket
from contextlib import AsyncExitStack

from meshswarm.client import connected
from meshswarm.contexts import connection
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.roster import KnownManager
from tests.support.managers import OPS, OPS_PEER, managers


async def test_a_dead_manager_at_the_top_of_a_context_hides_no_others(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with socket.socket() as silent:
        silent.bind(("127.0.0.1", 0))
        silent.listen()
        dead = Peer(
            name="dead",
            role=PeerRole.MANAGER,
            public_key=keys.generate().public,
            address=f"127.0.0.1:{silent.getsockname()[1]}",
        )
        async with managers(tmp_path, 2, clients=(OPS_PEER,)) as cluster:
            await cluster.leads()
            context = [dead, cluster.members[0].peer]
            found = await present_managers("test", OPS, "ops", context)
        assert ["n1", "n2"] == [peer.name for peer in found]


async def test_the_context_is_asked_again_if_no_remembered_manager_answers(monkeypatch):
    old, new = (
        KnownManager(name=name, public_key=keys.generate().public, address="127.0.0.1:1")
        for name in ("old", "new")
    )
    context, answers = connection.manager_peers([new]), [old, new]

    async def ask(_clients, managers):
        return connection.Known((answers.pop(0),)) if managers == context else None

    monkeypatch.setattr(connection, "_ask", ask)
    for expected in ("old", "new"):
        found = await present_managers("restored", None, "me", context)
        assert [peer.name for peer in found] == [expected]
        connection.doubt_managers()


async def present_managers(cluster_id, pair, name, context):
    """Return the managers of which `connected_to_present` would make its client."""
    async with AsyncExitStack() as stack:
        clients = connection._Clients(
            lambda peers: connected(pair, name=name, managers=peers), stack
        )
        return await connection._present(cluster_id, clients, context, str)
