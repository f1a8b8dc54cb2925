"""Note when the lines of a plain process were written, in a file beside its output.

A process writes directly to a file, so nobody sees each line come. Every half second the agent
checks the file. If it has grown, the agent notes its size and when it was last written to. A line
gets the time of the first note after it. That is exact to the millisecond if the process writes
less than twice a second, and otherwise up to half a second late. It is later only if the agent was
away.
"""

import os
import struct
from bisect import bisect_left
from pathlib import Path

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
