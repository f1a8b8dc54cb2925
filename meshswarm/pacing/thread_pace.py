"""Slow down long work in a thread, so that it leaves time for the event loop."""

import time
from collections.abc import Iterable, Iterator

MAX_PAUSE_S = 1.0
"""The longest pause between two slices. A slice seems long if the process was suspended."""


def unhurried[T](slices: Iterable[T], share: float) -> Iterator[T]:
    """Yield the slices slowly, so that other threads of this process get the rest of its time.

    Python runs one thread at a time. A thread that never waits takes its share of each turn of the
    event loop.
    """
    began = time.perf_counter()
    for part in slices:
        yield part
        worked = time.perf_counter() - began
        time.sleep(min(MAX_PAUSE_S, worked * (1 / share - 1)))
        began = time.perf_counter()
