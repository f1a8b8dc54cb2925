"""Keep the mirror process from waiting for itself.

When memory is short, the kernel waits for pages that only this process can write. And a thread of
the process that uses a volume waits for the thread that serves it.
"""

import ctypes
import mmap
import os
import re
import sys
import threading
from collections.abc import Callable
from concurrent.futures import Future
from functools import cache, partial
from pathlib import Path
from queue import SimpleQueue

from meshswarm.features.standby.agent.mirror.kernel import BLOCK_BYTES, opened
from meshswarm.features.standby.mirror.interface import MIB
from meshswarm.formats.linux_calls import call

STOCK_BYTES = 48 * MIB
"""The memory that is taken in advance where taking it later could hang."""

_PR_SET_THP_DISABLE, _PR_SET_IO_FLUSHER = 41, 57
_MCL_CURRENT_AND_FUTURE, _MCL_ONFAULT = 1 | 2, 4
_M_TRIM_THRESHOLD, _M_MMAP_THRESHOLD, _M_MMAP_MAX, _M_ARENA_MAX = -1, -3, -4, -8


def _is_allowed(guard: Callable[[], object]) -> bool:
    try:
        guard()
    except OSError:
        return False
    return True


@cache
def _is_flusher() -> bool:
    return _is_allowed(lambda: call("prctl", _PR_SET_IO_FLUSHER, 1, 0, 0, 0))


@cache
def _needs_stock() -> bool:
    """Return whether any page fault can hang: below a limit of cgroup v1, unless it is a flusher.

    There the kernel waits for a page that is being written. Elsewhere it only pauses.
    """
    paths = re.findall(r"(?m)^\d+:memory:/(.*)", Path("/proc/self/cgroup").read_text())
    if _is_flusher() or not paths:
        return False
    try:
        facts = Path("/sys/fs/cgroup/memory", paths[0], "memory.stat").read_text()
    except FileNotFoundError:  # a container that cannot see its limit
        return True
    return int(re.findall(r"hierarchical_memory_limit (\d+)", facts)[0]) < 1 << 60


def choose_allocator() -> None:
    """Start this program again if Python must take its memory from the stock."""
    if _needs_stock() and os.environ.get("PYTHONMALLOC") != "malloc":
        os.execve(sys.executable, sys.orig_argv, os.environ | {"PYTHONMALLOC": "malloc"})


def guard_process() -> tuple[str, ...]:
    """Keep this process working on an overloaded host. Return the guards that the host refuses.

    Call this before any thread starts, so that each inherits the guards.
    """
    call("prctl", _PR_SET_THP_DISABLE, 1, 0, 0, 0)  # a huge page would be locked as a whole
    threading.stack_size(MIB // 2)
    if _needs_stock():
        locking = _MCL_CURRENT_AND_FUTURE
        for setting in ((_M_TRIM_THRESHOLD, (1 << 31) - 1), (_M_MMAP_MAX, 0), (_M_ARENA_MAX, 1)):
            call("mallopt", *setting)
    else:
        locking = _MCL_CURRENT_AND_FUTURE | _MCL_ONFAULT
        call("mallopt", _M_MMAP_THRESHOLD, 128 << 10)  # locked memory is freed only if unmapped
    score = Path("/proc/self/oom_score_adj")
    guards = {
        "mlockall": _is_allowed(lambda: call("mlockall", locking)),
        "PR_SET_IO_FLUSHER": _is_flusher(),
        "setpriority": _is_allowed(lambda: os.setpriority(os.PRIO_PROCESS, 0, -10)),
        "oom_score_adj": _is_allowed(lambda: score.write_text("-1000")),
    }
    fill_stock()
    return tuple(name for name, is_allowed in guards.items() if not is_allowed)


def outlast_connections() -> None:
    """Keep this process's mount namespace until its FUSE connections have ended.

    The last process of a namespace unmounts the volumes as it dies, and would wait for its own
    answer. Linux then closes the descriptors from the highest down, so the namespace gets 0.
    """
    with opened("/proc/self/ns/mnt") as namespace:
        os.dup2(namespace, 0)


def fill_stock() -> None:
    """Let the heap have `STOCK_BYTES` free, where that is needed."""
    if _needs_stock():
        bytearray(STOCK_BYTES)


def aligned(size: int) -> memoryview:
    """Return a buffer for direct I/O. Without a stock, only the pages that are used take memory."""
    if not _needs_stock():
        return memoryview(mmap.mmap(-1, size, mmap.MAP_PRIVATE))
    larger = bytearray(size + BLOCK_BYTES)
    start = -ctypes.addressof(ctypes.c_char.from_buffer(larger)) % BLOCK_BYTES
    return memoryview(larger)[start : start + size]


class ReusedThreads:
    """Runs each piece of work at once, in a thread that is idle if there is one.

    A new thread takes memory of the kernel. `ThreadPoolExecutor` can queue work behind a busy
    thread, and work here may wait for ever.
    """

    def __init__(self, prepare: Callable[[], None] = lambda: None) -> None:
        self._prepare = prepare
        self._idle: list[SimpleQueue[Callable[[], object]]] = []

    def start(self, work: Callable[[], object]) -> None:
        """Begin the work. An error in it goes to `threading.excepthook`."""
        try:
            inbox = self._idle.pop()
        except IndexError:
            inbox = SimpleQueue()
            threading.Thread(target=self._serve, args=(inbox,), daemon=True).start()
        inbox.put(work)

    def submit[T](self, work: Callable[[], T]) -> Future[T]:
        """Begin the work, and return the future of its result or error."""
        result = Future[T]()
        self.start(partial(fulfil, result, work))
        return result

    def _serve(self, inbox: SimpleQueue[Callable[[], object]]) -> None:
        self._prepare()
        while True:
            inbox.get()()
            self._idle.append(inbox)


def fulfil[T](result: Future[T], work: Callable[[], T]) -> None:
    """Do the work, and give its result or error to the future."""
    try:
        result.set_result(work())
    except Exception as error:  # noqa: BLE001 - the future carries it to the caller
        result.set_exception(error)


def _leave_descriptors() -> None:
    os.unshare(os.CLONE_FILES)
    # Some builds of Python try each number in the range.
    os.closerange(3, max(map(int, os.listdir("/proc/thread-self/fd"))) + 1)


HELPERS = ReusedThreads()

APART = ReusedThreads(_leave_descriptors)
"""For work that waits for a FUSE file of this process; it has none of the process's descriptors.

A signal cannot end such a wait. If the thread shared the descriptor of the FUSE connection, that
would stay open after `kill -9`, and the volume would hang for ever.
"""
