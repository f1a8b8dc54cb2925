"""Check the folders that a deploy takes from this host, and stream the large ones to the nodes.

An archive travels like an image's blob. The stack is proposed only when a node has all of it, so an
interrupted deploy changes no service, and the next one goes on where the upload ended.
"""

import asyncio
import hashlib
import os
import stat
import tarfile
import time
from collections.abc import Container, Generator, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import cast

from attrs import evolve

from meshswarm.actions.checks.colocation import names_in
from meshswarm.actions.events import Tell, info, note, warn, warning
from meshswarm.actions.images.delivery import Delivery, keepers_for
from meshswarm.actions.images.scope import scope_of
from meshswarm.actions.stacks.folder_volumes import (
    folder_volumes,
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
from meshswarm.model.image import PIECE_BYTES, Blob, Image, Manifest, ProjectPath, short
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import ARCHIVE_ROOT, SINGLE_FILE, MountKind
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
    """Say where the data of each folder lies. Raise `Conflict` if a folder cannot be taken."""
    warn(tell, warnings_of_parts(view, loaded))
    if loaded.withheld:
        project = await asyncio.to_thread(os.path.realpath, loaded.directory)
        files = listed(
            sorted(str(Path(file).relative_to(project, walk_up=True)) for file in loaded.withheld)
        )
        why = "which only the folder's default stack uses for variables and secrets"
        tell(note(f"the folders of {stack.name} are sent without {files}, {why}"))
    holders, volumes = holders_of(view), folder_volumes(loaded, stack)
    due = _due(view, loaded, stack)
    if not writers_stop and (new := new_volumes(view, loaded, stack)):
        await asyncio.to_thread(_refuse_written, loaded.directory, new.values())
    for (kind, _), archive in due.items():
        total = await asyncio.to_thread(archive.size)
        if kind is MountKind.VOLUME:
            tell(info(f"{archive.name} ({size(total)}) is copied to the cluster once"))
    large = {mount.source for mount in mounts_in(loaded.spec) if mount.content}
    for volume, folder in volumes.items():
        text = whereabouts(volume, folder, holders.get(volume, ()))
        is_left = volume in holders and volume in large
        tell(note(f"{text}, and is not sent" if is_left else text))
        if volume in holders and not names_in(view, stack.name):
            kept = (
                f"if {folder} has changed since an earlier deploy copied it, the stack does not "
                "get those changes"
            )
            tell(warning(kept))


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


# --- a large file or folder as a tar archive ------------------------------------------------------
# The archive is read piece by piece, and these calls block. It is never stored, but made once for
# its digest and again for the upload. If the two differ, somebody has written to the folder.

_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}


class FolderArchive:
    """The archive of a path. With `is_exact` it has owners, modes, times and hard links.

    Otherwise it depends only on names, contents and executable bits, as for small files.
    It lacks the files in `withheld`, which are absolute paths without links.
    Methods raise `Conflict` if the path cannot be read whole, or changes meanwhile.
    """

    def __init__(
        self, directory: str, name: ProjectPath, *, is_exact: bool, withheld: Container[str] = ()
    ) -> None:
        self.name, self._is_exact, self._withheld = name, is_exact, withheld
        self.path = Path(directory, name.path).resolve()
        self._pieces = self._cut()
        self._hash, self._offset = hashlib.sha256(), 0

    def close(self) -> None:
        """Close the file that is being read."""
        self._pieces.close()

    def size(self) -> int:
        """Return the bytes in all files, after a check that each can be opened."""
        total = 0
        with self._translated():
            for path, member in self._members():
                if member.isreg():
                    os.close(_open(str(path), os.O_RDONLY))
                    total += member.size
        return total

    @property
    def blob(self) -> Blob:
        """Return digest and size of the archive up to the end of the last `read`."""
        return Blob(f"sha256:{self._hash.hexdigest()}", self._offset)

    def read(self, offset: int, count: int, whole: Blob | None = None) -> list[bytes]:
        """Return up to `count` pieces. At the end, fail unless the archive equals `whole`."""
        if offset < self._offset:
            self.close()
            self._pieces, self._hash, self._offset = self._cut(), hashlib.sha256(), 0
        found: list[bytes] = []
        with self._translated():
            while len(found) < count and (piece := next(self._pieces, b"")):
                self._hash.update(piece)
                if rest := piece[max(0, offset - self._offset) :]:
                    found.append(rest)
                self._offset += len(piece)
        if whole and (len(found) < count or self._offset >= whole.size) and self.blob != whole:
            raise self._changed()
        return found

    def _cut(self) -> Generator[bytes]:
        """Yield the archive in pieces of equal size, but for the last one."""
        waiting = bytearray()
        for part in self._parts():
            waiting += part
            while len(waiting) >= PIECE_BYTES:
                yield bytes(waiting[:PIECE_BYTES])
                del waiting[:PIECE_BYTES]
        if waiting:
            yield bytes(waiting)

    def _parts(self) -> Iterator[bytes]:
        for path, member in self._members():
            yield member.tobuf(tarfile.PAX_FORMAT if member.pax_headers else tarfile.GNU_FORMAT)
            if left := member.size:
                with open(path, "rb", buffering=0, opener=_open) as file:
                    while left and (part := file.read(min(left, PIECE_BYTES))):
                        left -= len(part)
                        yield part
                    if left or file.read(1):
                        raise self._changed()
                yield bytes(-member.size % tarfile.BLOCKSIZE)
        yield bytes(2 * tarfile.BLOCKSIZE)

    def _members(self) -> Iterator[tuple[Path, tarfile.TarInfo]]:
        """Yield each path with its header, a folder before its content."""
        root = tarfile.TarInfo(ARCHIVE_ROOT)
        root.type, root.mode = tarfile.DIRTYPE, 0o755
        waiting, linked = [(self.path, ARCHIVE_ROOT)], dict[tuple[int, int], str]()
        # The stack's name gives equal files of two stacks different digests, and so owners.
        comment = {"comment": self.name.stack}
        if not self.path.is_dir():
            root.pax_headers, waiting = comment, [(self.path, f"{ARCHIVE_ROOT}/{SINGLE_FILE}")]
            yield self.path, root
        while waiting:
            path, name = waiting.pop()
            if str(path) in self._withheld:
                continue
            found = path.lstat()
            if stat.S_ISSOCK(found.st_mode) and self._is_exact:
                continue  # the program that listens there makes a new one
            member = self._member(path, name, found)
            if name == ARCHIVE_ROOT:
                member.pax_headers = comment
            if member.isdir():
                waiting += (
                    (child, f"{name}/{child.name}") for child in sorted(path.iterdir())[::-1]
                )
            elif member.isreg() and found.st_nlink > 1 and self._is_exact:
                first = linked.setdefault((found.st_dev, found.st_ino), name)
                if first != name:
                    member.type, member.linkname, member.size = tarfile.LNKTYPE, first, 0
            yield path, member

    def _member(self, path: Path, name: str, found: os.stat_result) -> tarfile.TarInfo:
        member, kind = tarfile.TarInfo(name), _TYPES.get(stat.S_IFMT(found.st_mode))
        if kind is None or (kind == tarfile.FIFOTYPE and not self._is_exact):
            raise Conflict(
                f"{self.name} has {str(path)!r}, which is neither file nor folder",
                hint="remove that, or write the absolute path that the folder has on the nodes",
            )
        member.type = kind
        member.size = found.st_size if member.isreg() else 0
        member.linkname = os.readlink(path) if member.issym() else ""
        if self._is_exact:
            member.mode, member.mtime = stat.S_IMODE(found.st_mode), int(found.st_mtime)
            member.uid, member.gid = found.st_uid, found.st_gid
        elif member.isdir():
            member.mode = 0o755
        else:
            member.mode = 0o555 if found.st_mode & stat.S_IXUSR else 0o444
        return member

    def _changed(self) -> Conflict:
        return Conflict(
            f"{self.name} changed while it was read",
            hint="stop the program that writes to it, and deploy again",
        )

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError as error:
            raise self._changed() from error
        except OSError as error:
            is_denied = isinstance(error, PermissionError)
            raise Conflict(
                f"{self.name} cannot be read whole: {error}",
                hint="deploy as a user who may read all of it, for example with `sudo -E`"
                if is_denied
                else "repair or remove that file, and deploy again",
            ) from error


def _open(path: str, flags: int) -> int:
    """Open a file, but neither follow a link nor wait for a pipe that has taken its place."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)
