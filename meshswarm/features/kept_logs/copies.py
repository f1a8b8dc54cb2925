"""Keep the copies of other nodes' logs on a manager, and serve them.

A copy has the files `ID.N.gz`, in the format of kept logs. New lines go to the last file, and the
first one is deleted to make space. `ID.cbor` has the `_Copy`, and is written last. Nothing is
synced, since that would delay the manager's journal; a start finds what a power cut has torn.
"""

import asyncio
import gzip
import io
import os
import zlib
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import BinaryIO

from attrs import evolve, frozen

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import MAX_LINE
from meshswarm.agent.runtimes.log_line import LogLine
from meshswarm.agent.serving.requests import chunks_of, gap_chunk
from meshswarm.errors import Invalid, NoRoom, NotFound
from meshswarm.features.kept_logs.agent import (
    NO_SPACE,
    PIECE_BYTES,
    TIDY_S,
    beyond_limits,
    meant,
    packed,
    unpacked,
)
from meshswarm.features.kept_logs.decide import LATEST_MS, Batch, LogPlace, Receipt
from meshswarm.formats import codec
from meshswarm.formats.wording import plain_line
from meshswarm.ids import NodeId, TaskId
from meshswarm.mesh.requests import Chunk, Reply, Request, in_parts
from meshswarm.model.kept_logs import TASK_BYTES, TASK_LINES, KeptLine, KeptRequest, LogCopy
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.view import View

FILES = 8
"""The number of files over which a copy of the largest size is spread."""

PAYLOAD_BYTES = 4 << 20

TIDY_BYTES, TIDY_COPIES = 8 << 20, 50
"""The limits are enforced again after this many bytes, or new copies."""

TORN = "a power cut has damaged its copy"
DELETED = "the copy was deleted"
SHORTENED = "its copy has only its last lines"


@frozen
class _File:
    number: int
    lines: int = 0
    size_bytes: int = 0


@frozen(kw_only=True)
class _Copy:
    row: LogCopy
    place: LogPlace = LogPlace()
    """A copy that has files and the first place is torn. The next batch replaces it."""
    files: tuple[_File, ...] = ()


class LogCopies:
    """The copies that one node holds. All changes happen in one thread, one after the other.

    `view` returns the state of this node's manager; a worker has none, and lets old copies expire.
    """

    def __init__(
        self,
        folder: Path,
        view: Callable[[], View],
        low_disk: Callable[[], str],
        expiry_ms: Callable[[], int] = now_ms,
    ) -> None:
        self._folder, self._view = folder, view
        self._low_disk, self._expiry_ms = low_disk, expiry_ms
        self._copies: dict[TaskId, _Copy] = {}
        self._disk, self._is_loaded = Calls("log copies", 1), asyncio.Event()
        self._new_bytes = self._new_copies = 0

    async def run(self) -> None:
        """Load the copies, and delete old ones until cancelled."""
        try:
            if self._folder.exists():
                await self._disk.run(self._load)
        finally:
            self._is_loaded.set()
        while True:
            await self.tidy()
            await asyncio.sleep(TIDY_S)

    def _load(self) -> None:
        for path in self._folder.glob("*.cbor"):
            with suppress(codec.Undecodable):  # a power cut came before its content
                copy = codec.decode(path.read_bytes(), _Copy, lenient=True)
                if any(_size_of(self._path(copy, file)) < file.size_bytes for file in copy.files):
                    row = evolve(copy.row, gap=TORN, is_finished=False)
                    copy = evolve(copy, row=row, place=LogPlace())
                self._copies[copy.row.task.id] = copy
        used = {self._path(copy, file) for copy in self._copies.values() for file in copy.files}
        used |= {self._folder / f"{task_id}.cbor" for task_id in self._copies}
        for path in set(self._folder.iterdir()) - used:
            path.unlink()

    def _path(self, copy: _Copy, file: _File) -> Path:
        return self._folder / f"{copy.row.task.id}.{file.number}.gz"

    # --- taking lines -----------------------------------------------------------------------------

    async def append(self, request: Request) -> Reply:
        """Answer `APPEND`. A node may send only the lines of the tasks that were placed on it."""
        batch: Batch = codec.structure(request.body, Batch, lenient=True)
        if len(request.payloads) != 1 or len(request.payloads[0]) > PAYLOAD_BYTES:
            raise Invalid(f"a batch of lines has one payload of at most {PAYLOAD_BYTES} bytes")
        await self._is_loaded.wait()
        if low := self._low_disk():
            await self._tidy_if_due()
            raise NoRoom(f"this node is low on space: {low}")
        sender, (payload,) = request.peer.id, request.payloads
        try:
            receipt = await self._disk.run(self._add, self._view(), sender, batch, payload)
        except OSError as error:
            raise NoRoom(f"this node cannot save the lines: {error.strerror}") from error
        await self._tidy_if_due()
        return Reply(codec.unstructure(receipt, Receipt | None))

    def _add(self, view: View, sender: NodeId, batch: Batch, payload: bytes) -> Receipt | None:
        old, task = self._copies.get(batch.task_id), view.tasks.get(batch.task_id)
        task = task or (old.row.task if old else None)
        if task is None or task.node_id != sender:
            return None
        if old is None:
            name = view.nodes[sender].name if sender in view.nodes else sender
            old = _Copy(row=LogCopy(task=task, kept_at_ms=now_ms(), node_name=name))
            self._save(old)
            self._new_copies += 1
        if batch.after != old.place:
            return Receipt(place=old.place, is_finished=old.row.is_finished)
        if old.place == LogPlace() and old.files:
            self._save(old := evolve(old, row=evolve(old.row, gap=""), files=()))
        files = self._extended(old, _lines_in(payload))
        kept = _within_limits(files)
        row = evolve(
            old.row,
            task=task,
            kept_at_ms=now_ms(),
            size_bytes=sum(file.size_bytes for file in kept),
            gap=plain_line(batch.gap) or old.row.gap or (SHORTENED if kept != files else ""),
            until_ms=batch.until.until_ms,
            is_finished=batch.is_last,
            is_ahead=batch.is_ahead,
        )
        self._save(_Copy(row=row, place=batch.until, files=kept))
        return Receipt(place=batch.until, is_finished=batch.is_last)

    def _extended(self, copy: _Copy, lines: Sequence[LogLine]) -> tuple[_File, ...]:
        """Write the lines behind the copy's end, and return its files with them."""
        if not lines:
            return copy.files
        *files, last = copy.files or (_File(0),)
        if last.lines >= TASK_LINES // FILES or last.size_bytes >= TASK_BYTES // FILES:
            files, last = [*files, last], _File(last.number + 1)
        data = packed(lines)
        with self._path(copy, last).open("ab") as file:
            file.truncate(last.size_bytes)  # an attempt that failed may have left bytes
            file.write(data)
        self._new_bytes += len(data)
        return (*files, _File(last.number, last.lines + len(lines), last.size_bytes + len(data)))

    def _save(self, copy: _Copy) -> None:
        """Replace the description, and delete the files that it no longer has."""
        key = copy.row.task.id
        self._folder.mkdir(0o700, exist_ok=True)
        (new := self._folder / f"{key}.new").write_bytes(codec.encode(copy))
        new.replace(self._folder / f"{key}.cbor")
        old, self._copies[key] = self._copies.get(key, copy), copy
        for file in old.files:
            if all(file.number != other.number for other in copy.files):
                self._path(old, file).unlink(missing_ok=True)

    async def _tidy_if_due(self) -> None:
        is_short = self._low_disk() and self._new_bytes
        if is_short or self._new_bytes >= TIDY_BYTES or self._new_copies >= TIDY_COPIES:
            await self.tidy()

    async def tidy(self) -> None:
        """Delete the copies beyond the limits of kept logs. A copy ages once its task is gone."""
        self._new_bytes = self._new_copies = 0
        if self._copies:
            is_low = bool(self._low_disk())
            await self._disk.run(self._tidy, self._view(), self._expiry_ms(), is_low)

    def _tidy(self, view: View, expiry_ms: int, is_low: bool) -> None:
        for key, copy in list(self._copies.items()):
            if key in view.tasks and now_ms() - copy.row.kept_at_ms >= 1_000 * TIDY_S:
                self._copies[key] = fresh = evolve(copy, row=evolve(copy.row, kept_at_ms=now_ms()))
                with suppress(OSError):  # the time in memory holds until the next attempt
                    self._save(fresh)
        rows = [copy.row for copy in self._copies.values()]
        for row, is_expired in beyond_limits(rows, expiry_ms, is_low=is_low):
            copy = self._copies[row.task.id]
            emptied = evolve(copy, row=evolve(row, size_bytes=0, gap=NO_SPACE), files=())
            self._copies[row.task.id] = emptied
            with suppress(OSError):  # the next start of the node deletes what is left
                for file in copy.files:
                    self._path(copy, file).unlink(missing_ok=True)
                if is_expired:
                    del self._copies[row.task.id]
                    (self._folder / f"{row.task.id}.cbor").unlink()
                else:
                    self._save(emptied)

    # --- serving readers --------------------------------------------------------------------------

    async def _wanted(self, request: Request) -> tuple[KeptRequest, list[LogCopy]]:
        wanted = codec.structure(request.body, KeptRequest, lenient=True)
        await self._is_loaded.wait()
        return wanted, meant([copy.row for copy in list(self._copies.values())], wanted)

    async def tell_list(self, request: Request) -> Reply:
        """Answer `LIST_COPIES`."""
        _, rows = await self._wanted(request)
        return Reply(None, in_parts(await asyncio.to_thread(codec.encode, rows, list[LogCopy])))

    async def tell_lines(self, request: Request) -> AsyncIterator[Chunk]:
        """Answer `READ_COPY` with the same chunks as the log of a present task has."""
        wanted, rows = await self._wanted(request)
        if not rows:
            raise NotFound(DELETED)
        with ExitStack() as stack:
            files = await self._disk.finish(self._opened, rows[0].task.id, stack)
            total = sum(file.lines for file, _ in files)
            skipped = 0 if wanted.tail is None else max(0, total - wanted.tail)
            for file, opened in files:
                groups = _groups(file, opened, skipped)
                try:
                    while group := await asyncio.to_thread(next, groups, None):
                        for chunk in chunks_of(group):
                            yield chunk
                except OSError, EOFError, ValueError, zlib.error:
                    yield gap_chunk("a part of its copy cannot be read")
                skipped = max(0, skipped - file.lines)

    def _opened(self, task_id: TaskId, stack: ExitStack) -> list[tuple[_File, BinaryIO]]:
        """Open all files of a copy, so that new lines cannot take them from a slow reader."""
        if (copy := self._copies.get(task_id)) is None:
            raise NotFound(DELETED)
        found: list[tuple[_File, BinaryIO]] = []
        for file in copy.files:
            try:
                found.append((file, stack.enter_context(self._path(copy, file).open("rb"))))
            except OSError:
                found.append((file, io.BytesIO()))  # `_groups` reports the missing lines
        return found


def _size_of(path: Path) -> int:
    try:
        return os.path.getsize(path)
    except OSError:
        return 0


def _lines_in(payload: bytes) -> list[LogLine]:
    rows = codec.decode(payload, list[KeptLine], lenient=True)
    if any(len(row.text) > MAX_LINE or not 0 <= (row.at_ms or 0) < LATEST_MS for row in rows):
        raise Invalid("a line of the batch is too long, or its time is out of range")
    return [
        LogLine(stream="stderr" if row.is_stderr else "stdout", text=row.text, at_ms=row.at_ms)
        for row in rows
    ]


def _within_limits(files: tuple[_File, ...]) -> tuple[_File, ...]:
    """Return the last files that have the lines which one task may keep."""
    while len(files) > 1 and (
        sum(file.lines for file in files[1:]) >= TASK_LINES
        or sum(file.size_bytes for file in files) > TASK_BYTES
    ):
        files = files[1:]
    return files


def _groups(file: _File, opened: BinaryIO, skipped: int) -> Iterator[list[LogLine]]:
    """Yield the file's lines, without the first ones. Raise after the last readable line."""
    if skipped >= file.lines:
        return
    group, size_bytes, count = list[LogLine](), 0, 0
    try:
        with gzip.open(io.BytesIO(opened.read(file.size_bytes))) as lines:
            for count, text in enumerate(lines, 1):
                if count > skipped:
                    group.append(unpacked(text))
                    size_bytes += len(text)
                if size_bytes >= PIECE_BYTES:
                    yield group
                    group, size_bytes = [], 0
    except OSError, EOFError, ValueError, zlib.error:
        count = -1
    if group:
        yield group
    if count != file.lines:
        raise EOFError("the file lacks lines")
