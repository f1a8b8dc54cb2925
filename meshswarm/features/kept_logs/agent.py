"""Copy a task's log before its container is removed, and serve these copies.

`ID.gz` has one JSON array for each line. `ID.cbor` has the `KeptLog`, and is written last.
"""

import asyncio
import gzip
import json
import threading
import zlib
from collections import defaultdict, deque
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path

from attrs import Factory, define, evolve

from meshswarm.agent.runtimes.interface import DamagedLog, Runtime
from meshswarm.agent.runtimes.log_line import LogLine
from meshswarm.agent.serving.requests import Fullness, chunks_of
from meshswarm.agent.task_record import HeldState, TaskRecord
from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.errors import Corrupt, MeshswarmError, NotFound
from meshswarm.formats import codec
from meshswarm.formats.text_codes import COPYING, ROTATED
from meshswarm.ids import TaskId
from meshswarm.mesh.requests import Chunk, Reply, Request, in_parts
from meshswarm.model.access import AccessRole, Need
from meshswarm.model.kept_logs import (
    KEPT_BYTES,
    KEPT_DAYS,
    KEPT_TASKS,
    LIST_COPIES,
    LIST_KEPT,
    READ_COPY,
    READ_KEPT,
    TASK_BYTES,
    TASK_LINES,
    KeptLog,
    KeptRequest,
)
from meshswarm.model.task import DesiredState, Reason, Task, TaskState
from meshswarm.model.volume import MountKind
from meshswarm.pacing.wall_clock import now_ms

COPY_S, SILENT_S = 120.0, 30.0
"""How long one copy may take, and how long its runtime may send nothing."""

AWAITED_S = 2.0
"""How long a reader waits for the copies of tasks that have only just been removed."""

REMOVAL_WAITS_S = 10.0
"""How long a volume that takes an ended container with it waits for the copy of the log."""

VANISHED = "its container was removed before its log could be copied"

NO_SPACE = "newer logs needed the space"

TIDY_S, TOGETHER, PIECE_BYTES = 3_600.0, 4, 256 << 10


@define
class _End:
    """The last lines of a log, within the limits of one task."""

    pieces: deque[tuple[int, bytes]] = Factory(deque)
    """The number of lines of each piece, and its member of the gzip file."""
    lines: int = 0
    size_bytes: int = 0
    is_whole: bool = True

    def add(self, group: Sequence[LogLine]) -> None:
        """Add these lines, and drop the oldest pieces for them."""
        if not group:
            return
        self.pieces.append((len(group), data := packed(group)))
        self.lines, self.size_bytes = self.lines + len(group), self.size_bytes + len(data)
        while self.lines - self.pieces[0][0] >= TASK_LINES or self.size_bytes > TASK_BYTES:
            lines, data = self.pieces.popleft()
            self.lines, self.size_bytes = self.lines - lines, self.size_bytes - len(data)
            self.is_whole = False
            if not self.pieces:
                break


@define
class _Known:
    """A task whose container exists. Its row may be withdrawn before that is removed."""

    task: Task
    is_assigned: bool = True
    has_run: bool = False
    has_exited: bool = False
    is_queued: bool = False
    copied: asyncio.Event = Factory(asyncio.Event)
    turn: asyncio.Lock = Factory(asyncio.Lock)
    container: str = ""
    """Set if the task has volumes, and has started."""
    may_go: threading.Event = Factory(threading.Event)

    @property
    def is_going(self) -> bool:
        """Return whether its container is about to be removed, and its row may be gone already."""
        is_unwanted = not self.is_assigned or self.task.desired is DesiredState.REMOVE
        return self.has_exited and is_unwanted


class LogKeeper:
    """The kept logs of one node. `low_disk` says why the disk can take no more, or is empty.

    `limit_bytes` is the size at which the runtimes drop the oldest lines of a log.
    """

    def __init__(
        self,
        folder: Path,
        runtime_of: Callable[[TaskId], Runtime | None],
        low_disk: Callable[[], str],
        limit_bytes: int,
        expiry_ms: Callable[[], int] = now_ms,
    ) -> None:
        self._folder, self._runtime_of, self._expiry_ms = folder, runtime_of, expiry_ms
        self._low_disk, self._limit_bytes = low_disk, limit_bytes
        self._kept: dict[TaskId, KeptLog] = {}
        self._known: dict[TaskId, _Known] = {}
        self._due: asyncio.Queue[_Known] = asyncio.Queue()
        """The tasks for `_attend`. Each comes at most twice."""
        self._turns, self._is_loaded = asyncio.Semaphore(TOGETHER), asyncio.Event()

    def look(self, record: TaskRecord) -> None:
        """Note a changed record of a task. The output of `run` belongs to its client alone."""
        held, own, known = record.held, record.assignment, self._known.get(record.task_id)
        has_exited = held is not None and held.state is HeldState.EXITED
        if record.looked and held is None:
            self._known.pop(record.task_id, None)
            if known is not None and known.has_run and not known.copied.is_set():
                self._due.put_nowait(known)
        elif own is not None and not own.spec.is_one_off:
            known = self._known.setdefault(record.task_id, known or _Known(own.task))
            known.task, known.is_assigned, known.has_exited = own.task, True, has_exited
            known.has_run |= record.status.state is TaskState.RUNNING
            known.has_run |= held is not None and held.state is not HeldState.CREATED
            # A volume that moves or is restored takes its ended containers with it.
            has_volumes = any(mount.kind is MountKind.VOLUME for mount in own.spec.mounts)
            if has_volumes and held is not None and held.state is not HeldState.CREATED:
                known.container = held.runtime_id
            if has_exited and has_volumes and not known.is_queued:
                known.is_queued = True
                self._due.put_nowait(known)
        elif known is not None:
            known.is_assigned, known.has_exited = False, has_exited

    def await_copy(self, container: str) -> None:
        """Block until the log of an ended container with volumes is copied. Call it in a thread."""
        for known in list(self._known.values()):
            if known.container == container:
                known.may_go.wait(REMOVAL_WAITS_S)

    async def run(self) -> None:
        """Delete old logs, and attend to the tasks that `look` has found, until cancelled."""
        try:
            self._kept = await asyncio.to_thread(self._load)
        finally:
            self._is_loaded.set()
        while True:
            await self._tidy()
            with suppress(TimeoutError):
                async with asyncio.timeout(TIDY_S):
                    known = await self._due.get()
                await self._attend(known)

    async def _attend(self, known: _Known) -> None:
        """Copy the task's log; if its container is gone, record that the log is missing."""
        if (runtime := self._runtime_of(known.task.id)) is not None:
            await self._copy(runtime, known)
            return
        known.may_go.set()
        async with known.turn:
            if not known.copied.is_set() and known.task.id not in self._kept:
                await self._put(KeptLog(task=known.task, kept_at_ms=now_ms(), gap=VANISHED), b"")

    def _load(self) -> dict[TaskId, KeptLog]:
        kept = {}
        for path in self._folder.glob("*.cbor"):
            with suppress(codec.Undecodable):  # a power cut came before its content
                kept[TaskId(path.stem)] = codec.decode(path.read_bytes(), KeptLog, lenient=True)
        for path in (path for path in self._folder.glob("*") if path.stem not in kept):
            path.unlink()
        return kept

    async def keep(self, runtime: Runtime, record: TaskRecord) -> None:
        """Copy the log of a task that is about to be removed. A failure is recorded as a gap."""
        known, held = self._known.get(record.task_id), record.held
        if known is not None and held is not None and held.state is not HeldState.CREATED:
            await self._is_loaded.wait()
            await self._copy(runtime, known)

    async def _copy(self, runtime: Runtime, known: _Known) -> None:
        async with known.turn:
            task = known.task
            if task.id in self._kept and self._kept[task.id].size_bytes:
                known.may_go.set()
                return
            data, gap = await self._compressed(runtime, task)
            row = KeptLog(task=task, kept_at_ms=now_ms(), size_bytes=len(data), gap=gap)
            if data and (low := self._low_disk()):
                row, data = evolve(row, size_bytes=0, gap=f"its node was low on space: {low}"), b""
            # Readers miss the log of a task that stays in the history, even an empty one.
            if data or row.gap or task.desired is not DesiredState.REMOVE:
                await self._put(row, data)
            known.may_go.set()
            await self._tidy()
            known.copied.set()

    async def _compressed(self, runtime: Runtime, task: Task) -> tuple[bytes, str]:
        """Return the content of the task's file, and why lines are missing in it."""
        end, gap, now_s = _End(), "", asyncio.get_running_loop().time
        fullness = Fullness(self._limit_bytes)
        try:
            async with self._turns, asyncio.timeout(COPY_S), asyncio.timeout(SILENT_S) as silence:
                async for group in runtime.logs(task.id, follow=False, tail=None, since_ms=0):
                    silence.reschedule(now_s() + SILENT_S)
                    end.add(group)
                    gap = ROTATED if fullness.is_reached_by(group) else gap
            gap = gap if end.is_whole else f"only its last {end.lines:,} lines were kept"
        except TimeoutError:
            gap = "its end was not copied in time"
        except DamagedLog as damage:
            gap = damage.message
        except MeshswarmError as error:
            gap = f"it could not be copied: {error.message}"
        return b"".join(data for _, data in end.pieces), gap

    async def _put(self, row: KeptLog, data: bytes) -> None:
        def write() -> None:
            self._folder.mkdir(0o700, exist_ok=True)
            (self._folder / f"{row.task.id}.gz").write_bytes(data)
            (self._folder / f"{row.task.id}.cbor").write_bytes(codec.encode(row))

        try:
            await asyncio.to_thread(write)
        except OSError as error:
            await self._delete(row)
            row = evolve(row, size_bytes=0, gap=f"it could not be saved: {error.strerror}")
        self._kept[row.task.id] = row

    async def _delete(self, row: KeptLog) -> None:
        self._kept.pop(row.task.id, None)
        for ending in ("cbor", "gz"):
            with suppress(OSError):  # the next start of the node deletes what is left
                await asyncio.to_thread((self._folder / f"{row.task.id}.{ending}").unlink)

    async def _tidy(self) -> None:
        """Delete the logs beyond the limits. A description stays longer, to say so."""
        is_low = bool(self._low_disk())
        for row, is_expired in beyond_limits(self._kept.values(), self._expiry_ms(), is_low=is_low):
            if is_expired:
                await self._delete(row)
            else:
                await self._put(evolve(row, size_bytes=0, gap=NO_SPACE), b"")

    def _uncopied(self, wanted: KeptRequest) -> list[KeptLog]:
        """Return a stand-in for each wanted log whose copy is due, but not listed yet."""
        due = (x.task for x in self._known.values() if x.is_going and not x.copied.is_set())
        unlisted = (task for task in due if task.id not in self._kept)
        return meant((KeptLog(task=x, kept_at_ms=now_ms(), gap=COPYING) for x in unlisted), wanted)

    async def tell_list(self, request: Request) -> Reply:
        """Answer `LIST_KEPT`. Readers get the log of a task that stays from its container."""
        wanted = codec.structure(request.body, KeptRequest)
        await self._is_loaded.wait()
        with suppress(TimeoutError):
            async with asyncio.timeout(AWAITED_S):
                for known in [self._known[row.task.id] for row in self._uncopied(wanted)]:
                    await known.copied.wait()
        present = {
            key for key, known in self._known.items() if known.is_assigned and not known.is_going
        }
        rows = [copy for copy in meant(self._kept.values(), wanted) if copy.task.id not in present]
        rows += self._uncopied(wanted)
        return Reply(None, in_parts(await asyncio.to_thread(codec.encode, rows)))

    async def tell_lines(self, request: Request) -> AsyncIterator[Chunk]:
        """Answer `READ_KEPT` with the same chunks as the log of a present task has."""
        wanted = codec.structure(request.body, KeptRequest)
        await self._is_loaded.wait()
        rows = [row for row in meant(self._kept.values(), wanted) if row.size_bytes or not row.gap]
        if not rows:
            raise NotFound("its log was removed from its node")
        async for group in self._groups(rows[0], wanted.tail):
            for chunk in chunks_of(group):
                yield chunk

    def has_lines(self, task_id: TaskId) -> bool:
        """Return whether lines of this task are kept."""
        return task_id in self._kept and self._kept[task_id].size_bytes > 0

    async def lines_of(self, task_id: TaskId, tail: int | None) -> AsyncGenerator[list[LogLine]]:
        """Yield the lines of a removed task, as `Runtime.logs` did. Without a log it had none."""
        if (row := self._kept.get(task_id)) is not None:
            async for group in self._groups(row, tail):
                yield group
            if row.gap:
                raise DamagedLog(Reason.RUNTIME_UNAVAILABLE, row.gap)

    async def _groups(self, row: KeptLog, tail: int | None) -> AsyncGenerator[list[LogLine]]:
        groups = _lines(self._folder / f"{row.task.id}.gz", tail)
        try:
            while row.size_bytes and (group := await asyncio.to_thread(next, groups, None)):
                yield group
        except (OSError, EOFError, ValueError, zlib.error) as error:
            raise Corrupt(f"its kept log cannot be read: {error}") from error


def meant[T: KeptLog](rows: Iterable[T], wanted: KeptRequest) -> list[T]:
    """Return the logs that the request names, and that its caller may read."""
    return [
        row
        for row in rows
        if any(map(row.is_meant_by, wanted.targets))
        if wanted.stacks is None or row.task.stack in wanted.stacks
    ]


def beyond_limits[T: KeptLog](
    rows: Iterable[T], expiry_ms: int, *, is_low: bool
) -> Iterator[tuple[T, bool]]:
    """Yield each log whose lines must go, and whether its description must go too."""
    bytes_left = KEPT_BYTES // 8 if is_low else KEPT_BYTES
    oldest_ms = expiry_ms - KEPT_DAYS * 86_400_000
    for number, row in enumerate(_by_worth(rows)):
        bytes_left -= row.size_bytes
        if row.kept_at_ms < oldest_ms or number >= 2 * KEPT_TASKS:
            yield row, True
        elif row.size_bytes and (bytes_left < 0 or number >= KEPT_TASKS):
            yield row, False


def _by_worth[T: KeptLog](rows: Iterable[T]) -> list[T]:
    """Sort the logs so that the oldest ones of the stack that takes the most space come last."""
    shares, ranked = defaultdict[str | None, float](float), []
    for row in sorted(rows, key=lambda log: -log.kept_at_ms):
        shares[row.task.stack] += 1 / KEPT_TASKS + row.size_bytes / KEPT_BYTES
        ranked.append((shares[row.task.stack], row))
    return [row for _, row in sorted(ranked, key=lambda pair: pair[0])]


def _lines(path: Path, tail: int | None) -> Iterator[list[LogLine]]:
    if not path.stat().st_size:  # as after a power cut
        raise EOFError("its file is empty")
    with gzip.open(path) as file:
        skipped = 0 if tail is None else max(0, sum(1 for _ in file) - tail)
        file.seek(0)
        deque(islice(file, skipped), maxlen=0)
        while some := file.readlines(PIECE_BYTES):
            yield list(map(unpacked, some))


def packed(lines: Iterable[LogLine]) -> bytes:
    """Return these lines as one member of a gzip file."""
    rows = ([x.stream, x.at_ms, x.text, *([x.end] if x.end else [])] for x in lines)
    return gzip.compress("".join(json.dumps(row) + "\n" for row in rows).encode(), 1, mtime=0)


def unpacked(text: bytes) -> LogLine:
    """Return one line of such a file. Raises `ValueError`."""
    stream, at_ms, line, *end = json.loads(text)
    return LogLine(stream=stream, at_ms=at_ms, text=line, end=end[0] if end else 0)


# Each client may read the kept logs of the stacks that it may see.
METHODS = dict.fromkeys(
    (LIST_KEPT, READ_KEPT, LIST_COPIES, READ_COPY),
    NodeMethod(need=Need(AccessRole.VIEW), is_by_stack=True),
)
