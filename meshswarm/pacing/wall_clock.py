"""Read this host's wall clock."""

import time


def now_ms() -> int:
    """Return the time of this host's wall clock."""
    return time.time_ns() // 1_000_000
