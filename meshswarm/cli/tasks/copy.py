"""`meshswarm cp`: copy files to and from a task, as a tar archive that is never whole in memory."""

import asyncio
import io
import os
import shlex
import tarfile
from pathlib import Path, PurePosixPath
from typing import Annotated

import typer
from attrs import frozen

from meshswarm.actions.services.names import full_name
from meshswarm.actions.task_selector import running_task
from meshswarm.calls.remote_pipe import RemotePipe
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.tasks.node_answer import pipe_to
from meshswarm.cli.terminal.complete import complete_task
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import options_of
from meshswarm.client import Client
from meshswarm.errors import Invalid, MeshswarmError, NotFound
from meshswarm.formats.copied_files import extract
from meshswarm.formats.wording import count as counted
from meshswarm.model.pipe import PipeKind, PipeRequest
from meshswarm.model.task import Task
from meshswarm.store.view import Table, View

BUFFER_BYTES = tarfile.BLOCKSIZE * 128
"""The size that is packed or unpacked at a time: one piece of a pipe."""


@frozen
class Place:
    """A path on this host or in a task."""

    path: str
    target: str | None = None
    """The name of the task, or None for this host."""


def parse(text: str) -> Place:
    """Parse `TASK:PATH`, or a path of this host. Write `./` before a local path with a colon."""
    target, colon, path = text.partition(":")
    if not colon or "/" in target or target in ("", "."):
        return Place(text)
    return Place(path or ".", target)


def landing(path: str, what_is_there: str, name: str) -> tuple[str, str]:
    """Return the directory and name under which `name` is written to `path`, like `cp` does.

    An existing directory gets the file inside it. Otherwise `path` is the new name, and its parent
    must exist.
    """
    if what_is_there == "directory" or path.endswith("/"):
        return path, name
    pure = PurePosixPath(path)
    return str(pure.parent), pure.name


def _no_stream(place: Place, *, is_out: bool) -> Invalid:
    """Return the error for `-`, which `docker cp` uses for a tar stream. `./-` is a file."""
    tar, path = ("-- tar -cf -" if is_out else "-- tar -xf - -C"), shlex.quote(place.path)
    flag = "" if is_out else "-i "
    return Invalid(
        "cp copies files, and neither reads nor writes a tar stream (`-`)",
        hint=f"meshswarm exec {flag}{place.target} {tar} {path}",
    )


def cp(
    ctx: typer.Context,
    source: Annotated[
        str,
        typer.Argument(
            metavar="[TASK:]FROM",
            help="The file or directory to copy.",
            autocompletion=complete_task,
        ),
    ],
    destination: Annotated[
        str,
        typer.Argument(
            metavar="[TASK:]TO",
            help="The place to copy to. Either FROM or TO begins with a task.",
            autocompletion=complete_task,
        ),
    ],
) -> None:
    """Copy files or directories to or from a running task.

    TASK is the id of a task, SERVICE.SLOT or SERVICE. For a plain process, paths are those of its
    host, and files are read and written as the user of the process. Copies do not keep the owner.
    Links are copied as links. `DIRECTORY/.` copies the content of a directory.

    Example: `meshswarm cp shop_web.1:/etc/nginx ./nginx`
    """
    options = options_of(ctx)
    there, here = parse(source), parse(destination)
    if (there.target is None) == (here.target is None):
        raise typer.BadParameter("one of them must be TASK:PATH", param_hint="FROM or TO")
    if "-" in (source, destination):
        raise _no_stream(there if there.target is not None else here, is_out=destination == "-")
    if there.target is not None:
        target = Path(here.path)
        what = "directory" if target.is_dir() else "file"
        name = "." if there.path.endswith("/.") else PurePosixPath(there.path).name or "root"
        parent, name = landing(here.path, what, name)
        if not Path(parent).is_dir():
            raise NotFound(f"there is no directory {parent}", hint=f"mkdir -p {parent}")
        count = ask(options, lambda client: _fetch(client, there, Path(parent), name))
        say(f"{counted(count, 'file')} copied to {Path(parent) / name}")
    else:
        local = Path(there.path)
        if not os.path.lexists(local):
            raise NotFound(f"there is no file or directory {local}")
        name = local.name if local.is_symlink() else local.resolve().name
        if there.path.endswith("/."):
            local, name = local.resolve(), "."
        count, path = ask(options, lambda client: _bring(client, local, name, here))
        say(f"{counted(count, 'file')} copied to {here.target}:{path}")


async def _fetch(client: Client, there: Place, parent: Path, name: str) -> int:

    view, task = await _task_of(client, there)
    async with pipe_to(
        client, view, task, PipeRequest(kind=PipeKind.READ, path=there.path)
    ) as pipe:
        reader = Reader(pipe, asyncio.get_running_loop())
        count = await asyncio.to_thread(unpack, reader, parent, name)
        await _finished(pipe, reader.said, there.path)
    return count


async def _bring(client: Client, local: Path, name: str, there: Place) -> tuple[int, str]:
    """Copy files to the task, and return their number and the path of the copy."""
    view, task = await _task_of(client, there)
    async with pipe_to(
        client, view, task, PipeRequest(kind=PipeKind.STAT, path=there.path)
    ) as pipe:
        what = await _finished(pipe, bytearray(), there.path)
    directory, name = landing(there.path, what, name)
    async with pipe_to(
        client, view, task, PipeRequest(kind=PipeKind.WRITE, path=directory)
    ) as pipe:
        writer = Writer(pipe, asyncio.get_running_loop())
        async with asyncio.TaskGroup() as group:
            packing = group.create_task(asyncio.to_thread(pack, local, name, writer), name="pack")
            await _finished(pipe, bytearray(), directory)
    return packing.result(), str(PurePosixPath(directory) / name)


async def _task_of(client: Client, place: Place) -> tuple[View, Task]:
    view = await client.read(Table.SERVICES, Table.TASKS, Table.NODES, Table.STACKS)
    return view, running_task(view, full_name(view, place.target or ""))


async def _finished(pipe: RemotePipe, said: bytearray, path: str) -> str:
    """Return the output on stdout until the end, and raise the error that the other end reports."""
    came = bytearray()
    while pipe.exit_code is None and (output := await pipe.read()) is not None:
        (said if output.stream == "stderr" else came).extend(output.data)
    if pipe.exit_code:
        message = (
            said.decode(errors="replace").strip()
            or f"the copy failed with exit code {pipe.exit_code}"
        )
        raise MeshswarmError(message, where=path)
    for line in said.decode(errors="replace").splitlines():
        say(f"warning: {line}")
    return came.decode(errors="replace")


# A thread packs or unpacks, and the event loop moves the bytes.
class Reader(io.RawIOBase):
    """The output of a pipe as a file, for the thread that unpacks."""

    def __init__(self, pipe: RemotePipe, loop: asyncio.AbstractEventLoop) -> None:
        self._pipe = pipe
        self._loop = loop
        self._rest = b""
        self.said = bytearray()

    def readable(self) -> bool:
        """Return True."""
        return True

    def read(self, size: int = -1) -> bytes:
        """Return `size` bytes, or fewer at the end."""
        found = bytearray()
        while size < 0 or len(found) < size:
            if not self._rest:
                if self._pipe.exit_code is not None:
                    break
                output = asyncio.run_coroutine_threadsafe(self._pipe.read(), self._loop).result()
                if output is None:
                    break
                if output.stream == "stderr":
                    self.said.extend(output.data)
                    continue
                self._rest = output.data
            wanted = len(self._rest) if size < 0 else size - len(found)
            found += self._rest[:wanted]
            self._rest = self._rest[wanted:]
        return bytes(found)


class Writer(io.RawIOBase):
    """The input of a pipe as a file, for the thread that packs."""

    def __init__(self, pipe: RemotePipe, loop: asyncio.AbstractEventLoop) -> None:
        self._pipe = pipe
        self._loop = loop

    def writable(self) -> bool:
        """Return True."""
        return True

    def write(self, data: object) -> int:
        """Write the data, and return when the other end has accepted it."""
        if self._pipe.exit_code is not None:
            raise BrokenPipeError
        piece = bytes(data)  # type: ignore[call-overload]
        asyncio.run_coroutine_threadsafe(self._pipe.write(piece), self._loop).result()
        return len(piece)

    def end(self) -> None:
        """Tell the other end that there is no more data."""
        asyncio.run_coroutine_threadsafe(self._pipe.end_input(), self._loop).result()


def unpack(reader: Reader, parent: Path, name: str) -> int:
    """Unpack an archive with one root, rename the root to `name`, and count the files."""
    count = 0
    try:
        with tarfile.open(fileobj=reader, mode="r|", bufsize=BUFFER_BYTES) as archive:
            for member in archive:
                _, slash, rest = member.name.partition("/")
                member.name = name + slash + rest
                if member.islnk():  # links to a file in the archive need the new root, too
                    member.linkname = f"{name}/{member.linkname.partition('/')[2]}"
                if extract(archive, member, parent):
                    count += not member.isdir()
                else:
                    say(f"warning: {member.name} is a device, and is left out")
    except tarfile.ReadError:
        if not reader.said:  # otherwise the text on stderr is a better explanation
            raise MeshswarmError("the node did not send a tar archive") from None
    except (tarfile.TarError, OSError) as error:
        raise MeshswarmError(f"cannot write to {parent}: {error}") from error
    return count


def pack(source: Path, name: str, writer: Writer) -> int:
    """Write the archive of `source`, with the root `name`, and return the number of files."""
    count = 0

    def anonymous(member: tarfile.TarInfo) -> tarfile.TarInfo:
        nonlocal count
        count += not member.isdir()
        member.uid, member.gid, member.uname, member.gname = 0, 0, "", ""
        return member

    try:
        with tarfile.open(fileobj=writer, mode="w|", bufsize=BUFFER_BYTES) as archive:
            archive.add(source, arcname=name, filter=anonymous)
        writer.end()
    except BrokenPipeError:  # the other end has sent the reason
        pass
    except OSError as error:
        raise MeshswarmError(f"cannot read {source}: {error}") from error
    return count
