"""Read a plain process's log files as lines with their times. All methods block."""

import math

from meshswarm.agent.runtimes.interface import MAX_LINE, STREAMS, LogLine, Stream
from meshswarm.agent.runtimes.process.log_file import LogReader
from meshswarm.agent.runtimes.process.log_times import Times
from meshswarm.agent.runtimes.process.task_dir import TaskDir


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
