"""End the mirror process of a node that is being uninstalled. The pool and its data stay."""

import asyncio
import os
from contextlib import closing
from pathlib import Path

from meshswarm.agent.runtimes.docker.volumes.volume_engine import VolumeEngine
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.volumes import folders, mountpoints
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.features.standby.agent.mirror import kernel
from meshswarm.features.standby.agent.mirror.client import MirrorClient
from meshswarm.features.standby.agent.mirror.messages import CLONES
from meshswarm.features.standby.agent.mirrored.engine_folders import guards_of
from meshswarm.features.standby.agent.mirrored.host import root_of
from meshswarm.settings import Settings


def _root(settings: Settings) -> Path:
    return root_of(settings.agent.volume_pool_dir, settings.cluster.id, settings.me.id)


def other_users(settings: Settings) -> list[str]:
    """Return a sentence for each running container that has a mirrored volume and is not a task.

    :raises Unavailable: if the node has a pool, and the engine does not answer.
    """
    if not (root := _root(settings)).exists():
        return []
    engine = VolumeEngine(settings.agent.docker_host, 1, settings.cluster.id, settings.me.id)
    try:
        with closing(engine):
            return [
                f"the container {container['Names'][0].lstrip('/')} runs with the mirrored volume "
                f"{name}, which ends with the node: copy the data to a plain volume, and stop it"
                for container in engine.containers({"status": ["running", "paused"]})
                if not engine.own_labels.items() <= (container.get("Labels") or {}).items()
                for name in filter(None, (mount.get("Name") for mount in container["Mounts"]))
                if (volume := engine.volume(name))
                and (folder := folders.in_group(volume))
                and folder.is_relative_to(root)
            ]
    except RuntimeFailure as failure:
        raise Unavailable(
            f"Docker does not say which containers use mirrored volumes: {failure.message}"
        ) from failure


def end_mirror(settings: Settings, data_dir: Path) -> None:
    """End the mirror process of the agent with this data directory, and remove its mounts.

    :raises MeshswarmError: if a mount cannot be removed.
    """
    root = _root(settings)
    try:
        for _, guard in guards_of(os.getpid(), settings.me.id):
            mountpoints.remove(os.getpid(), guard)
        asyncio.run(MirrorClient(data_dir, root, settings.me.id).stop())
        # A process that was killed has left its mounts.
        sets = (group / "live" for group in root.glob("sets/*"))
        for folder in (*sets, *root.glob(f"{CLONES}/*")):
            kernel.unmount(folder, kernel.MNT_DETACH)
    except OSError as error:
        raise MeshswarmError(f"cannot unmount the mirrored volumes: {error}") from error
