"""Check the folders that a deploy takes from this host, and stream the large ones to the nodes.

An archive travels like an image's blob. The stack is proposed only when a node has all of it, so an
interrupted deploy changes no service, and the next one goes on where the upload ended.
"""

import asyncio
import os
import time
from collections.abc import Container, Iterable, Iterator
from contextlib import closing, suppress
from pathlib import Path
from typing import cast

from attrs import evolve

from meshswarm.actions.events import Tell, info, note, warn, warning
from meshswarm.actions.images.delivery import Delivery, keepers_for
from meshswarm.actions.images.scope import scope_of
from meshswarm.actions.stacks.folder_archive import FolderArchive
from meshswarm.actions.stacks.folder_volumes import (
    holders_of,
    mounts_in,
    new_volumes,
    warnings_of_parts,
    whereabouts,
)
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.engine.cli_settings import default_address
from meshswarm.client import Client
from meshswarm.compose.convert.shared_namespaces import with_services
from meshswarm.compose.load import Loaded
from meshswarm.errors import Conflict, MeshswarmError
from meshswarm.formats.wording import listed, size
from meshswarm.model.image import Blob, Image, Manifest, ProjectPath, short
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import MountKind
from meshswarm.store.topics.images import PutImage
from meshswarm.store.view import Table, View
lazy from meshswarm.agent.runtimes.docker.engine.calls import Engine
lazy from meshswarm.agent.runtimes.interface import RuntimeFailure

HASHED_PIECES = 32
"""How many pieces a thread reads in one call while the digest is computed."""

TELL_S = 2.0
"""The least time between two lines of progress."""

Key = tuple[MountKind, str]
"""The kind of a mount, and its path in the project."""


async def check_folders(
    view: View, loaded: Loaded, stack: StackSpec, tell: Tell, *, writers_stop: bool = False
) -> None:
    """Say where the data of each new folder will lie. Raise `Conflict` if one cannot be taken."""
    warn(tell, warnings_of_parts(view, loaded))
    if loaded.withheld:
        project = await asyncio.to_thread(os.path.realpath, loaded.directory)
        files = listed(
            sorted(str(Path(file).relative_to(project, walk_up=True)) for file in loaded.withheld)
        )
        why = "which only the folder's default stack uses for variables and secrets"
        tell(note(f"the folders of {stack.name} are sent without {files}, {why}"))
    new, due = new_volumes(view, loaded, stack), _due(view, loaded, stack)
    if new and not writers_stop:
        await asyncio.to_thread(_refuse_written, loaded.directory, new.values())
    for (kind, _), archive in due.items():
        total = await asyncio.to_thread(archive.size)
        if kind is MountKind.VOLUME:
            tell(info(f"{archive.name} ({size(total)}) is copied to the cluster"))
    for volume, folder in new.items():
        tell(note(whereabouts(volume, folder, ())))


async def with_contents(
    client: Client, view: View, loaded: Loaded, stack: StackSpec, tell: Tell, *, sends: bool
) -> StackSpec:
    """Return the stack with the digests of its large files, after sending them to the nodes.

    Without `sends`, only read-only files are read, to see whether they have changed.
    """
    digests: dict[Key, str] = {}
    present = {mount.content for mount in mounts_in(stack) if mount.kind is MountKind.PROJECT}
    for key, archive in _due(view, loaded, stack).items():
        if sends or key[0] is MountKind.PROJECT:
            with closing(archive):
                upload = _Upload(archive)
                digests[key] = await (
                    upload.send(client, present, tell) if sends else upload.digest(tell)
                )
        if sends and key[0] is MountKind.VOLUME:
            tell(
                note(
                    f"nodes keep this copy of {archive.name} to fill further volumes; once the "
                    f"service runs, `meshswarm image rm {short(digests[key])}` frees that space"
                )
            )

    def filled(spec: ServiceSpec) -> ServiceSpec:
        mounts = (
            evolve(mount, content=digests.get((mount.kind, mount.project_path), mount.content))
            for mount in spec.task.mounts
        )
        return evolve(spec, task=evolve(spec.task, mounts=tuple(mounts)))

    return with_services(stack, filled) if digests else stack


def _due(view: View, loaded: Loaded, stack: StackSpec) -> dict[Key, FolderArchive]:
    """Return the large paths that must be sent: read-only ones, and those of unused volumes."""
    holders = holders_of(view)
    large = {mount.project_path for use in loaded.folders for mount in use.mounts if mount.content}
    return {
        (mount.kind, mount.project_path): FolderArchive(
            loaded.directory,
            ProjectPath(stack=stack.name, path=mount.project_path),
            is_exact=mount.kind is MountKind.VOLUME,
            withheld=loaded.withheld,
        )
        for mount in mounts_in(stack)
        if mount.kind is MountKind.PROJECT
        or (mount.project_path in large and mount.source not in holders)
    }


def _refuse_written(directory: str, folders: Iterable[ProjectPath]) -> None:
    """Raise `Conflict` if a running container of this host's engine may write to a folder."""
    project = Path(directory).resolve()
    paths = {
        project_path: path
        for project_path in folders
        if (path := (project / project_path.path).resolve()).is_dir()
    }
    mounted = list(_written_paths()) if paths else []
    for folder, path in paths.items():
        # A container that mounts a folder above the project, such as a CI job, is not its user.
        names = {
            name
            for name, source in mounted
            if source.is_relative_to(path)
            or (path.is_relative_to(source) and source.is_relative_to(project))
        }
        if names:
            raise Conflict(
                f"{folder} is in use by the running container {listed(sorted(names))}, so a copy "
                "could be damaged, and would lack later changes",
                hint=f"`docker compose stop` or `docker stop {' '.join(sorted(names))}`, then "
                "deploy again",
            )


def _written_paths() -> Iterator[tuple[str, Path]]:
    """Yield each running container of this host with each path that it may write.

    An engine on another host has other folders, and one that this user may not ask tells nothing.
    """
    host = default_address()
    if not host.startswith("unix://") or not os.access(host.removeprefix("unix://"), os.W_OK):
        return
    with closing(Engine(host, 1)) as engine, suppress(RuntimeFailure):  # it is not running
        for container in engine.containers({"status": ["running", "paused", "restarting"]}):
            for mount in container.get("Mounts") or ():
                if mount.get("Type") == "bind" and mount.get("RW"):
                    yield container["Names"][0].lstrip("/"), Path(mount["Source"]).resolve()


class _Upload:
    """One archive on its way to the nodes that keep it."""

    def __init__(self, archive: FolderArchive) -> None:
        self._archive, self._calls = archive, Calls("folder", 1)
        self._failure: MeshswarmError | None = None

    async def digest(self, tell: Tell) -> str:
        """Read the whole archive, and return the digest of its manifest."""
        return (await self._manifest(tell)).digest

    async def _manifest(self, tell: Tell) -> Manifest:
        archive, told_s = self._archive, time.monotonic()
        while await self._calls.finish(archive.read, archive.blob.size, HASHED_PIECES):
            if time.monotonic() - told_s >= TELL_S:
                told_s = time.monotonic()
                tell(info(f"{archive.name}: reading it: {size(archive.blob.size)}"))
        return Manifest(config=archive.blob, layers=(), platform="/", files=archive.name)

    async def read(self, blob: Blob, offset: int, count: int) -> list[bytes]:
        """Return up to `count` pieces of the archive."""
        try:
            if self._failure is None:
                return await self._calls.finish(self._archive.read, offset, count, blob)
        except MeshswarmError as error:
            self._failure = error
        raise self._failure

    async def send(self, client: Client, present: Container[str], tell: Tell) -> str:
        """Send the archive until at least one keeper has it, and return the manifest's digest."""
        name, view = self._archive.name, await client.read(Table.NODES, Table.MEMBERS)
        scope_of(client, view, name.stack)
        manifest = await self._manifest(tell)
        try:
            chain = dict.fromkeys(keepers_for(view, str(name)), False)
        except Conflict:
            if manifest.digest in present:  # low disks do not hold up a deploy of the same files
                return manifest.digest
            raise
        putting = PutImage(manifest=manifest, nodes=tuple(chain))
        await client.propose(putting)
        image = await client.row(Table.IMAGES, manifest.digest)
        if not isinstance(image, Image):
            raise Conflict(f"the copy of {name} was removed meanwhile", hint="deploy again")
        delivery = Delivery(client, view, chain, str(name), self, tell)
        await delivery.begin(image)
        try:
            await delivery.wait(image, len(chain))
        except* MeshswarmError as group:
            self._failure = self._failure or cast("MeshswarmError", group.exceptions[0])
        if self._failure is not None:
            raise self._failure
        for target in delivery.targets:
            if target.failure is not None:
                tell(warning(f"{target.name} did not get {name}: {target.failure.message}"))
        await client.propose(putting)  # a row without users is dropped some hours after its push
        return manifest.digest
