"""Create and remove volumes, and reach their files through the engine's archive API.

That API works on containers, so a helper container mounts the volume. It has an empty image and
never runs. All calls block.
"""

import io
import os
import posixpath
import secrets
import socket
import tarfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from functools import partial
from itertools import chain
from pathlib import Path

from docker import errors
from docker.transport import UnixHTTPAdapter

from meshswarm.agent.runtimes.docker.containers.spec import (
    NAMELESS,
    VOLUME_LABEL,
    own_labels,
    slot_labels,
)
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.errors import Conflict, Unavailable
from meshswarm.ids import ClusterId, NodeId, ServiceId
from meshswarm.model.task import Reason

HELPER_LABEL = "meshswarm.volume_helper"
HELPER_IMAGE = "meshswarm-volume-helper:empty"
FOLDER = "volume"
PIECE_BYTES = 256 << 10

FULL_BYTES = 1 << 20
"""File systems refuse new folders a little before their last block is used."""


class VolumeEngine(Engine):
    """An engine's volumes. Other nodes and other people may use the engine too."""

    def __init__(self, host: str, pool_size: int, cluster_id: ClusterId, node_id: NodeId) -> None:
        super().__init__(host, pool_size)
        self._owner = node_id
        self.own_labels = own_labels(cluster_id, node_id)
        self.await_log: Callable[[str], None] = lambda container: None
        """Blocks while the node still needs the log of this ended container."""

    def remove_ended(self, container: str) -> None:
        """Remove the container of an ended task, which is in the way of its volume."""
        self.await_log(container)
        self.remove(container)

    def tasks_mounting(self, name: str, may_run: bool) -> list[str]:
        """Return the containers of this node's tasks with the volume; raise if it is in use."""
        found: list[str] = []
        for container in self.containers({"volume": [name]}):
            labels = container.get("Labels") or {}
            called = (container.get("Names") or [container["Id"]])[0].removeprefix("/")
            if HELPER_LABEL in labels:
                continue
            if not self.own_labels.items() <= labels.items():
                raise Conflict(
                    f"{name} is in use by the container {called}, which is not a task of this "
                    f"node: stop it and run `docker rm {called}` there"
                )
            if not may_run and self.is_running(container["Id"]):
                raise Unavailable(f"{called} still runs with {name}")
            found.append(container["Id"])
        return found

    def own_volumes(self) -> list[str]:
        """Return the names of the volumes that this node has created."""
        return [volume["Name"] for volume in self.volumes(_filters(self.own_labels), False)]

    def unnamed_of(self, service_id: ServiceId) -> dict[str, str]:
        """Return the unnamed volumes that the service's first slot used last, by their targets."""
        labels = _filters({**self.own_labels, **slot_labels(service_id, 1)})
        names = {volume["Name"] for volume in self.volumes([*labels, VOLUME_LABEL], False)}
        started = (
            container
            for container in self.containers({"label": labels})
            if container["State"] != "created"
        )
        last = sorted(
            started, key=lambda container: (container["State"] == "running", container["Created"])
        )[-1:]
        return {
            mount["Destination"]: mount["Name"]
            for container in last
            for mount in container.get("Mounts") or ()
            if mount.get("Name") in names or NAMELESS.fullmatch(mount.get("Name") or "")
        }

    def make_volume(self, name: str, labels: Mapping[str, str]) -> None:
        """Create a volume of the local driver. Nothing happens if it exists.

        Labels that name another node as the volume's creator are changed to name this one.
        """
        own = {key: value for key, value in self.own_labels.items() if key in labels}
        with self._changes(Reason.MOUNT_FAILED) as client:
            client.create_volume(name, labels={**labels, **own})

    def visible_root(self) -> Path | None:
        """Return the folder of all volumes, if this process sees it as containers do.

        Only a new volume proves that: the engine may be on another host with the same paths.
        A full disk takes no new volume, and then its data must be saved and moved all the more.
        """
        with self._changes(Reason.MOUNT_FAILED) as client:
            info = client.info()
            if {"name=userns", "name=rootless"} & set(info.get("SecurityOptions") or ()):
                return None
            try:
                probe = client.create_volume(labels={HELPER_LABEL: self._owner})
            except errors.APIError as error:
                root = Path(info["DockerRootDir"], "volumes")
                is_here = isinstance(client.get_adapter(client.base_url), UnixHTTPAdapter)
                if is_here and "no space left" in str(error) and _is_full(root):
                    return root
                raise
        try:
            folder = Path(probe["Mountpoint"])
            return folder.parent.parent if posixpath.isdir(folder) else None
        finally:
            self.drop_volume(probe["Name"])

    def remove_helpers(self) -> None:
        """Remove the helper containers that an earlier process of this node has left."""
        for container in self.containers({"label": [f"{HELPER_LABEL}={self._owner}"]}):
            self.remove(container["Id"])

    def pack(self, name: str, output: socket.socket) -> None:
        """Write the volume's archive to `output`."""
        with self._helper(name) as helper, self._changes(Reason.MOUNT_FAILED) as client:
            url = f"{client.base_url}/v{client.api_version}/containers/{helper}/archive"
            query, plain = {"path": f"/{FOLDER}/."}, {"Accept-Encoding": "identity"}
            # The engine locks the helper until this answer is closed.
            with client.get(url, params=query, headers=plain, stream=True) as response:
                response.raise_for_status()
                for piece in response.iter_content(PIECE_BYTES):
                    output.sendall(piece)

    def unpack(self, name: str, source: socket.socket) -> None:
        """Unpack an archive into the volume."""
        with self._helper(name) as helper, source.makefile("rb") as archive:
            head = archive.read(PIECE_BYTES)
            root = _root_of(head)
            rest = iter(partial(archive.read, PIECE_BYTES), b"")
            self.write_files(helper, f"/{FOLDER}", lambda: chain((head,), rest))
            if root:
                self.write_files(helper, "/", lambda: iter((root,)))

    @contextmanager
    def _helper(self, volume: str) -> Iterator[str]:
        if self.image(HELPER_IMAGE) is None:
            with self._changes(Reason.CREATE_FAILED) as client:
                client.post(
                    f"{client.base_url}/v{client.api_version}/images/create",
                    params={
                        "fromSrc": "-",
                        "repo": HELPER_IMAGE,
                        "changes": f"LABEL {HELPER_LABEL}=image",
                    },
                    data=bytes(tarfile.RECORDSIZE),
                ).raise_for_status()
        name = f"meshswarm-volume-{secrets.token_hex(6)}"
        config = {
            "Image": HELPER_IMAGE,
            "Cmd": ["true"],
            "Labels": {HELPER_LABEL: self._owner},
            "HostConfig": {"Binds": [f"{volume}:/{FOLDER}:nocopy"], "NetworkMode": "none"},
        }
        self.create(name, config, None)
        try:
            yield name
        finally:
            self.remove(name)


def _filters(labels: Mapping[str, str]) -> list[str]:
    return [f"{key}={value}" for key, value in labels.items()]


def _is_full(folder: Path) -> bool:
    """Return whether this process sees the folder, on a disk without free blocks or inodes."""
    try:
        disk = os.statvfs(folder)
    except OSError:
        return False
    return disk.f_bavail * disk.f_frsize < FULL_BYTES or (disk.f_files > 0 and disk.f_favail < 2)


def _root_of(head: bytes) -> bytes:
    """Return an archive that gives the volume's folder the owner and mode of the member `.`.

    The engine ignores that member. Return no bytes if the archive begins with another one.
    """
    with tarfile.open(fileobj=io.BytesIO(head), mode="r|") as archive:
        first = archive.next()
    if first is None or not first.isdir() or posixpath.normpath(first.name) != ".":
        return b""
    first.name = FOLDER
    return first.tobuf() + bytes(2 * tarfile.BLOCKSIZE)
