"""Decide which manager gets a node's lines, which lines it lacks, and how many may be sent."""

import hashlib
from collections.abc import Iterable

from attrs import Factory, define, field, frozen
from attrs.validators import deep_iterable, ge, lt, max_len

from meshswarm.agent.runtimes.log_line import LogLine, Stream
from meshswarm.ids import NodeId, TaskId
from meshswarm.mesh.peers import Peer

APPEND = "kept_logs.append"
"""The call with which a node sends a `Batch` to a manager. Its payload has the lines."""

LATEST_MS = 1 << 45
"""No line has a later time."""

GAP_CHARS = 300

DISORDER_MS = 100
"""How much older a line may be than the previous one, which came from the other stream."""

type Position = tuple[int, int]
"""A line's place in its stream: its offset in the file and 0, or its time and its number within
that millisecond."""

NOWHERE: Position = (0, 0)

_IN_RANGE = (ge(0), lt(LATEST_MS))
_IS_POSITION = deep_iterable(list(_IN_RANGE))


def receivers(node_id: NodeId, managers: Iterable[Peer]) -> list[Peer]:
    """Return the other managers in the order in which this node offers them its lines.

    The orders spread the nodes evenly, and keep their sequence when a manager comes or goes.
    """
    others = (manager for manager in managers if manager.id != node_id)
    return sorted(others, key=lambda peer: hashlib.sha256(f"{node_id} {peer.id}".encode()).digest())


@frozen(kw_only=True)
class LogPlace:
    """How far a copy reaches into a task's log."""

    stdout: Position = field(default=NOWHERE, validator=_IS_POSITION)
    stderr: Position = field(default=NOWHERE, validator=_IS_POSITION)
    since_ms: int = field(default=0, validator=_IN_RANGE)
    """No earlier line needs to be read again."""
    until_ms: int = field(default=0, validator=_IN_RANGE)
    """The time of the newest line."""


@frozen(kw_only=True)
class Batch:
    """The description of a task's next lines. The answer is a `Receipt`, or None if the receiver
    knows of no such task on the sender's node."""

    task_id: TaskId
    after: LogPlace | None = None
    """The place that the copy must have. None only asks for the place."""
    until: LogPlace = LogPlace()
    gap: str = field(default="", validator=max_len(GAP_CHARS))
    is_last: bool = False
    is_ahead: bool = False
    """Whether the task's log has lost lines that the copy has."""


@frozen(kw_only=True)
class Receipt:
    """The state of a copy after a batch, whether that was added or not."""

    place: LogPlace
    is_finished: bool = False


@define
class Reading:
    """Picks the lines behind `start` out of one pass over a task's log."""

    start: LogPlace
    has_ended: bool
    has_reached_start: bool = False
    """Whether the log still has the line at `start`, or a later one."""
    _last: dict[Stream, Position] = Factory(dict)
    _furthest: dict[Stream, Position] = Factory(dict)
    _until_ms: int = 0
    _open_ms: int = LATEST_MS

    def is_new(self, line: LogLine) -> bool:
        """Note the next line, and return whether the copy lacks it. An unfinished line waits."""
        stream, at_ms = line.stream, line.at_ms or 0
        if line.is_open and not self.has_ended:
            self._open_ms = min(self._open_ms, at_ms)
            return False
        last_ms, number = self._last.get(stream, NOWHERE)
        position = (line.end, 0) if line.end else (at_ms, number + 1 if at_ms == last_ms else 1)
        self._last[stream], copied = position, self._start_of(stream)
        self.has_reached_start |= position >= copied
        if position > copied:
            self._furthest[stream] = max(position, self._furthest.get(stream, NOWHERE))
            self._until_ms = max(self._until_ms, at_ms)
        return position > copied

    def _start_of(self, stream: Stream) -> Position:
        return self.start.stdout if stream == "stdout" else self.start.stderr

    @property
    def has_shrunk(self) -> bool:
        """Return, after a complete pass, whether a stream ends before its copy does."""
        return any(last < self._start_of(stream) for stream, last in self._last.items())

    def place(self, *, is_complete: bool) -> LogPlace:
        """Return the place behind the new lines. `is_complete` says that the pass has ended."""
        start, until_ms = self.start, max(self.start.until_ms, self._until_ms)
        settled_ms = min(until_ms - DISORDER_MS, self._open_ms) if is_complete else 0
        return LogPlace(
            stdout=self._furthest.get("stdout", start.stdout),
            stderr=self._furthest.get("stderr", start.stderr),
            since_ms=max(start.since_ms, settled_ms),
            until_ms=until_ms,
        )


@define
class Allowance:
    """A number of bytes that may be read. It grows back to `most_bytes` (a token bucket)."""

    most_bytes: int
    bytes_per_s: int
    _used_bytes: float = 0.0
    _at_s: float = 0.0

    def left(self, now_s: float) -> float:
        """Return the bytes that may be read now."""
        self._used_bytes = max(0.0, self._used_bytes - (now_s - self._at_s) * self.bytes_per_s)
        self._at_s = now_s
        return self.most_bytes - self._used_bytes

    def use(self, size_bytes: int) -> None:
        """Count these bytes as read."""
        self._used_bytes += size_bytes
