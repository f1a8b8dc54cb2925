"""The program with which `uninstall` clears up after a stopped node; it takes the settings file."""

import sys
from pathlib import Path

from meshswarm.agent.leftovers import leave_overlay, remove_containers
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.features.entry.agent.keepalived import Keepalived
from meshswarm.features.standby.agent import deputy
from meshswarm.model.service import RuntimeKind
from meshswarm.node.datadir import DataDir
from meshswarm.node.mirror_leftovers import end_mirror, other_users
from meshswarm.settings import Settings, load_settings

_USUAL_SOCKET = Path("/run/docker.sock")


def clear_host(settings: Settings) -> None:
    """Remove the node's floating address, containers, mounts, networks, devices and rules.

    :raises MeshswarmError: if the node still runs, or if something cannot be removed.
    """
    cluster_id, node_id, engine = settings.cluster.id, settings.me.id, settings.agent.docker_host
    with DataDir.claim(settings.node.data_dir, cluster_id, node_id) as data_dir:
        deputy.dismiss(data_dir.path / "agent")
        try:
            Keepalived(data_dir.path / "agent").retire()
        except OSError as error:
            raise MeshswarmError(f"cannot give the floating address up: {error}") from error
        if RuntimeKind.DOCKER in settings.agent.runtimes and (engine or _USUAL_SOCKET.exists()):
            if reasons := other_users(settings):
                raise Conflict("; ".join(reasons))
            remove_containers(engine, cluster_id, node_id)
        end_mirror(settings, data_dir.path / "agent")  # its last writes need the overlay
        leave_overlay(node_id, data_dir.path / "agent")


if __name__ == "__main__":
    try:
        clear_host(load_settings(Path(sys.argv[1]), {}))
    except MeshswarmError as error:
        sys.exit(str(error))
