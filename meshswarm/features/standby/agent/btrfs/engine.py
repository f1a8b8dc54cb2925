"""Show the folders of live data to the engine as volumes. All calls block."""

import logging
import shutil
import socket
import struct
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

from meshswarm.agent.fence.processes import mounted_by_containers
from meshswarm.agent.runtimes.docker.containers.spec import PREFIX
from meshswarm.agent.runtimes.docker.volumes.volume_engine import HELPER_LABEL, VolumeEngine
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.errors import Conflict, Unavailable
from meshswarm.model.task import Reason

log = logging.getLogger(__name__)

RESTART_AGAIN_S = 300.0
"""The least time between two restarts of the engine by this node."""

_SOCKETS_OF_UNIT = ("/run/docker.sock", "/var/run/docker.sock")
_CREDENTIALS = struct.Struct("=iII")


class PoolEngine(VolumeEngine):
    """The engine's volumes that point into a pool. Removing one of them deletes no data."""

    _restart_at_s = 0.0

    def pid(self) -> int:
        """Return the process that listens for the engine.

        :raises Conflict: unless it is a process of root on this host.
        """
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            path = getattr(client.get_adapter(client.base_url), "socket_path", None)
        if path is not None:
            with socket.socket(socket.AF_UNIX) as peer:
                peer.settimeout(5)
                peer.connect(path)
                answer = peer.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            pid, uid, _ = _CREDENTIALS.unpack(answer)
            if pid and uid == 0:
                return int(pid)
        raise Conflict("the engine is remote or rootless: use one that runs as root on this host")

    def point(self, name: str, folder: Path, labels: Mapping[str, str]) -> None:
        """Create a volume that shows the folder. No container starts while that is missing."""
        own = {key: value for key, value in self.own_labels.items() if key in labels}
        options = {"type": "none", "o": "bind", "device": str(folder)}
        with self._changes(Reason.MOUNT_FAILED) as client:
            client.create_volume(name, "local", options, {**labels, **own})

    def check_unused(self, name: str) -> None:
        """Raise `Unavailable` if a running container mounts the volume."""
        for container in self.containers({"volume": [name]}):
            is_helper = HELPER_LABEL in (container.get("Labels") or {})  # locked while it is read
            if not is_helper and self.is_running(container["Id"]):
                raise Unavailable(f"{container['Names'][0].lstrip('/')} still runs with {name}")

    def ended_tasks(self, name: str) -> list[str]:
        """Return the containers with the volume. Raise unless all are ended tasks."""
        self.check_unused(name)
        found, cluster = self.containers({"volume": [name]}), f"{PREFIX}cluster"
        for container in found:
            if (container.get("Labels") or {}).get(cluster) != self.own_labels[cluster]:
                called = container["Names"][0].lstrip("/")
                raise Conflict(
                    f"{name} is in use by the container {called}, which is not a task",
                    hint=f"run `docker rm {called}` there",
                )
        return [container["Id"] for container in found]

    def take_away(self, name: str) -> None:
        """Remove a volume, if it exists, and the ended tasks that mount it."""
        for container in self.ended_tasks(name):
            self.remove_ended(container)
        try:
            self.drop_volume(name)
        except RuntimeFailure as failure:
            if "volume has active mounts" not in failure.message:
                raise
            self._recount_mounts(name)
        if self.volume(name) is not None:
            raise Unavailable(f"{name} is still in use")

    def _recount_mounts(self, name: str) -> None:
        """Restart an engine that has lost count of a volume's mounts, if its containers run on.

        Docker 20.10 loses count after a `live-restore`, and then never removes the volume.
        """
        with self._questions(Reason.RUNTIME_UNAVAILABLE) as client:
            path = getattr(client.get_adapter(client.base_url), "socket_path", "")
            is_harmless = client.info().get("LiveRestoreEnabled") and path in _SOCKETS_OF_UNIT
        if is_harmless and shutil.which("systemctl") and time.monotonic() > self._restart_at_s:
            self._restart_at_s = time.monotonic() + RESTART_AGAIN_S
            log.warning("restarting the engine, which has miscounted the mounts of %s", name)
            if subprocess.run(["systemctl", "try-restart", "docker"], check=False).returncode == 0:
                raise Unavailable(f"the engine was restarted, so that it lets go of {name}")
        raise Conflict(
            f"the engine has miscounted the mounts of {name}, as old engines do after a "
            "`live-restore`: run `systemctl restart docker` there"
        )


def check_unmounted(name: str) -> None:
    """Raise `Unavailable` if a container mounts this volume of a group. This needs no engine."""
    if any(f"/live/volumes/{name}/" in f"{container}/" for container in mounted_by_containers()):
        raise Unavailable(f"a container still runs with {name}")
