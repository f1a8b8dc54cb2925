"""Keep the configs and secrets of this node's tasks as files in memory.

    HOME/NODE_ID/docker/TASK_ID/files/0 1 2 ...          mounted into the container
    HOME/NODE_ID/process/TASK_ID/files/secrets/NAME      read by the process directly
                                /files/configs/NAME
                                /placed                  which contents are there, not themselves

*Invariant:* HOME is in memory (tmpfs) and belongs to the agent alone. The files of a task are
removed once it has ended. A file is replaced in one step, so readers see either the old or the new
one. A folder comes as a tar archive, and is also replaced in one step.
"""

import io
import os
import posixpath
import shutil
import tarfile
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from pathlib import Path, PurePosixPath

from attrs import frozen

from meshswarm.agent.files.files_dir import FilesRoot, disk_failures
from meshswarm.agent.filled_placeholders import values_on_node
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.runtimes.process import launch_spec
from meshswarm.errors import MeshswarmError
from meshswarm.formats import codec, placeholders
from meshswarm.formats.placeholders import BadTemplate, Lookup
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.file import FOLDERS, FileForm, FileKind, FileUse
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.task import Reason
from meshswarm.store.assignments import Assignment

PARALLEL = 2
"""How many tasks' files are written or removed at once."""

Fetch = Callable[[FileUse], Awaitable[bytes]]
"""Gets the content of a file from a manager; raises `MeshswarmError`."""


def place_of(number: int, use: FileUse, kind: RuntimeKind) -> str:
    """Return the file's path within its task's directory of files."""
    if kind is RuntimeKind.DOCKER:
        return str(number)
    return f"{use.kind.value}s/{use.target}"


@frozen
class _Placed:
    """The content of the file `placed`."""

    files: tuple[FileUse, ...]


class FileStore:
    """Puts the files of tasks in place and removes them."""

    def __init__(
        self,
        root: FilesRoot,
        fetch: Fetch,
        calls: Callable[[str, int], Calls] = Calls,
        node_name: str = "",
    ) -> None:
        self._node_name = node_name
        self._root = root
        self._fetch = fetch
        self._calls = calls("files of tasks", PARALLEL)

    async def place(self, assignment: Assignment) -> bool:
        """Put exactly the task's files in place; return whether they differ from what was last
        noted.

        :raises RuntimeFailure: FILES_UNAVAILABLE if no manager provides them, MOUNT_FAILED if they
        cannot be written.
        """
        task_id, spec = assignment.task.id, assignment.spec
        if self._placed(spec.runtime, task_id) == spec.files:
            return False
        contents = [await self._content(use) for use in spec.files]
        await self._calls.finish(self._write, assignment, contents)
        return True

    def note(self, assignment: Assignment) -> None:
        """Note that the task's files are in place, and that the task was notified of the change."""
        directory = self._root.of(assignment.spec.runtime, assignment.task.id)
        if assignment.spec.files:
            with disk_failures():
                _write(directory / "placed", codec.encode(_Placed(assignment.spec.files)), 0o600)

    async def drop(self, task_id: TaskId) -> None:
        """Remove a task's files, if it has any."""
        if any(self._root.of(kind, task_id).exists() for kind in RuntimeKind):
            await self._calls.finish(self._drop, task_id)

    async def sweep(self, keep: Collection[TaskId]) -> None:
        """Remove the files of all tasks that are not in `keep`."""
        await self._calls.finish(self._sweep, frozenset(keep))

    def _drop(self, task_id: TaskId) -> None:
        for kind in RuntimeKind:
            shutil.rmtree(self._root.of(kind, task_id), ignore_errors=True)

    def _sweep(self, keep: Collection[TaskId]) -> None:
        for _, task_id in list(self._root.task_ids()):
            if task_id not in keep:
                self._drop(task_id)

    def _placed(self, kind: RuntimeKind, task_id: TaskId) -> tuple[FileUse, ...]:
        try:
            data = (self._root.of(kind, task_id) / "placed").read_bytes()
            return codec.decode(data, _Placed).files
        except OSError, codec.Undecodable:
            return ()

    async def _content(self, use: FileUse) -> bytes:
        try:
            return await self._fetch(use)
        except MeshswarmError as error:
            what = f"{use.kind.value} {use.source}"
            message = f"no manager provides {what}: {error.message}"
            raise RuntimeFailure(Reason.FILES_UNAVAILABLE, message) from error

    def _write(self, assignment: Assignment, contents: list[bytes]) -> None:
        """Write the wanted files, then remove all others; raise `RuntimeFailure` if that fails."""
        contents = filled_contents(assignment, contents, self._node_name)
        with disk_failures():
            self._write_all(assignment, contents)

    def _write_all(self, assignment: Assignment, contents: list[bytes]) -> None:
        task_id, spec = assignment.task.id, assignment.spec
        self._root.make()
        directory = self._root.of(spec.runtime, task_id)
        files = self._root.files(spec.runtime, task_id)
        owner = _owner(spec)
        for made in (directory, files):
            _make_directory(made, spec.runtime, owner)
        # Without this file the content counts as unknown, in case this process or the memory is
        # lost now.
        (directory / "placed").unlink(missing_ok=True)
        wanted: set[Path] = set()
        for number, use, content in joined(spec.files, contents):
            path = files / place_of(number, use, spec.runtime)
            if path.parent != files:
                _make_directory(path.parent, spec.runtime, owner)
            if use.form is FileForm.FOLDER:
                replace(path, content)
            else:
                clear(path)
                _write_for(path, content, use, spec.runtime, owner)
            wanted.add(path)
        for path in sorted(files.rglob("*")):
            if path.is_file() and wanted.isdisjoint((path, *path.parents)):
                path.unlink()


def _owner(spec: TaskSpec) -> tuple[int, int] | None:
    """Return the owner of a process's files; None for the agent's own user."""
    if spec.runtime is not RuntimeKind.PROCESS:
        return None
    user = launch_spec.user_of(spec)
    return None if user is None else (user.uid, user.gid)


def _make_directory(path: Path, kind: RuntimeKind, owner: tuple[int, int] | None) -> None:
    """Create a directory that the task can enter and only the agent can change."""
    path.mkdir(exist_ok=True)
    if kind is RuntimeKind.DOCKER:
        path.chmod(0o755)
    elif owner is not None:
        os.chown(path, -1, owner[1])
        path.chmod(0o750)
    else:
        path.chmod(0o700)


def _write_for(
    path: Path, content: bytes, use: FileUse, kind: RuntimeKind, owner: tuple[int, int] | None
) -> None:
    mode = use.mode
    if mode is None:
        mode = 0o444 if kind is RuntimeKind.DOCKER else 0o400
    uid, gid = owner or (None, None)
    if kind is RuntimeKind.DOCKER and os.geteuid() == 0:
        uid, gid = 0, 0
    _write(
        path,
        content,
        mode,
        uid if use.uid is None else use.uid,
        gid if use.gid is None else use.gid,
    )


def _write(
    path: Path, content: bytes, mode: int, uid: int | None = None, gid: int | None = None
) -> None:
    """Replace a file in one step. It has its mode and owner from the start."""
    temporary = path.with_name(f".{path.name}.new")
    temporary.unlink(missing_ok=True)
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW, 0o600)
    try:
        with open(descriptor, "wb") as file:
            file.write(content)
            if uid is not None or gid is not None:
                os.fchown(descriptor, -1 if uid is None else uid, -1 if gid is None else gid)
            os.fchmod(descriptor, mode)
        temporary.replace(path)
    except OSError:
        temporary.unlink(missing_ok=True)
        raise


def filled_contents(assignment: Assignment, contents: Sequence[bytes], node: str) -> list[bytes]:
    """Return the content of each file on the node with this name.

    A template can read only the task's own variables, configs and secrets.

    :raises RuntimeFailure: if a template cannot be filled in.
    """
    task, spec = assignment.task, assignment.spec
    values = values_on_node(task, task.node_id or NodeId(""), node)
    files = list(zip(spec.files, contents, strict=True))
    by_target = {(use.kind, _path(use.kind, use.target)): content for use, content in files}

    def value_of(lookup: Lookup) -> bytes:
        if lookup.name in values:
            return values[lookup.name].encode()
        if lookup.name == "env":
            return placeholders.filled(spec.environment.get(lookup.argument, ""), values).encode()
        kind = FileKind(lookup.name)
        if (content := by_target.get((kind, _path(kind, lookup.argument)))) is None:
            raise BadTemplate(f"the service has no {kind.value} at {lookup.argument[:80]!r}")
        return content

    found = []
    for use, content in files:
        try:
            found.append(
                placeholders.filled_template(content, value_of) if use.is_template else content
            )
        except (BadTemplate, placeholders.UnknownPlaceholder) as error:
            message = f"{use.kind.value} {use.source}: {error}"
            raise RuntimeFailure(Reason.MOUNT_FAILED, message) from error
    return found


def _path(kind: FileKind, target: str) -> str:
    return posixpath.normpath(posixpath.join(FOLDERS[kind], target))


def joined(
    uses: Iterable[FileUse], contents: Iterable[bytes]
) -> Iterator[tuple[int, FileUse, bytes]]:
    """Yield each file with its number and whole content. The pieces of large files are joined."""
    pieces: list[tuple[int, FileUse, list[bytes]]] = []
    for number, (use, content) in enumerate(zip(uses, contents, strict=True)):
        if use.form is FileForm.MORE and pieces:
            pieces[-1][2].append(content)
        else:
            pieces.append((number, use, [content]))
    for number, use, parts in pieces:
        yield number, use, b"".join(parts)


def replace(path: Path, archive: bytes) -> None:
    """Unpack the archive at the path, in place of the folder that is there.

    :raises RuntimeFailure: if the archive cannot be read, or names a path outside the folder.
    """
    temporary = path.with_name(f".{path.name}.new")
    clear(temporary)
    temporary.mkdir()
    try:
        with tarfile.open(fileobj=io.BytesIO(archive)) as packed:
            _unpack(packed, temporary)
    except tarfile.TarError as error:
        clear(temporary)
        message = f"a folder of the project cannot be unpacked: {error}"
        raise RuntimeFailure(Reason.MOUNT_FAILED, message) from error
    temporary.chmod(0o755)
    clear(path)
    temporary.rename(path)


def clear(path: Path) -> None:
    """Remove the folder at the path, if there is one."""
    if path.is_dir():
        shutil.rmtree(path)


def _unpack(packed: tarfile.TarFile, folder: Path) -> None:
    """Write the archive's members into an empty folder.

    Files get the present time, since web servers use it to see that content has changed. Links come
    last and the deepest first, so nothing is ever written through a link.
    """
    links: list[tarfile.TarInfo] = []
    for member in packed:
        path = _within(folder, member.name)
        if member.isdir():
            path.mkdir(parents=True, exist_ok=True)
            path.chmod(0o755)
        elif member.issym():
            links.append(member)
        elif (content := packed.extractfile(member)) is not None:
            path.parent.mkdir(parents=True, exist_ok=True)
            with content, path.open("xb") as file:
                shutil.copyfileobj(content, file)
            path.chmod(member.mode & 0o777)
    for link in sorted(links, key=_depth, reverse=True):
        os.symlink(link.linkname, _within(folder, link.name))


def _within(folder: Path, name: str) -> Path:
    parts = PurePosixPath(name).parts
    if name.startswith("/") or ".." in parts:
        raise tarfile.TarError(f"{name!r} is outside of it")
    return folder.joinpath(*parts)


def _depth(member: tarfile.TarInfo) -> int:
    return member.name.count("/")
