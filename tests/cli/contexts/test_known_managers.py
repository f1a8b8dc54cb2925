"""Commands learn of new managers, whichever of the old ones are gone."""

import socket

from meshswarm.cli.contexts.known_managers import present_managers
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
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
