"""Judge whether tasks can still write to a pool."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

from meshswarm.model.ailment import Ailment, AilmentKind

FULL_BYTES, FULL_S = 32 << 20, 3.0
"""A pool is full once it has had less room for this time. Deleted snapshots free theirs late."""

HANGS_S = 20.0
"""A pool is broken if a small write takes longer. A busy disk may need many seconds."""

FULL = Ailment(AilmentKind.POOL, "its volume pool is full")
HANGING = Ailment(AilmentKind.POOL, "its volume pool does not answer")
BROKEN = Ailment(AilmentKind.BROKEN_POOL, "its volume pool takes no writes, as after an I/O error")


class PoolHealth:
    """Collects the signs that the pool's usual work gives."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._is_broken = False
        self._full_since_s: float | None = None
        self._calls: list[float] = []

    def note(self, free_bytes: int, low_bytes: int, *, is_read_only: bool) -> None:
        """Note a measurement. After a failed write of its metadata, btrfs turns read-only."""
        self._is_broken = is_read_only
        if free_bytes >= min(FULL_BYTES, low_bytes // 3):
            self._full_since_s = None
        elif self._full_since_s is None:
            self._full_since_s = self._clock()

    @contextmanager
    def calling(self) -> Iterator[None]:
        """Count the pool as hanging if the block takes too long."""
        self._calls.append(began_s := self._clock())
        try:
            yield
        finally:
            self._calls.remove(began_s)

    def ailment(self) -> Ailment | None:
        """Return what ails the pool now."""
        now_s = self._clock()
        if self._is_broken:
            return BROKEN
        if self._calls and now_s - self._calls[0] >= HANGS_S:
            return HANGING
        is_full = self._full_since_s is not None and now_s - self._full_since_s >= FULL_S
        return FULL if is_full else None
