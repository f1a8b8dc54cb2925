"""Read a volume as a tar stream, write such a stream into a volume, and run the commands of dumps.

The members are named `./PATH`, and the first is the volume's own folder. An agent that can reach
the engine's folders uses `folders`; any other uses the engine's archive API.
"""

import asyncio
import os
import shutil
import socket
import tarfile
from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import Runtime, RuntimeFailure
from meshswarm.agent.volumes import folders, host_folders, merging
from meshswarm.errors import Conflict, Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.formats.wording import plain_line
from meshswarm.ids import ClusterId, NodeId, ServiceId, TaskId
from meshswarm.model.backup_messages import TaskCommand
from meshswarm.model.host_data import device_path, is_path
from meshswarm.model.pipe import PipeKind, PipeRequest
from meshswarm.model.task import Reason
lazy from meshswarm.agent.runtimes.docker.volumes.volume_engine import VolumeEngine

PIECE_BYTES = 256 << 10

MAX_STREAMS = 8
"""How many volumes a node reads or writes at once. Further streams are refused."""

_END = bytes(2 * tarfile.BLOCKSIZE)


class VolumeData:
    """The data of the volumes in the engine at `host`, if any. All errors are `MeshswarmError`s."""

    def __init__(
        self, host: str | None, cluster_id: ClusterId, node_id: NodeId, node_name: str
    ) -> None:
        self._host, self._ids, self.node_name = host, (cluster_id, node_id), node_name
        self._calls = Calls("volume", MAX_STREAMS)
        self._connecting = asyncio.Lock()
        self._connected: VolumeEngine | None = None
        self._root: Path | None = None
        self._streams = 0
        self._deletions: WeakValueDictionary[str, asyncio.Event] = WeakValueDictionary()
        """Tells the readers of a volume that a move or restore deletes its files."""
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self.await_log: Callable[[str], None] = lambda container: None

    def turn(self, name: str) -> asyncio.Lock:
        """Return the lock by which backups take turns, so that none reads a half-written dump."""
        return self._turns.setdefault(name, asyncio.Lock())

    async def place_of(self, name: str) -> Path | None:
        """Return the folder with the volume's data; None if only the engine can reach it."""
        found = await self._inspect(name)
        bound = device_path(found.get("Options") or {}) if found["Driver"] == "local" else ""
        is_elsewhere = bound and self._root and not folders.is_plain(found)
        return Path(bound) if is_elsewhere else await self._folder(name)

    async def folder_of(self, name: str) -> Path:
        """Return the folder with the data of a volume or path. Raises `Conflict` without one."""
        if (folder := Path(name) if is_path(name) else await self.place_of(name)) is None:
            raise self._unreachable()
        return folder

    def _unreachable(self) -> Conflict:
        return Conflict(
            f"{self.node_name} cannot reach its engine's folders",
            hint="restore onto a node that runs as root beside its engine",
        )

    async def own_names(self) -> list[str]:
        """Return the volumes that this node has created; none if it has no engine."""
        return [] if self._host is None else await self._call((await self.engine()).own_volumes)

    async def unnamed_of(self, service_id: ServiceId) -> dict[str, str]:
        """Return the unnamed volumes of the service's first slot, by their mount targets."""
        return await self._call((await self.engine()).unnamed_of, service_id)

    async def labels(self, name: str) -> dict[str, str] | None:
        """Return the volume's labels; None if there is no such volume."""
        found = await self._call((await self.engine()).volume, name)
        return None if found is None else dict(found.get("Labels") or {})

    async def create(self, name: str, labels: Mapping[str, str]) -> None:
        """Create a volume, unless it exists."""
        await self._call((await self.engine()).make_volume, name, labels)

    async def remove(self, name: str) -> None:
        """Remove a volume, if it exists, and the ended containers of tasks that mount it."""
        engine = await self.engine()
        for container in await self.check_unused(name):
            await self._call(engine.remove_ended, container)
        self._warn_readers(name)
        await self._call(engine.drop_volume, name)
        if await self.labels(name) is not None:
            raise Unavailable(f"{name} on {self.node_name} is still in use")

    async def empty(self, name: str) -> None:
        """Delete the files of an unused volume, if this process can reach its folder."""
        await self.check_unused(name)
        if (folder := await self._folder(name)) is not None:
            self._warn_readers(name)
            await self._call(folders.empty, folder)

    def next_deletion(self, name: str) -> asyncio.Event:
        """Return an event that is set before a move or restore deletes the volume's files."""
        return self._deletions.setdefault(name, asyncio.Event())

    def _warn_readers(self, name: str) -> None:
        if (deletion := self._deletions.pop(name, None)) is not None:
            deletion.set()

    async def create_own(self, name: str) -> None:
        """Create a volume with this node's labels, which allow pruning it."""
        await self.create(name, (await self.engine()).own_labels)

    async def create_retained(self, name: str) -> None:
        """Create the volume for data that a restore replaces, which Docker's `prune` must spare."""
        engine = await self.engine()
        options = folders.unprunable_options(self._root, name) if self._root else None
        await self._call(engine.make_volume, name, engine.own_labels, options)

    async def check_unused(self, name: str, *, may_run: bool = False) -> list[str]:
        """Return the containers of this node's tasks that mount the volume.

        :raises Conflict: if another container mounts it.
        :raises Unavailable: if one of the tasks runs, unless they `may_run`.
        """
        engine = await self.engine()
        return await self._call(engine.tasks_mounting, name, may_run)

    async def check_plain(self, name: str) -> None:
        """Raise unless the volume exists, and its data lies in the engine's folder or a pool."""
        found = await self._inspect(name)
        if not folders.is_plain(found) and not folders.in_group(found):
            raise Invalid(
                f"{name} on {self.node_name} has a driver or options that keep its data outside "
                "the engine"
            )

    async def is_in_volume_group(self, name: str) -> bool:
        """Return whether the volume's data lies in this node's pool."""
        return folders.in_group(await self._inspect(name)) is not None

    async def former_pool(self, name: str) -> Path | None:
        """Return the pool that the volume shows, if an earlier cluster on this host has left it."""
        found = await self._call((await self.engine()).volume, name)
        if found is None or (folder := folders.in_group(found)) is None:
            return None
        pool = folder.parents[4]
        return None if pool.parent.name.startswith(f"{self._ids[0]}-") else pool

    async def size(self, name: str) -> int | None:
        """Return the volume's size in bytes; None if only the engine can reach its folder."""
        folder = await self._folder(name)
        return None if folder is None else await self._call(folders.size_of, folder)

    async def free_bytes(self) -> int | None:
        """Return the free bytes for volumes; None if only the engine can reach their folder."""
        await self.engine()
        return (await self._call(shutil.disk_usage, self._root)).free if self._root else None

    @asynccontextmanager
    async def reading(
        self, name: str | Path, *, is_still: bool = False, paths: Sequence[str] = ()
    ) -> AsyncIterator[AsyncIterator[bytes]]:
        """Yield the pieces of the volume's archive. They end with an error unless it is complete.

        With `is_still`, a file that is seen to change is an error too. A `Path` names a folder
        in place of a volume. With `paths`, the archive has only these files and folders.
        """
        engine, folder = await self.engine(), await self._folder(name)
        pack = partial(engine.pack, str(name))
        if folder is not None:
            pack = partial(folders.pack, folder, is_still, paths=paths)
        elif paths:
            raise self._unreachable()

        async def pieces() -> AsyncIterator[bytes]:
            tail = b""
            while piece := await _receive(ours):
                tail = _tail(tail, piece)
                yield piece
            await asyncio.shield(packed)
            if tail != _END:
                raise Unavailable(f"the archive of {name} on {self.node_name} is cut off")

        async with self._stream(pack, f"cannot read {name}") as (ours, packed):
            yield pieces()

    async def write(self, name: str | Path, pieces: AsyncIterable[bytes]) -> None:
        """Unpack an archive into an empty volume, and wait until the data is on the disk."""
        engine, folder = await self.engine(), await self._folder(name)

        def unpack(source: socket.socket) -> None:
            if folder is not None:
                folders.unpack(folder, source)
            else:
                engine.unpack(str(name), source)
                os.sync()
            while source.recv(PIECE_BYTES):  # the padding after the archive's end
                pass

        loop, tail = asyncio.get_running_loop(), b""
        async with self._stream(unpack, f"cannot write {name}") as (ours, unpacked):
            with suppress(ConnectionError):  # `unpacked` has the reason
                async for piece in pieces:
                    tail = _tail(tail, piece)
                    await loop.sock_sendall(ours, piece)
                    await asyncio.sleep(0)
                ours.shutdown(socket.SHUT_WR)
            await asyncio.shield(unpacked)
        if tail != _END:
            raise Invalid(f"the archive for {name} is cut off")

    async def replace(self, name: str, staged: str) -> None:
        """Give an unused volume the content of `staged`. An interrupted call can be repeated."""
        source, labels = await self._folder(staged), await self.labels(name)
        if labels is None:
            labels = await self.labels(staged) or {}
        await self.check_unused(name)
        self._warn_readers(name)
        if source is None:  # the engine cannot delete single files
            if await self.labels(name) is not None and await self._folder(name):
                raise Conflict(f"{name} has a standby, and a restore of it needs GNU tar")
            await self.remove(name)
        await self.create(name, labels)
        if source is not None and (folder := await self._folder(name)) is not None:
            is_in_volume_group = await self.is_in_volume_group(name)
            await self._call(
                folders.replace_in_volume_group if is_in_volume_group else folders.replace,
                folder,
                source,
            )
            return
        async with self.reading(staged) as pieces:
            await self.write(name, pieces)

    async def swap(self, name: str, folder: Path, transfer_id: str) -> None:
        """Give a path, or the folder that a volume binds, its staged data (`host_folders`)."""
        self._warn_readers(name)
        await self._call(host_folders.swap, folder, transfer_id)

    async def graft(
        self, name: str, source: str, paths: Sequence[str], in_use: bool = False
    ) -> None:
        """Copy `paths` from `source` into a volume or path. Skip missing paths."""
        self._warn_readers(name)
        places = await self.folder_of(name), await self.folder_of(source)
        await self._call(folders.graft, *places, paths, in_use)

    async def merge(
        self, name: str, part: str, origin: str, progress: Callable[[int], None]
    ) -> merging.Merged:
        """Move the files of the volume `part` into a volume that may be in use (`merging`)."""
        places = await self.folder_of(name), await self.folder_of(part)
        return await self._call(merging.merge, *places, origin, progress)

    @asynccontextmanager
    async def _stream(
        self, work: Callable[[socket.socket], None], failure: str
    ) -> AsyncIterator[tuple[socket.socket, asyncio.Future[None]]]:
        """Run `work` in a thread with one end of a connection; yield the other, and the result.

        The work has ended when the block is left, so it cannot disturb a later attempt.
        """
        if self._streams >= MAX_STREAMS:
            raise Unavailable(f"{self.node_name} is copying {MAX_STREAMS} volumes, the limit")
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        for end in (ours, theirs):
            end.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 4 * PIECE_BYTES)

        def run() -> None:
            with theirs, translated(f"{failure} on {self.node_name}"):
                work(theirs)

        thread = ThreadPoolExecutor(1, "volume stream")
        done = asyncio.wrap_future(thread.submit(run))
        thread.shutdown(wait=False)
        self._streams += 1
        try:
            yield ours, done
        finally:
            self._streams -= 1
            with ours, suppress(Conflict, Unavailable):  # the block has seen or caused the error
                ours.shutdown(socket.SHUT_RDWR)
                await done

    async def _inspect(self, name: str) -> dict[str, Any]:
        found = await self._call((await self.engine()).volume, name)
        if found is None:
            raise NotFound(f"{self.node_name} has no volume {name}", hint="meshswarm volume ls")
        return found

    async def _folder(self, name: str | Path) -> Path | None:
        if isinstance(name, Path):
            return name
        found = await self._inspect(name)
        is_reachable = self._root and folders.is_plain(found)
        return Path(found["Mountpoint"]) if is_reachable else folders.in_group(found)

    async def engine(self) -> VolumeEngine:
        """Return the connection to the engine, whose calls block."""
        async with self._connecting:
            if self._connected is None:
                self._connected = await self._call(self._connect)
            return self._connected

    def _connect(self) -> VolumeEngine:
        if self._host is None:
            raise Invalid(f"{self.node_name} runs no containers, so it has no volumes")
        engine = VolumeEngine(self._host, 2 * MAX_STREAMS, *self._ids)
        engine.await_log = self.await_log
        engine.remove_helpers()
        self._root = engine.visible_root() if folders.is_possible() else None
        return engine

    def close(self) -> None:
        """Close the connections to the engine. The next call opens new ones."""
        if self._connected is not None:
            self._connected.close()

    async def _call[T](self, work: Callable[..., T], *arguments: object) -> T:
        with translated(self.node_name):
            return await self._calls.finish(work, *arguments)


@contextmanager
def translated(where: str) -> Iterator[None]:
    """Raise `Unavailable` for failures that may pass, and `Conflict` for the others."""
    try:
        yield
    except RuntimeFailure as failure:
        kind = Unavailable if failure.reason is Reason.RUNTIME_UNAVAILABLE else Conflict
        raise kind(f"{where}: {failure.message}") from failure
    except Conflict as error:
        raise Conflict(f"{where}: {error.message}", hint=error.hint) from error
    except (OSError, tarfile.TarError) as error:
        raise Conflict(f"{where}: {error}") from error


async def _receive(connection: socket.socket) -> bytes:
    """Return the next `PIECE_BYTES`, or fewer at the end."""
    await asyncio.sleep(0)
    loop, piece = asyncio.get_running_loop(), b""
    while (left := PIECE_BYTES - len(piece)) and (more := await loop.sock_recv(connection, left)):
        piece += more
    return piece


def _tail(before: bytes, piece: bytes) -> bytes:
    return (before + piece[-len(_END) :])[-len(_END) :]


# --- writing or importing a dump, in the task that has the data -----------------------------------

BEFORE = "the command before the backup"

QUOTED_BYTES = 400
"""How much of a failed command's last errors is quoted. Its standard output may be data."""


async def run_in_task(
    runtime_of: Callable[[TaskId], Runtime | None], command: TaskCommand, what: str
) -> None:
    """Run the command to its end. Errors name it as `what`."""
    if (runtime := runtime_of(command.task_id)) is None:
        raise Unavailable(f"{what} cannot run: its task has ended")
    request, errors = PipeRequest(kind=PipeKind.RUN, argv=command.argv), b""
    try:
        async with (
            asyncio.timeout(command.timeout_s),
            runtime.pipe(command.task_id, request) as pipe,
        ):
            while (piece := await pipe.read()) is not None:
                if piece.stream == "stderr":
                    errors = (errors + piece.data)[-QUOTED_BYTES:]
            code = await pipe.end()
    except TimeoutError:
        raise MeshswarmError(f"{what} took more than {command.timeout_s:g} s") from None
    if code != 0:
        raise MeshswarmError(f"{what} ended with exit code {code}{_cause(code, errors)}")


def _cause(code: int, errors: bytes) -> str:
    """Return the end of a sentence about a failed command, on one line."""
    if text := plain_line(errors.decode(errors="replace")):
        return f": {text}"
    return ": its program is missing or cannot be run" if code in (126, 127) else ""
