"""`meshswarm`, with a note of each turn of the event loop that kept it from all else for long.

    python3 -m tools.bench._held NOTES node start --config FILE

A line of NOTES is a JSON object: when (`at`, seconds of the monotonic clock), how long by the
processor's time of this thread (`ms`) and by the clock (`wall_ms`), the longest call in that turn
(`what`), how much of it was the garbage collector's (`collecting_ms`), and in which functions the
loop was seen after its first 20 ms (`seen`, the most frequent first). What other processes take of
a busy host counts by the clock alone. A collection in another thread stops the loop too, so it gets
a line of its own. So does any time in which the process worked and a sleeping thread could not
wake.

A virtual machine may count a pause of its processor as time of the thread that ran. `sampled_ms` is
free of that: it counts only the kernel's ticks that met the thread, and is exact to one tick.
"""

import asyncio
import gc
import json
import os
import selectors
import sys
import threading
import time
import traceback
from collections import Counter
from pathlib import Path
from typing import Any

from meshswarm.cli.main import main

LEAST_MS = 10.0
"""Shorter turns are not noted."""

LEAST_WALL_MS = 50.0
"""The same by the clock."""

LOOK_S = 0.005
"""Between two looks at what the loop does ..."""

SEEN_AFTER_S = 0.02
"""... in turns that last longer than this."""

FRAMES, STACKS = 6, 3
"""The innermost functions of a stack that are noted, and the most frequent stacks."""

THREAD_TICKS, PROCESS_TICKS = -4, -8
"""Linux's clocks of the caller's processor time as sampled at each tick (`CPUCLOCK_PROF`)."""

TURN, CALL = "_run_once", "_run"
"""The methods of asyncio's loop and handles that are measured; asyncio has no hook for them."""


class Watch:
    """Measures the turns of the event loop."""

    def __init__(self, notes: Path) -> None:
        self._notes = os.open(notes, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o644)
        self._longest_s, self._what = 0.0, ""
        self._collecting_s = self._collects_at = self._woke_at = 0.0
        self._is_awake = False
        self._seen: list[str] = []
        """The stacks of this turn. Another thread appends them, which a list allows at any time."""

    def install(self) -> None:
        """Measure all loops of this process."""
        wait = selectors.DefaultSelector.select
        run_once, run = getattr(asyncio.BaseEventLoop, TURN), getattr(asyncio.Handle, CALL)

        def turn(loop: Any) -> None:
            self._longest_s = self._collecting_s = 0.0
            began, sampled = time.thread_time(), time.clock_gettime(THREAD_TICKS)
            run_once(loop)
            now = time.monotonic()
            self._is_awake = False
            took_s, sampled_s = time.thread_time() - began, _ticks_since(sampled, THREAD_TICKS)
            self._note(1_000 * took_s, 1_000 * sampled_s, 1_000 * (now - self._woke_at))

        def select(selector: selectors.DefaultSelector, timeout: float | None = None) -> Any:
            events = wait(selector, timeout)
            if threading.current_thread() is threading.main_thread():
                self._woke_at, self._is_awake = time.monotonic(), True
            return events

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
        """Note now and then what a long turn is doing."""
        main_thread = threading.main_thread().ident
        assert main_thread is not None, "the main thread runs"
        while True:
            self._sleep()
            if self._is_awake and time.monotonic() - self._woke_at > SEEN_AFTER_S:
                frames = traceback.extract_stack(sys._current_frames()[main_thread])[-FRAMES:]
                self._seen.append(" > ".join(f"{Path(f.filename).stem}.{f.name}" for f in frames))

    def _sleep(self) -> None:
        """Sleep for a moment, and note if another thread kept the interpreter meanwhile."""
        began, worked = time.monotonic(), time.process_time()
        sampled = time.clock_gettime(PROCESS_TICKS)
        time.sleep(LOOK_S)
        late_ms = 1_000 * (time.monotonic() - began - LOOK_S)
        ms = min(late_ms, 1_000 * (time.process_time() - worked))
        if ms >= 2 * LEAST_MS:
            row = {"ms": round(ms, 1), "wall_ms": round(late_ms, 1), "collecting_ms": 0.0}
            row["sampled_ms"] = round(min(late_ms, 1_000 * _ticks_since(sampled, PROCESS_TICKS)), 1)
            self._write({"at": time.monotonic(), **row, "what": "all threads waited", "seen": {}})

    def _note_collection(self, phase: str, about: dict[str, int]) -> None:
        """Note how long the garbage collector takes in this turn."""
        now, thread = time.thread_time(), threading.current_thread()
        took_s, self._collects_at = now - self._collects_at, now
        if phase == "stop" and thread is threading.main_thread():
            self._collecting_s += took_s
        elif phase == "stop" and (ms := round(1_000 * took_s, 1)) >= LEAST_MS:
            what = f"a collection of generation {about['generation']} in the thread {thread.name}"
            times = dict.fromkeys(("ms", "sampled_ms", "wall_ms", "collecting_ms"), ms)
            self._write({"at": time.monotonic(), **times, "what": what, "seen": {}})

    def _write(self, row: dict[str, object]) -> None:
        os.write(self._notes, f"{json.dumps(row)}\n".encode())  # one call, for any thread

    def _note(self, took_ms: float, sampled_ms: float, wall_ms: float) -> None:
        if took_ms >= LEAST_MS or wall_ms >= LEAST_WALL_MS:
            row: dict[str, object] = {
                "at": time.monotonic(),
                "ms": round(took_ms, 1),
                "sampled_ms": round(sampled_ms, 1),
                "wall_ms": round(wall_ms, 1),
                "what": self._what[:300],
            }
            row["collecting_ms"] = round(1_000 * self._collecting_s, 1)
            row["seen"] = dict(Counter(self._seen).most_common(STACKS))
            self._write(row)
        self._seen.clear()


def _ticks_since(before_s: float, clock: int) -> float:
    return time.clock_gettime(clock) - before_s


def _name_of(handle: Any) -> str:
    """Return the name of the task that a call continues, or else that of the function."""
    task = getattr(handle._callback, "__self__", None)
    return f"the task {task.get_name()}" if isinstance(task, asyncio.Task) else repr(handle)


if __name__ == "__main__":
    Watch(Path(sys.argv.pop(1))).install()
    sys.exit(main())
