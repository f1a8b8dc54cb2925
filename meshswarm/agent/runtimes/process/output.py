"""Maintain a plain process's log files, and read them as lines with their times."""

import logging
import math
import os
import threading
from collections import deque
from collections.abc import Iterable
from pathlib import Path

from meshswarm.agent.runtimes.interface import MAX_LINE, STREAMS, LogLine, Stream
from meshswarm.agent.runtimes.process import log_times
from meshswarm.agent.runtimes.process.log_file import LogReader, trim
from meshswarm.agent.runtimes.process.log_times import Times
from meshswarm.agent.runtimes.process.task_dir import TaskDir
from meshswarm.ids import TaskId

log = logging.getLogger(__name__)


class TaskOutput:
    """Reads both streams, beginning with their last `tail` lines (None: all that is kept)."""

    def __init__(self, task_dir: TaskDir, tail: int | None, since_ms: int) -> None:
        self._dir = task_dir
        self._tail = tail
        self._since_ms = since_ms
        self._readers: dict[Stream, LogReader] | None = None
        self._held: dict[Stream, list[tuple[int, str]]] = {stream: [] for stream in STREAMS}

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
                self._held[stream] = [(times.at(end), text) for end, text in lines]
        # A quiet stream must not run ahead of a busy one that still has older lines to read.
        ends = (
            held[-1][0]
            for name, held in self._held.items()
            if held and self._readers[name].has_news
        )
        until_ms = min(ends, default=math.inf)
        return [self._release(stream, until_ms) for stream in STREAMS if self._held[stream]]

    def _release(self, stream: Stream, until_ms: float) -> tuple[LogLine, ...]:
        """Return the held lines of a stream, up to the last one written by `until_ms`."""
        held = self._held[stream]
        end = max((n for n, (at_ms, _) in enumerate(held, 1) if at_ms <= until_ms), default=0)
        self._held[stream] = held[end:]
        return tuple(
            LogLine(stream=stream, text=text, at_ms=at_ms)
            for at_ms, text in held[:end]
            if at_ms >= self._since_ms
        )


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
        self._sizes[task_id, stream] = log_times.mark(Path(path), marks, known_size)
        trim(Path(path), self._keep_bytes)
