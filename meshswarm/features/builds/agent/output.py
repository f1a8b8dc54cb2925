"""Turn the engine's messages about a build into lines for people, and into its result."""

import base64
import re
from collections import defaultdict, deque
from collections.abc import Iterator, Mapping
from typing import Any

from attrs import Factory, define

from meshswarm.formats.plain_text import plain_text

TAIL_LINES = 20
"""How many lines of the failing step an error repeats."""

MAX_LINE = 4_096
"""Longer lines are split."""

# Field numbers in BuildKit's api/services/control/control.proto.
_VERTEXES, _LOGS, _WARNINGS = 1, 3, 4  # StatusResponse
_DIGEST, _NAME, _CACHED, _STARTED, _ERROR = 1, 3, 4, 5, 7  # Vertex
_TEXT = 4  # VertexLog
_SHORT = 3  # VertexWarning


def printable(data: bytes) -> str:
    """Return a line without colours and control characters."""
    return plain_text(data.decode(errors="replace").replace("\n", "").replace("\r", ""))


@define
class BuildStep:
    """A step of a build, with the end of its output."""

    number: int = 0
    name: str = ""
    is_cached: bool = False
    rest: bytes = b""
    """A line whose end has not come yet."""
    tail: deque[str] = Factory(lambda: deque(maxlen=TAIL_LINES))

    def lines(self, data: bytes) -> Iterator[str]:
        """Yield the lines that end in `data`."""
        *whole, self.rest = re.split(rb"[\r\n]", self.rest + data)
        if len(self.rest) > MAX_LINE:
            whole.append(self.rest)
            self.rest = b""
        for line in whole:
            for at in range(0, len(line), MAX_LINE):
                if text := printable(line[at : at + MAX_LINE]).rstrip():
                    self.tail.append(text)
                    yield f"#{self.number} {text}" if self.number else text


class BuildOutput:
    """Reads the answer to `POST /build`, of BuildKit or of the classic builder."""

    def __init__(self) -> None:
        self.image_id = ""
        self.error = ""
        self._steps: dict[bytes, BuildStep] = {}
        self._classic = self._failed = BuildStep()

    def lines(self, message: Mapping[str, Any]) -> Iterator[str]:
        """Take in a message, and yield the lines to show."""
        aux = message.get("aux")
        if error := message.get("errorDetail", {}).get("message") or message.get("error"):
            self.error = printable(" ".join(error.split()).encode())[:MAX_LINE]
        elif message.get("id") == "moby.buildkit.trace":
            yield from self._trace(_fields(base64.b64decode(aux or "")))
        elif isinstance(aux, dict):
            self.image_id = aux.get("ID", self.image_id)
        elif re.match(r"Step \d+/\d+ : ", text := message.get("stream", "")):
            self._classic = self._failed = BuildStep(name=printable(text.encode()))
            yield self._classic.name
        else:
            yield from self._classic.lines(text.encode())

    def unfinished(self) -> Iterator[str]:
        """Yield the lines without an end, once nothing more will come."""
        for step in (self._classic, *self._steps.values()):
            yield from step.lines(b"\n")

    def failing_step(self) -> list[str]:
        """Return the name of the step that failed, and its last lines."""
        return [self._failed.name, *self._failed.tail] if self._failed.name else []

    def _trace(self, status: Mapping[int, list[bytes]]) -> Iterator[str]:
        for vertex in map(_fields, status[_VERTEXES]):
            if vertex[_STARTED] or vertex[_ERROR]:
                yield from self._vertex(vertex)
        for log in map(_fields, status[_LOGS]):
            yield from self._step(log).lines(b"".join(log[_TEXT]))
        for warning in map(_fields, status[_WARNINGS]):
            yield f"warning: {printable(b''.join(warning[_SHORT]))}"

    def _vertex(self, vertex: Mapping[int, list[bytes]]) -> Iterator[str]:
        name, error = printable(b"".join(vertex[_NAME])), b"".join(vertex[_ERROR])
        if name.startswith(("[internal]", "copy /context")) and not error:
            return
        step = self._step(vertex)
        if not step.name:
            step.name = name
            yield f"#{step.number} {name}"
        if vertex[_CACHED] and not step.is_cached:
            step.is_cached = True
            yield f"#{step.number} CACHED"
        # The steps that ran beside the failing one end with an error too.
        if error and not self._failed.name and b"context canceled" not in error:
            self._failed = step

    def _step(self, message: Mapping[int, list[bytes]]) -> BuildStep:
        return self._steps.setdefault(b"".join(message[_DIGEST]), BuildStep(len(self._steps) + 1))


def _fields(data: bytes) -> Mapping[int, list[bytes]]:
    """Return the undecoded values of a protobuf message by their field numbers."""
    found: dict[int, list[bytes]] = defaultdict(list)
    at = 0
    while at < len(data):
        key, start = _varint(data, at)
        match key & 7:
            case 0:
                _, at = _varint(data, start)
            case 2:
                length, start = _varint(data, start)
                at = start + length
            case fixed:
                at = start + (8 if fixed == 1 else 4)
        found[key >> 3].append(data[start:at])
    return found


def _varint(data: bytes, start: int) -> tuple[int, int]:
    """Return the number at `start`, and where it ends."""
    value = 0
    for index, byte in enumerate(data[start : start + 10]):
        value |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return value, start + index + 1
    raise ValueError("BuildKit's progress message is cut short")
