"""`meshswarm dev` leaves no networks in the engine when it ends."""

from pathlib import Path

import docker
import pytest

from meshswarm.agent.runtimes.docker.containers.spec import own_labels
from meshswarm.dev import layout
from meshswarm.dev.hosts import end_all
from meshswarm.ids import ClusterId, NodeId
from meshswarm.settings import load_settings

pytestmark = pytest.mark.docker


def test_networks_of_a_dev_cluster_end_with_it(tmp_path: Path) -> None:
    nodes = layout.make(tmp_path / "dev", nodes=2, with_docker=True).nodes()
    settings = [load_settings(node.config, {}) for node in nodes]
    owners = [(each.cluster.id, each.me.id) for each in settings]
    stranger = (ClusterId("test-stranger"), NodeId("n1"))
    client = docker.from_env(use_context=False)
    made = [
        client.networks.create(f"dev-remains-{number}", labels=own_labels(*owner))
        for number, owner in enumerate([*owners, stranger])
    ]
    try:
        end_all(nodes)
        left = {network.id for network in client.networks.list()}
        assert [False, False, True] == [network.id in left for network in made]
    finally:
        for network in client.networks.list(names=["dev-remains"]):
            network.remove()
        client.close()
