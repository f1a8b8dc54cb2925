"""Read, follow and trim the log files of a plain process, and give their lines their times.

The task itself holds the file open (append-only), so no other process must outlive the agent to
carry the output. To trim the file, a hole is punched at its front: offsets stay valid, and no line
is lost or copied. The size in `ls` only grows; `du` shows the space that is used.
"""

import ctypes
import errno
import logging
import math
import os
import struct
import threading
from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator
from pathlib import Path

from meshswarm.agent.runtimes.interface import MAX_LINE
from meshswarm.agent.runtimes.log_line import STREAMS, LogLine, Stream
from meshswarm.agent.runtimes.process.task_dir import TaskDir
from meshswarm.ids import TaskId

log = logging.getLogger(__name__)

FALLOC_FL_KEEP_SIZE = 0x01
FALLOC_FL_PUNCH_HOLE = 0x02
BLOCK = 4096

READ_BYTES = 64 * 1024
"""How many bytes are read at a time."""


def trim(path: Path, keep_bytes: int) -> None:
    """Free the front of the file once it uses twice `keep_bytes`.

    If the file system has no holes, the whole content is dropped.
    """
    try:
        status = path.stat()
    except FileNotFoundError:
        return
    if status.st_blocks * 512 <= 2 * keep_bytes:
        return
    length = (status.st_size - keep_bytes) // BLOCK * BLOCK
    descriptor = os.open(path, os.O_RDWR)
    try:
        _punch(descriptor, length)
    except OSError as error:
        if error.errno not in (errno.EOPNOTSUPP, errno.ENOSYS):
            raise
        os.ftruncate(descriptor, 0)
    finally:
        os.close(descriptor)


def _punch(descriptor: int, length: int) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    mode = FALLOC_FL_KEEP_SIZE | FALLOC_FL_PUNCH_HOLE
    offset, size = ctypes.c_int64(0), ctypes.c_int64(length)
    if libc.fallocate64(descriptor, mode, offset, size) != 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))


class LogReader:
    """Reads whole lines of one file, beginning with its last `tail` lines (None: all that is
    kept)."""

    def __init__(self, path: Path, tail: int | None, max_line: int) -> None:
        self._descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        self._max_line = max_line
        self._rest = b""
        self._offset = self._first() if tail is None else self._tail_offset(tail)
        self.open_end = 0
        """The end of the last piece that was returned only because of `last`."""

    def close(self) -> None:
        """Close the file."""
        os.close(self._descriptor)

    @property
    def has_news(self) -> bool:
        """Return whether the file has changed in length since it was read."""
        return os.fstat(self._descriptor).st_size != self._offset

    def lines(self, *, last: bool) -> list[tuple[int, str]]:
        """Return the next lines, each with the offset of its end. `last` includes an unfinished
        line."""
        if self._offset > os.fstat(self._descriptor).st_size:
            self._offset, self._rest = 0, b""  # the content was dropped, see `trim`
        self._offset = max(self._offset, self._first())
        end = self._offset - len(self._rest)
        whole: list[bytes] = []
        data = b"more"
        while data and not whole and len(self._rest) <= self._max_line:
            data = os.pread(self._descriptor, READ_BYTES, self._offset)
            self._offset += len(data)
            *whole, self._rest = (self._rest + data).split(b"\n")
        found: list[tuple[int, str]] = []
        for line in whole:
            for piece in self._pieces(line):
                end += len(piece)
                found.append((end, piece.decode(errors="replace")))
            end += 1
            found[-1] = (end, found[-1][1])
        while len(self._rest) > self._max_line or (self._rest and last and len(data) < READ_BYTES):
            piece = self._rest[: _boundary(self._rest, self._max_line)]
            self._rest = self._rest[len(piece) :]
            end += len(piece)
            self.open_end = self.open_end if self._rest else end
            found.append((end, piece.decode(errors="replace")))
        return found

    def _pieces(self, line: bytes) -> Iterator[bytes]:
        while len(line) > self._max_line:
            size = _boundary(line, self._max_line)
            yield line[:size]
            line = line[size:]
        yield line

    def _first(self) -> int:
        """Return where the kept content begins: at 0, or at the first whole line after the hole."""
        try:
            data = os.lseek(self._descriptor, 0, os.SEEK_DATA)
        except OSError as error:
            if error.errno != errno.ENXIO:  # no data at all
                raise
            return os.fstat(self._descriptor).st_size
        if data == 0:
            return 0
        newline = os.pread(self._descriptor, self._max_line, data).find(b"\n")
        return data + newline + 1

    def _tail_offset(self, count: int) -> int:
        """Return where the last `count` lines begin."""
        first, end = self._first(), os.fstat(self._descriptor).st_size
        if count == 0:
            return end
        position, found = end, 0
        while position > first:
            start = max(first, position - READ_BYTES)
            block = os.pread(self._descriptor, position - start, start)
            at = len(block)
            while (at := block.rfind(b"\n", 0, at)) >= 0:
                if start + at + 1 == end:
                    continue  # the end of the last line, not of the one before
                found += 1
                if found == count:
                    return start + at + 1
            position = start
        return first


def _boundary(line: bytes, size: int) -> int:
    """Return the largest number of bytes, up to `size`, that does not cut a UTF-8 character."""
    if len(line) <= size:
        return len(line)
    for at in range(size, max(0, size - 4), -1):
        if line[at] & 0xC0 != 0x80:  # the first byte of a character
            return at
    return size


class TaskOutput:
    """Reads both streams, beginning with their last `tail` lines (None: all that is kept)."""

    def __init__(self, task_dir: TaskDir, tail: int | None, since_ms: int) -> None:
        self._dir = task_dir
        self._tail = tail
        self._since_ms = since_ms
        self._readers: dict[Stream, LogReader] | None = None
        self._held: dict[Stream, list[LogLine]] = {stream: [] for stream in STREAMS}

    def close(self) -> None:
        """Close the files."""
        for reader in (self._readers or {}).values():
            reader.close()
        self._readers = None

    @property
    def has_news(self) -> bool:
        """Return whether there is something to read. This never waits for a disk."""
        readers = self._readers
        if readers is None or any(self._held.values()):
            return True
        return any(reader.has_news for reader in readers.values())

    def read(self, *, last: bool) -> list[tuple[LogLine, ...]]:
        """Return the next lines, stdout before stderr; `last` includes an unfinished one."""
        if self._readers is None:
            files = {stream: self._dir.log(stream) for stream in STREAMS}
            self._readers = {
                stream: LogReader(path, self._tail, MAX_LINE)
                for stream, path in files.items()
                if path.exists()
            }
        for stream, reader in self._readers.items():
            if not self._held[stream] and (lines := reader.lines(last=last)):
                times = Times(self._dir.log(stream), self._dir.times(stream))
                self._held[stream] = [
                    LogLine(
                        stream=stream,
                        text=text,
                        at_ms=times.at(end),
                        end=end,
                        is_open=end == reader.open_end,
                    )
                    for end, text in lines
                ]
        # A quiet stream must not run ahead of a busy one that still has older lines to read.
        ends = (
            held[-1].at_ms or 0
            for name, held in self._held.items()
            if held and self._readers[name].has_news
        )
        until_ms = min(ends, default=math.inf)
        return [self._release(stream, until_ms) for stream in STREAMS if self._held[stream]]

    def _release(self, stream: Stream, until_ms: float) -> tuple[LogLine, ...]:
        """Return the held lines of a stream, up to the last one written by `until_ms`."""
        held = self._held[stream]
        end = max((n for n, x in enumerate(held, 1) if (x.at_ms or 0) <= until_ms), default=0)
        self._held[stream] = held[end:]
        return tuple(line for line in held[:end] if (line.at_ms or 0) >= self._since_ms)


class LogTender:
    """Maintains the files. `tend` blocks, so call it in a thread. Only one call works at a time."""

    def __init__(self, root: Path, keep_bytes: int) -> None:
        self._root = str(root)
        self._keep_bytes = keep_bytes
        self._sizes: dict[tuple[TaskId, Stream], int] = {}
        self._lock = threading.Lock()
        self._forgotten: deque[TaskId] = deque()
        """Tasks whose sizes the next round drops."""

    def tend(self, task_ids: Iterable[TaskId]) -> None:
        """Check the logs of these tasks. Errors are logged, and the work is tried again next
        time."""
        with self._lock:
            self._drop_forgotten()
            for task_id in task_ids:
                for stream in STREAMS:
                    try:
                        self._tend(task_id, stream)
                    except OSError as error:
                        log.warning("cannot tend task=%s stream=%s: %s", task_id, stream, error)

    def forget(self, task_id: TaskId) -> None:
        """Forget a task whose logs were removed. The event loop calls this, so it never waits."""
        self._forgotten.append(task_id)

    def _drop_forgotten(self) -> None:
        while self._forgotten:
            task_id = self._forgotten.popleft()
            for stream in STREAMS:
                self._sizes.pop((task_id, stream), None)

    def _tend(self, task_id: TaskId, stream: Stream) -> None:
        # A plain string instead of `Path`, since this runs thousands of times a second.
        path = f"{self._root}/{task_id}/{stream}"
        try:
            status = os.stat(path)
        except FileNotFoundError:
            return
        known_size = self._sizes.get((task_id, stream), 0)
        if status.st_size == known_size:
            return
        marks = Path(f"{path}.times")
        self._sizes[task_id, stream] = mark(Path(path), marks, known_size)
        trim(Path(path), self._keep_bytes)


# --- the times of lines ---------------------------------------------------------------------------
# A process writes directly to a file, so nobody sees each line come. Every half second the agent
# checks the file. If it has grown, the agent notes its size and when it was last written to, in a
# file beside it. A line gets the time of the first note after it. That is exact to the millisecond
# if the process writes less than twice a second, and otherwise up to half a second late. It is
# later only if the agent was away.

INTERVAL_S = 0.5
"""Time between two checks of a file."""

MARK = struct.Struct(">QQ")
"""One note: the size of the file, and the time of its last byte in ms."""

MAX_BYTES = 64 * 1024
"""How large the file of notes may get. Then the older half is dropped, and lines from that time get
the oldest time that is kept."""


def mark(log: Path, marks: Path, known_size: int) -> int:
    """Note the log's size and time if its length has changed; return the length. Raises OSError."""
    try:
        status = log.stat()
    except FileNotFoundError:
        return known_size
    if status.st_size == known_size:
        return known_size
    flags = os.O_WRONLY | os.O_CREAT
    flags |= os.O_TRUNC if status.st_size < known_size else os.O_APPEND  # the log was started again
    descriptor = os.open(marks, flags, 0o600)
    try:
        os.write(descriptor, MARK.pack(status.st_size, status.st_mtime_ns // 1_000_000))
        is_full = os.fstat(descriptor).st_size > MAX_BYTES
    finally:
        os.close(descriptor)
    if is_full:
        kept = marks.read_bytes()[-(MAX_BYTES // 2) :]
        temporary = marks.with_suffix(".new")
        temporary.write_bytes(kept)
        temporary.replace(marks)
    return status.st_size


class Times:
    """The times that were noted for one log until now."""

    def __init__(self, log: Path, marks: Path) -> None:
        try:
            data = marks.read_bytes()
        except FileNotFoundError:
            data = b""
        whole = data[: len(data) // MARK.size * MARK.size]
        pairs = sorted(MARK.iter_unpack(whole))
        self._sizes = [size for size, _ in pairs]
        self._instants = [at_ms for _, at_ms in pairs]
        try:
            self._last_ms = log.stat().st_mtime_ns // 1_000_000
        except FileNotFoundError:  # the task was removed while somebody read its output
            self._last_ms = self._instants[-1] if self._instants else 0

    def at(self, end: int) -> int:
        """Return when the line that ends at this offset was written, in ms."""
        number = bisect_left(self._sizes, end)
        return self._instants[number] if number < len(self._instants) else self._last_ms
