"""`meshswarm`, with a note of each turn of the event loop that kept it from all else for long.

    python3 -m tools.bench._held NOTES node start --config FILE

A turn lasts from one look of the loop at its sockets and timers to the next. That includes a wait
for work of up to `LOOK_S`, and the time in which another thread keeps the loop from waking. A line
of NOTES is a JSON object about one turn:

at             when it ended, in seconds of the monotonic clock
wall_ms        how long it took by the clock, in which a busy host may have run other processes
ms             how much of that time this process worked, in any thread. Other threads hold the
               loop too, since Python runs one at a time
sampled_ms     the same by the kernel's ticks, exact to one tick. A virtual machine may count a
               pause of its processor as time of the running thread, but does not tick meanwhile.
own_ms         how long the loop's own thread worked
queued_ms      how long that thread was ready to run, but the kernel gave it no processor
collecting_ms  how long the garbage collector worked, in any thread
what           the longest call
seen           in which functions the threads were seen after the first 20 ms
"""

import asyncio
import ctypes
import faulthandler
import gc
import json
import math
import os
import selectors
import sys
import threading
import time
import traceback
from collections import Counter
from itertools import islice
from operator import sub
from pathlib import Path
from types import FrameType
from typing import Any

from meshswarm.cli.main import main

LEAST_MS = 10.0
"""Shorter turns are not noted."""

LEAST_WALL_MS = 50.0
"""The same by the clock."""

LOOK_S = 0.005
"""The loop waits no longer than this for work."""

SEEN_AFTER_S = 0.02
"""The stacks of turns that last longer than this are noted."""

FRAMES, STACKS = 6, 3
"""The innermost functions of a stack that are noted, and the most frequent stacks."""

IDLE = frozenset({"wait", "_worker", "_work"})
"""The functions in which threads wait for work."""

PROCESS_TICKS = -8
"""Linux's clock of this process's processor time as sampled at each tick (`CPUCLOCK_PROF`)."""

TURN, CALL = "_run_once", "_run"
"""The methods of asyncio's loop and handles that are measured; asyncio has no hook for them."""


class RunQueue:
    """Reads how long the thread that creates it has waited for a processor."""

    def __init__(self) -> None:
        self._file = os.open("/proc/thread-self/schedstat", os.O_RDONLY)
        # Unlike `os.pread`, this keeps the interpreter, so the loop need not compete for it again.
        self._pread = ctypes.PyDLL(None).pread
        self._pread.argtypes = (ctypes.c_int, ctypes.c_char_p, ctypes.c_size_t, ctypes.c_long)
        self._buffer = ctypes.create_string_buffer(128)

    def waited_s(self) -> float:
        """Return the sum of all waits."""
        self._pread(self._file, self._buffer, len(self._buffer) - 1, 0)
        return int(self._buffer.value.split()[1]) / 1e9


class Watch:
    """Measures the turns of the event loop."""

    def __init__(self, notes: Path) -> None:
        self._notes = os.open(notes, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        self._queue = RunQueue()
        self._longest_s, self._what = 0.0, ""
        self._collecting_s = self._collects_at = 0.0
        self._began_at = math.inf
        """When the present turn began."""
        self._seen: list[str] = []
        """The stacks of this turn. Another thread appends them, which a list allows at any time."""

    def install(self) -> None:
        """Measure the loop of this process's main thread."""
        wait = selectors.DefaultSelector.select
        run_once, run = getattr(asyncio.BaseEventLoop, TURN), getattr(asyncio.Handle, CALL)

        def turn(loop: Any) -> None:
            if not _is_main_thread():
                run_once(loop)
                return
            self._longest_s = self._collecting_s = 0.0
            before = (*_processor_times(), self._queue.waited_s())
            run_once(loop)
            wall_s, self._began_at = time.monotonic() - self._began_at, math.inf
            if 1_000 * wall_s >= LEAST_MS:
                self._note(
                    wall_s,
                    *map(sub, (*_processor_times(), self._queue.waited_s()), before, strict=False),
                )
            self._seen.clear()

        def select(selector: selectors.DefaultSelector, timeout: float | None = None) -> Any:
            if not _is_main_thread():
                return wait(selector, timeout)
            timeout = LOOK_S if timeout is None else min(timeout, LOOK_S)
            self._began_at = time.monotonic()
            return wait(selector, timeout)

        def call(handle: Any) -> None:
            began = time.thread_time()
            run(handle)
            took_s = time.thread_time() - began
            if took_s > self._longest_s:
                self._longest_s = took_s
                self._what = _name_of(handle) if 1_000 * took_s >= LEAST_MS else ""

        threading.Thread(target=self._look, name="looks at the loop", daemon=True).start()
        gc.callbacks.append(self._note_collection)
        setattr(asyncio.BaseEventLoop, TURN, turn)
        setattr(asyncio.Handle, CALL, call)
        setattr(selectors.DefaultSelector, "select", select)  # noqa: B010 -- it is no plain method

    def _look(self) -> None:
        """Note now and then what the threads do in a long turn."""
        while True:
            time.sleep(SEEN_AFTER_S / 2)
            if time.monotonic() - self._began_at > SEEN_AFTER_S:
                self._seen += _stacks_of_others()

    def _note_collection(self, phase: str, _: dict[str, int]) -> None:
        """Note how long the garbage collector takes in this turn."""
        now = time.thread_time()
        if phase == "stop":
            self._collecting_s += now - self._collects_at
        self._collects_at = now

    def _note(
        self, wall_s: float, worked_s: float, sampled_s: float, own_s: float, queued_s: float
    ) -> None:
        times_s = {
            "wall_ms": wall_s,
            "ms": min(wall_s, worked_s),
            "sampled_ms": min(wall_s, sampled_s),
            "own_ms": own_s,
            "queued_ms": queued_s,
            "collecting_ms": self._collecting_s,
        }
        times = {name: round(1_000 * seconds, 1) for name, seconds in times_s.items()}
        if times["ms"] >= LEAST_MS or times["wall_ms"] >= LEAST_WALL_MS:
            seen = dict(Counter(self._seen).most_common(STACKS))
            row = {"at": time.monotonic(), **times, "what": self._what[:300], "seen": seen}
            os.write(self._notes, f"{json.dumps(row)}\n".encode())


def _is_main_thread() -> bool:
    return threading.current_thread() is threading.main_thread()


def _processor_times() -> tuple[float, float, float]:
    """Return the time of this process, the same by the kernel's ticks, and that of this thread."""
    return time.process_time(), time.clock_gettime(PROCESS_TICKS), time.thread_time()


def _stacks_of_others() -> list[str]:
    """Return what the other threads do.

    No frame may outlive this call. It would keep its variables alive, such as all records of an
    agent, and freeing them later would be a long turn that only the measurement causes.
    """
    others = sys._current_frames()
    del others[threading.get_ident()]
    return list(filter(None, map(_stack_of, others.values())))


def _stack_of(innermost: FrameType) -> str:
    """Return the innermost functions of a thread; empty if it is idle."""
    if innermost.f_code.co_name in IDLE:
        return ""
    codes = [frame.f_code for frame, _ in islice(traceback.walk_stack(innermost), FRAMES)]
    return " > ".join(f"{Path(code.co_filename).stem}.{code.co_name}" for code in reversed(codes))


def _name_of(handle: Any) -> str:
    """Return the name of the task that a call continues, or else that of the function."""
    task = getattr(handle._callback, "__self__", None)
    return f"the task {task.get_name()}" if isinstance(task, asyncio.Task) else repr(handle)


if __name__ == "__main__":
    faulthandler.enable()
    Watch(Path(sys.argv.pop(1))).install()
    sys.exit(main())
