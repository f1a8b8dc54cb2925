"""Judge whether tasks can still write to a pool, and measure what fills it."""

import errno
import os
import shutil
import time
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path

from meshswarm.agent.volumes.folders import size_of
from meshswarm.model.disk_use import LIVE_DATA, OLD_DATA, SNAPSHOTS
from meshswarm.model.node_condition import ConditionKind, NodeCondition

LOW_S = 120.0
"""How long a pool counts as low after it was. A copy that does not fit frees its space again and
again, and the facts must not change each time."""

FULL_BYTES, FULL_S = 32 << 20, 3.0
"""A pool is full once it has had less free space for this time. Deleted snapshots free it late."""

HANGS_S = 20.0
"""A pool is broken if a small write takes longer. A busy disk may need many seconds."""

FULL = NodeCondition(ConditionKind.POOL, "its volume pool is full")
HANGING = NodeCondition(ConditionKind.POOL, "its volume pool does not answer")
UNREADABLE = NodeCondition(
    ConditionKind.POOL, "its volume pool fails to read data, with I/O errors"
)
LOSING = NodeCondition(ConditionKind.POOL, "its volume pool has failed to write, with an I/O error")
BROKEN = NodeCondition(
    ConditionKind.BROKEN_POOL, "its volume pool takes no writes, as after an I/O error"
)


def use_of(roots: Iterable[Path]) -> dict[str, int]:
    """Return the bytes in these pools by their kind. The call blocks.

    Snapshots share their blocks, so they count as the rest of a pool's own file system.
    """
    found = Counter[str]()
    for root in roots:
        copies = (
            [*path.glob("live"), *path.glob("snapshots/*"), path] for path in root.glob("sets/*")
        )
        live, old = sum(size_of(copy[0]) for copy in copies), sum(map(size_of, root.glob("asides")))
        rest = shutil.disk_usage(root).used - live - old if os.path.ismount(root) else 0
        found += Counter({LIVE_DATA: live, OLD_DATA: old, SNAPSHOTS: max(0, rest)})
    return dict(found)


class PoolHealth:
    """Collects the signs that the pool's usual work gives."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._is_broken = self._has_failed_write = False
        self._full_since_s: float | None = None
        self._calls: list[float] = []
        self.reported: NodeCondition | None = None
        """The condition that the mirror process's last report shows."""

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

    @contextmanager
    def syncing(self) -> Iterator[None]:
        """Remember an I/O error of the block. The kernel reports a failed write only once."""
        try:
            yield
        except OSError as error:
            self._has_failed_write |= error.errno == errno.EIO
            raise

    def forget(self) -> None:
        """Forget the symptoms of a pool that was removed."""
        self.note(0, 0, is_read_only=False)
        self._has_failed_write = False

    def condition(self) -> NodeCondition | None:
        """Return the pool's present condition."""
        now_s = self._clock()
        if self._is_broken:
            return BROKEN
        if self._has_failed_write:
            return LOSING
        if self._calls and now_s - self._calls[0] >= HANGS_S:
            return HANGING
        if self.reported:
            return self.reported
        is_full = self._full_since_s is not None and now_s - self._full_since_s >= FULL_S
        return FULL if is_full else None
