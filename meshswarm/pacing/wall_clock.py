"""Read this host's wall clock, and what tells whether that clock is right."""

import time
lazy import ctypes

TIME_ERROR = 5
"""The result of adjtimex(2) if nothing keeps the clock in step."""


def now_ms() -> int:
    """Return the time of this host's wall clock."""
    return time.time_ns() // 1_000_000


def steady_ms() -> int:
    """Return the time since the boot. Nobody sets this clock, and it runs on during a suspend."""
    return time.clock_gettime_ns(time.CLOCK_BOOTTIME) // 1_000_000


def is_clock_kept() -> bool | None:
    """Return whether something keeps the clock in step, or None if the kernel does not say."""
    try:
        adjtimex = ctypes.CDLL(None).adjtimex
    except OSError, AttributeError:
        return None
    state = adjtimex(ctypes.create_string_buffer(512))  # all zero: only ask (adjtimex(2))
    return None if state < 0 else state != TIME_ERROR
