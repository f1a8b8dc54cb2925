"""Remove what a stopped node has left on its host, without the help of a cluster."""

from contextlib import closing
from pathlib import Path

lazy from docker.errors import DockerException

from meshswarm.agent.network import programs
from meshswarm.agent.network.kernel import Kernel, present
from meshswarm.agent.network.netserver.directory import Directory
from meshswarm.errors import MeshswarmError
from meshswarm.ids import ClusterId, NodeId
from meshswarm.network.devices import WIRE
lazy from meshswarm.agent.runtimes.docker.containers.spec import helper_labels, own_filter
lazy from meshswarm.agent.runtimes.docker.engine.connection import clients_of

_ENGINE_S = 60.0


def remove_containers(host: str, cluster_id: ClusterId, node_id: NodeId) -> None:
    """Stop and remove the node's containers, and remove its networks. Volumes stay.

    :raises MeshswarmError: if the engine at `host` does not answer, or refuses.
    """
    ours = own_filter(cluster_id, node_id)
    helpers = [f"{key}={value}" for key, value in helper_labels(cluster_id, node_id).items()]
    try:
        with closing(clients_of(host, 1, _ENGINE_S, _ENGINE_S)) as clients:
            api = clients.changes
            tasks = api.containers(all=True, filters={**ours})
            for container in tasks + api.containers(all=True, filters={"label": helpers}):
                api.stop(container["Id"])
                api.remove_container(container["Id"], force=True)
            api.prune_networks(filters=ours)  # type: ignore[no-untyped-call]  # no stub
    except (DockerException, OSError) as error:
        raise MeshswarmError(f"Docker cannot remove the node's containers: {error}") from error


def leave_overlay(node_id: NodeId, data_dir: Path) -> None:
    """End the netserver of the agent with this data directory, and remove devices and rules.

    :raises MeshswarmError: if the kernel refuses.
    """
    Directory(data_dir).kill()
    if programs.find("ip") and WIRE in present():
        with closing(Kernel(node_id, data_dir / "wireguard.key")) as kernel:
            kernel.clear()
        if kernel.problems:
            raise MeshswarmError("; ".join(kernel.problems.values()))
