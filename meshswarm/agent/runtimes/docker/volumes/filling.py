"""Unpack an archive into an empty volume, so that no task ever gets a part of it. All calls block.

The files go through a helper container that has only the volume and never runs. While they are
written, the empty volume `NAME-filling` exists as a marker.

*Invariant:* a volume is removed only if both the marker and the helper exist, or by the call that
found it empty. The helper keeps restores and moves out, so the volume then has nothing else.
"""

import errno
import hashlib
import io
import os
import shutil
import socket
import tarfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from functools import partial
from pathlib import Path

from attrs import evolve

from meshswarm.agent.runtimes.docker.containers import spec as container_spec
from meshswarm.agent.runtimes.docker.engine.calls import GO_DIRECTORY, GO_LINK, Engine, Json
from meshswarm.agent.runtimes.docker.volumes.volume_engine import PIECE_BYTES
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.volumes import folders
from meshswarm.model.task import Reason
from meshswarm.model.volume import ARCHIVE_ROOT, Mount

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
            self._create(self._helper, container_spec.mount_of(self._mount))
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
