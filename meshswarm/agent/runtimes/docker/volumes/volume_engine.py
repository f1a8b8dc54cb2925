"""Create and remove volumes, and reach their files through the engine's archive API.

That API works on containers, so a helper container mounts the volume. It has an empty image and
never runs. All calls block.
"""

import errno
import hashlib
import io
import os
import posixpath
import secrets
import shutil
import socket
import tarfile
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from functools import partial
from itertools import chain
from pathlib import Path

from attrs import evolve
from docker import errors
from docker.transport import UnixHTTPAdapter

from meshswarm.agent.runtimes.docker.containers.spec import (
    NAMELESS,
    VOLUME_LABEL,
    mount_of,
    own_labels,
    slot_labels,
)
from meshswarm.agent.runtimes.docker.engine.calls import GO_DIRECTORY, GO_LINK, Engine, Json
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.volumes import folders
from meshswarm.errors import Conflict, Unavailable
from meshswarm.ids import ClusterId, NodeId, ServiceId
from meshswarm.model.task import Reason
from meshswarm.model.volume import ARCHIVE_ROOT, Mount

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

    def drop_volume(self, name: str) -> None:
        """Remove a volume, and its guard if it has one, unless a container has the volume."""
        try:
            super().drop_volume(name)
        except RuntimeFailure as failure:
            if not self.lifts_guard(name, failure.message):
                raise
            super().drop_volume(name)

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

    def make_volume(
        self, name: str, labels: Mapping[str, str], options: dict[str, str] | None = None
    ) -> None:
        """Create a volume of the local driver. Nothing happens if it exists.

        Labels that name another node as the volume's creator are changed to name this one.
        """
        own = {key: value for key, value in self.own_labels.items() if key in labels}
        with self._changes(Reason.MOUNT_FAILED) as client:
            client.create_volume(name, driver_opts=options, labels={**labels, **own})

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
        with self.helper(name) as helper, self._changes(Reason.MOUNT_FAILED) as client:
            url = f"{client.base_url}/v{client.api_version}/containers/{helper}/archive"
            query, plain = {"path": f"/{FOLDER}/."}, {"Accept-Encoding": "identity"}
            # The engine locks the helper until this answer is closed.
            with client.get(url, params=query, headers=plain, stream=True) as response:
                response.raise_for_status()
                for piece in response.iter_content(PIECE_BYTES):
                    output.sendall(piece)

    def unpack(self, name: str, source: socket.socket) -> None:
        """Unpack an archive into the volume."""
        with self.helper(name) as helper, source.makefile("rb") as archive:
            head = archive.read(PIECE_BYTES)
            root = _root_of(head)
            rest = iter(partial(archive.read, PIECE_BYTES), b"")
            self.write_files(helper, f"/{FOLDER}", lambda: chain((head,), rest))
            if root:
                self.write_files(helper, "/", lambda: iter((root,)))

    @contextmanager
    def helper(self, volume: str) -> Iterator[str]:
        """Yield a container that has the volume at `FOLDER`."""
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


# --- filling an empty volume from an archive ------------------------------------------------------
# No task may get only a part of the archive. The files go through a helper container that has only
# the volume. While they are written, the empty volume `NAME-filling` exists as a marker.
#
# *Invariant:* a volume is removed only if both the marker and the helper exist, or by the call that
# found it empty. The helper keeps restores and moves out, so the volume then has nothing else.

TARGET = f"/{ARCHIVE_ROOT}"
"""Where the helper container has the volume."""

LOOK_BYTES = 64 * 1024
"""How much of the volume's archive is read to see whether the volume is empty."""

LOCK_S = 0.1
"""The pause between two attempts to lock a volume."""


class Filling:
    """The work on one volume. The helper is made from `image`, which the engine must have."""

    def __init__(self, engine: Engine, volume: Mount, image: str) -> None:
        self._engine, self._image, self._name = engine, image, str(volume.source)
        self._mount = evolve(volume, target=TARGET, read_only=False, no_copy=True, subpath="")
        self._helper = self._marker = f"{self._name}-filling"
        self.has_new_folder = False
        """Whether the folder in a volume group was replaced. The engine cannot mount the volume
        until the group has shown it again, since the old folder still covers its mountpoint."""

    def is_there(self) -> bool:
        """Return whether the volume exists, and no copy into it was interrupted."""
        found, marker = map(self._engine.volume, (self._name, self._marker))
        return found is not None and marker is None

    def is_needed(self) -> bool:
        """Return whether the volume is empty, after an interrupted copy has been undone."""
        with self._helped():
            return self._is_empty()

    def fill(self, pieces: Callable[[], Iterator[bytes]], *, is_large: bool) -> None:
        """Unpack the archive if the volume is empty. After a failure the volume is gone."""
        engine = self._engine
        with self._helped():
            if not self._is_empty():
                return
            found = engine.volume(self._name)
            if (folder := found and folders.in_group(found)) and not self._is_used():
                self._fill_in_group(folder, pieces)
                return
            # Running tasks may write to the volume of an empty folder, so it is never undone.
            if not is_large and len(engine.containers({"volume": [self._name]})) > 1:
                engine.write_files(self._helper, "/", pieces)
                return
            engine.add_volume(self._marker)
            try:
                engine.write_files(self._helper, "/", pieces)
            except RuntimeFailure:
                with suppress(RuntimeFailure):  # the next attempt finds the marker
                    self._undo()
                raise
            if is_large:
                os.sync()
            engine.drop_volume(self._marker)

    def copy_from(self, volume: Mount) -> None:
        """Fill the volume with the files of another one, which no container may run with."""
        source = Filling(self._engine, volume, self._image)
        if source._is_used():
            raise RuntimeFailure(
                Reason.MOUNT_FAILED, f"a container still runs with {volume.source}"
            )
        with source._helped():
            pieces = partial(self._engine.read_files, source._helper, TARGET, PIECE_BYTES)
            self.fill(pieces, is_large=True)

    def _is_used(self) -> bool:
        users = self._engine.containers({"volume": [self._name]})
        listed = (user["Id"] for user in users if user["State"] in ("running", "paused"))
        return any(map(self._engine.is_running, listed))

    def _fill_in_group(self, folder: Path, pieces: Callable[[], Iterator[bytes]]) -> None:
        """Fill a folder of a group in one step, since the marker would not reach the standbys."""
        engine, helper = self._engine, f"{self._helper}-set"
        scratch = folder.parents[1] / "scratch" / helper
        engine.remove(helper)
        with suppress(FileNotFoundError):
            shutil.rmtree(scratch)
        scratch.mkdir()
        try:
            scratch.chmod(0o755)
            self._create(helper, {"Type": "bind", "Source": str(scratch), "Target": TARGET})
            engine.write_files(helper, "/", pieces)
            os.sync()
            if self._is_used():  # that task would keep the replaced folder
                raise RuntimeFailure(Reason.MOUNT_FAILED, "another task has started with it")
            scratch.rename(folder)
            self.has_new_folder = True
        finally:
            shutil.rmtree(scratch, ignore_errors=True)
            engine.remove(helper)

    def _create(self, helper: str, mount: Json) -> None:
        config = {"Image": self._image, "Cmd": ["true"], "HostConfig": {"Mounts": [mount]}}
        self._engine.create(helper, config, None)

    def require_part(self, subpath: str, *, is_folder: bool) -> None:
        """Create a missing folder `subpath`. Fail if a link could lead out of the volume."""
        with self._helped():
            path = TARGET
            for name in subpath.split("/"):
                path += f"/{name}"
                mode = self._engine.mode_of(self._helper, path)
                if mode is None and is_folder and name not in ("", ".", ".."):
                    self._add_folder(path)
                elif (
                    mode is None
                    or name in ("", ".", "..")
                    or mode & GO_LINK
                    or bool(mode & GO_DIRECTORY) != is_folder
                ):
                    kind = "folder" if is_folder else "file"
                    message = f"`{subpath:.100}` is not a plain {kind} in it"
                    raise RuntimeFailure(Reason.MOUNT_FAILED, message)

    def _add_folder(self, path: str) -> None:
        member = tarfile.TarInfo(path.lstrip("/"))
        member.type, member.mode, member.mtime = tarfile.DIRTYPE, 0o755, time.time_ns() // 10**9
        archive = member.tobuf() + bytes(2 * tarfile.BLOCKSIZE)
        self._engine.write_files(self._helper, "/", lambda: iter((archive,)))

    @contextmanager
    def _helped(self) -> Iterator[None]:
        """Lock the volume, undo an interrupted copy, and provide the helper."""
        engine = self._engine
        with _locked(self._name):
            if engine.volume(self._marker) is not None:
                if engine.inspect(self._helper) is not None or engine.volume(self._name) is None:
                    self._undo()
                if engine.volume(self._marker) is not None:
                    raise RuntimeFailure(
                        Reason.MOUNT_FAILED,
                        f"an earlier copy was interrupted. `docker volume rm {self._name}` on "
                        f"this node repeats it; `docker volume rm {self._marker}` keeps the files",
                    )
            self._create(self._helper, mount_of(self._mount))
            try:
                yield
            finally:
                if engine.volume(self._marker) is None:
                    engine.remove(self._helper)

    def _undo(self) -> None:
        found = self._engine.volume(self._name)
        if folder := found and folders.in_group(found):  # removing such a volume deletes no files
            if len(self._engine.containers({"volume": [self._name]})) <= 1:
                folders.empty(folder)
                self._engine.drop_volume(self._marker)
            self._engine.remove(self._helper)
            return
        self._engine.remove(self._helper)
        self._engine.drop_volume(self._name)
        if self._engine.volume(self._name) is None:
            self._engine.drop_volume(self._marker)

    def _is_empty(self) -> bool:
        """Return whether the archive of the volume holds nothing but its own folder."""
        found = b""
        with closing(self._engine.read_files(self._helper, TARGET, LOOK_BYTES)) as pieces:  # type: ignore[type-var]
            for piece in pieces:
                found += piece
                if len(found) >= LOOK_BYTES:
                    return False
        with tarfile.open(fileobj=io.BytesIO(found)) as archive:
            return len(archive.getmembers()) <= 1


@contextmanager
def _locked(volume: str) -> Iterator[None]:
    """Wait for other threads, and for other nodes of this host, which may share the engine.

    The lock is the name of an abstract socket, so it ends with its process and needs no file.
    """
    name = f"\0meshswarm-filling-{hashlib.sha256(volume.encode()).hexdigest()}"
    with socket.socket(socket.AF_UNIX) as lock:
        while True:
            try:
                lock.bind(name)
                break
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
            time.sleep(LOCK_S)
        yield
