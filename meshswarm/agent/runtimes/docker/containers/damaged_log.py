"""Read a log of the driver `json-file` in which a power cut has left zero bytes.

The engine stops at such bytes, often without an error, so the node reads the files itself.
"""

import json
import logging
from collections import deque
from collections.abc import Generator, Iterator, Sequence
from contextlib import suppress
from pathlib import Path

from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.docker.engine.descriptions import instant_ms
from meshswarm.agent.runtimes.docker.engine.streams import BROKEN, STDERR, STDOUT, Frame

log = logging.getLogger(__name__)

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
