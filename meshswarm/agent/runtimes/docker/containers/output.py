"""Read a container's output: all of it, its last lines, or new lines as they come."""

import functools
import json
import logging
from collections import deque
from collections.abc import AsyncGenerator, Generator, Iterator, Sequence
from contextlib import aclosing, suppress
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.engine.calls import Engine, Frames
from meshswarm.agent.runtimes.docker.engine.descriptions import instant_ms
from meshswarm.agent.runtimes.docker.engine.streams import (
    BROKEN,
    STDERR,
    STDOUT,
    Frame,
    Latest,
    end,
    next_of,
)
from meshswarm.agent.runtimes.interface import DamagedLog, RuntimeFailure
from meshswarm.agent.runtimes.log_line import LogLine
from meshswarm.formats.wording import plain_line
from meshswarm.model.task import Reason
from meshswarm.pacing import wall_clock

log = logging.getLogger(__name__)

MANY_FRAMES = 256
"""How many frames are read at once if nobody follows the log."""

FRAMES_SPARE = 64
"""How many more frames than lines are requested, since a long line takes several."""

MAX_HELD = 1_000
"""The longest tail that is collected in memory. For a longer one, the log is read twice."""

Lines = tuple[LogLine, ...]


@frozen
class Output:
    """The output of one container, as the engine's log driver keeps it."""

    engine: Engine
    calls: Calls
    container: str
    has_terminal: bool
    damaged: tuple[Path, ...] = ()
    """The log's files, if they are read in place of the engine's stream."""

    async def lines(
        self, *, follow: bool, tail: int | None, since_ms: int
    ) -> AsyncGenerator[Lines]:
        """Yield the last `tail` lines (None: all) since `since_ms`, and with `follow` new ones as
        they come. Raises `DamagedLog` after the last line if zero bytes were skipped."""
        files = await self.calls.run(damaged_files, self.engine, self.container)
        found = evolve(self, damaged=files)._lines(follow=follow, tail=tail, since_ms=since_ms)
        async with aclosing(found) as groups:
            async for lines in groups:
                yield lines
        if files:
            said = "a power cut has left zero bytes in it, which were skipped"
            raise DamagedLog(Reason.RUNTIME_UNAVAILABLE, said)

    async def _lines(
        self, *, follow: bool, tail: int | None, since_ms: int
    ) -> AsyncGenerator[Lines]:
        latest = Latest(wall_clock.now_ms())
        if tail is None or tail > MAX_HELD:
            latest = Latest(since_ms)
            surplus = 0 if tail is None else await self._count(since_ms) - tail
            async with aclosing(self._rest(latest, follow=False)) as groups:
                async for lines in groups:
                    if surplus < len(lines):
                        yield lines[max(0, surplus) :]
                    surplus -= len(lines)
        elif tail:
            latest, last = await self._last(tail, since_ms, latest, follow=follow)
            yield last
        if follow:
            async with aclosing(self._rest(latest, follow=True)) as groups:
                async for lines in groups:
                    yield lines
            # The engine drops what a container writes just before its end.
            async with aclosing(self._rest(latest, follow=False)) as groups:
                async for lines in groups:
                    yield lines
        yield tuple(latest.unfinished())

    async def _count(self, since_ms: int) -> int:
        """Return the number of lines since `since_ms`."""
        count = 0
        async with aclosing(self._lines(follow=False, tail=None, since_ms=since_ms)) as groups:
            async for lines in groups:
                count += len(lines)
        return count

    async def _rest(self, latest: Latest, *, follow: bool) -> AsyncGenerator[Lines]:
        """Yield the lines that `latest` has not seen."""
        latest.begin_again()
        count = 1 if follow else MANY_FRAMES
        async with aclosing(self._frames(latest.at_ms, count, follow=follow)) as groups:
            async for frames in groups:
                if lines := tuple(line for frame in frames for line in latest.lines(*frame)):
                    yield lines

    async def _last(
        self, tail: int, since_ms: int, nothing: Latest, *, follow: bool
    ) -> tuple[Latest, Lines]:
        """Return how far the log was read, and its last lines; `nothing` if it is empty.

        The engine's `tail` counts frames, and a long line has several. So this requests more until
        there is one line more than wanted, because the first one may lack its beginning.
        """
        asked = tail
        while True:
            asked += FRAMES_SPARE
            latest, found, count = Latest(since_ms), deque[LogLine](maxlen=tail + 1), 0
            async with aclosing(self._frames(since_ms, MANY_FRAMES, tail=asked)) as groups:
                async for frames in groups:
                    count += len(frames)
                    found.extend(line for frame in frames for line in latest.lines(*frame))
            if not follow:
                found.extend(latest.unfinished())
            if len(found) > tail or count < asked:
                return latest if count else nothing, tuple(found)[-tail:]
            asked *= 4

    async def _frames(
        self, since_ms: int, count: int, *, follow: bool = False, tail: int | None = None
    ) -> AsyncGenerator[list[tuple[int, bytes]]]:
        """Yield the engine's frames, at most `count` at a time. Raises if the log breaks off."""
        stream: Frames | Generator[Frame]
        if self.damaged:
            stream = frames_in(
                self.damaged, has_terminal=self.has_terminal, tail=tail, since_ms=since_ms
            )
        else:
            read_logs = functools.partial(
                self.engine.logs,
                self.container,
                has_terminal=self.has_terminal,
                follow=follow,
                tail=tail,
                since_ms=since_ms,
            )
            stream = await self.calls.run(read_logs)
        try:
            while frames := await self.calls.run(next_of, stream, count):
                yield frames
                if (last := frames[-1][1]).startswith(BROKEN):
                    why = plain_line(last.removeprefix(BROKEN).decode(errors="replace").strip())
                    message = f"the engine could not read all of it: {why:.200}"
                    raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, message)
        finally:
            end(stream)


# --- damaged logs ---------------------------------------------------------------------------------
# A power cut can leave zero bytes in a log of the driver `json-file`. The engine stops at such
# bytes, often without an error, so the node reads the files itself.

MAX_RECORD_BYTES = 1 << 20
"""No record is that long: the engine cuts lines at 16 KiB."""


def damaged_files(engine: Engine, container: str) -> tuple[Path, ...]:
    """Return the files of an ended container's log, oldest first, if any has zero bytes. Blocks."""
    described = engine.inspect(container) or {}
    path = Path(described.get("LogPath") or "")
    if not path.name.endswith("-json.log") or described["State"]["Running"]:
        return ()
    try:
        older = (file for file in path.parent.glob(f"{path.name}.*") if file.suffix[1:].isdecimal())
        files = (*sorted(older, key=lambda file: -int(file.suffix[1:])), path)
        return files if any(map(_has_zero_byte, files)) else ()
    except OSError as error:  # the node is not root, or does not see the engine's folder
        log.debug("only the engine can read file=%s: %s", path, error)
        return ()


def _has_zero_byte(file: Path) -> bool:
    with file.open("rb") as opened:
        return any(b"\0" in block for block in iter(lambda: opened.read(MAX_RECORD_BYTES), b""))


def frames_in(
    files: Sequence[Path], *, has_terminal: bool, tail: int | None, since_ms: int
) -> Generator[Frame]:
    """Yield the readable frames, as `Engine.logs` would for an intact log. Blocks."""
    frames = (frame for file in files for frame in _frames(file, has_terminal))
    for number, content in frames if tail is None else deque(frames, maxlen=tail):
        if (instant_ms(content.partition(b" ")[0].decode()) or 0) >= since_ms:
            yield number, content


def _frames(file: Path, has_terminal: bool) -> Iterator[Frame]:
    try:
        with file.open("rb") as opened:
            while line := opened.readline(MAX_RECORD_BYTES):
                with suppress(ValueError, KeyError, TypeError):  # the rest of a damaged record
                    yield _frame(line.rpartition(b"\0")[2], has_terminal)
    except OSError as error:
        yield STDERR, BROKEN + str(error).encode()


def _frame(line: bytes, has_terminal: bool) -> Frame:
    """Return a record as the engine would send it, with a timestamp of fixed width."""
    record = json.loads(line)
    second, _, fraction = record["time"].removesuffix("Z").partition(".")
    text = record["log"].replace("\r\n", "\n") if has_terminal else record["log"]
    content = f"{second}.{fraction:0<9}Z {text}".encode(errors="replace")
    return STDERR if record["stream"] == "stderr" else STDOUT, content
