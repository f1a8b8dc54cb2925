"""Fill an empty volume with a project's files, as the engine does with an image's.

The files are copied through a container that has only the volume, never runs, and is named after
the volume. It is removed once the volume is full. If it exists already, an earlier copy was
interrupted.
"""

import asyncio
import io
import posixpath
import tarfile
import weakref
from contextlib import closing
from pathlib import Path

from attrs import evolve

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.containers import spec as container_spec
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.model.file import FileForm
from meshswarm.model.task import Reason
from meshswarm.model.volume import Mount, MountKind
from meshswarm.store.assignments import Assignment

TARGET = "/volume"
"""Where the helper container has the volume."""

LOOK_BYTES = 64 * 1024
"""How much of the volume's archive is read to see whether the volume is empty."""


class Seeds:
    """Fills this node's volumes."""

    def __init__(self, engine: Engine, changes: Calls) -> None:
        self._engine, self._changes = engine, changes
        self._filling: weakref.WeakValueDictionary[str, asyncio.Lock] = (
            weakref.WeakValueDictionary()
        )
        """One lock per volume, so that tasks that share it wait until it is full."""

    async def sow(self, assignment: Assignment, files: Path) -> None:
        """Fill the task's empty volumes with the archives in `files`.

        :raises RuntimeFailure: if the engine does not accept them.
        """
        spec = assignment.spec
        volumes = {one.target: one for one in spec.mounts if one.kind is MountKind.VOLUME}
        for number, use in enumerate(spec.files):
            if use.form is FileForm.SEED and use.target in volumes:
                volume = volumes[use.target]
                async with self._filling.setdefault(str(volume.source), asyncio.Lock()):
                    await self._changes.run(
                        self._fill, volume, str(spec.image), files / str(number)
                    )

    def _fill(self, volume: Mount, image: str, archive: Path) -> None:
        name = f"{volume.source}-filling"
        mount = container_spec.mount_of(
            evolve(volume, target=TARGET, read_only=False, no_copy=True)
        )
        config = {"Image": image, "Cmd": ["true"], "HostConfig": {"Mounts": [mount]}}
        try:
            if self._engine.create(name, config, None) is None or self._is_empty(name):
                content = _below_target(archive.read_bytes())
                for _ in self._engine.write_files(name, "/", lambda: iter((content,))):
                    pass
        except (RuntimeFailure, OSError, tarfile.TarError) as error:
            message = f"the volume {volume.source} cannot be filled: {error}"
            raise RuntimeFailure(Reason.MOUNT_FAILED, message) from error
        self._engine.remove(name)

    def _is_empty(self, container: str) -> bool:
        """Return whether the archive of the volume holds nothing but its own folder."""
        found = b""
        with closing(self._engine.read_files(container, TARGET, LOOK_BYTES)) as pieces:  # type: ignore[type-var]
            for piece in pieces:
                found += piece
                if len(found) >= LOOK_BYTES:
                    return False
        with tarfile.open(fileobj=io.BytesIO(found)) as archive:
            return len(archive.getmembers()) <= 1


def _below_target(archive: bytes) -> bytes:
    """Return the archive with its members below TARGET.

    The engine sets owner and mode of the folders in an archive, but not of the folder that it
    unpacks into.
    """
    moved = io.BytesIO()
    with (
        tarfile.open(fileobj=io.BytesIO(archive)) as old,
        tarfile.open(fileobj=moved, mode="w") as new,
    ):
        for member in old:
            member.name = posixpath.normpath(f"{TARGET}/{member.name}").lstrip("/")
            new.addfile(member, old.extractfile(member) if member.isreg() else None)
    return moved.getvalue()
