"""Keep each run of the garbage collector short, because it stops every thread of a node.

A run takes up to a microsecond for each object that it inspects. Two rules limit their number:

- Python starts a run when the number of objects has grown. While new tasks replace old ones it does
  not grow, and young objects pile up. So a clock starts runs, too, and more often after a long one.
- The objects that survive a long run are excluded from later runs. They are still freed when nobody
  refers to them, unless they are part of a cycle.
"""

import asyncio
import gc
import time
from collections.abc import Callable

EVERY_S = 0.1
"""The time between two runs that the clock starts."""

HURRIED_S = 0.005
"""The time between two runs after a long one. Several short runs then share a large entry."""

HURRIED_RUNS = 1_000
"""After this many short runs in a row, the clock returns to `EVERY_S`."""

LONG_S = 0.003
"""A run is long if it takes this much processor time."""

MIDDLE, OLDEST = 1, 2
"""Generations of objects. A run inspects one generation and all younger ones."""


class CollectorPace:
    """Starts and times the runs of the garbage collector."""

    def __init__(self, processor_time: Callable[[], float] = time.thread_time) -> None:
        self._processor_time = processor_time
        self._began_s = 0.0
        self._young_runs_s = 0.0
        """The time of all runs since the last full one. Their survivors are old now, so the next
        full run takes about this much longer than the last."""
        self._hurried_runs = 0

    async def run(self) -> None:
        """Time all runs and start some, until cancelled."""
        gc.callbacks.append(self.note)
        try:
            while True:
                await asyncio.sleep(self.pause_s())
                gc.collect(self.generation())
        finally:
            gc.callbacks.remove(self.note)

    def pause_s(self) -> float:
        """Return the time until the clock's next run."""
        return HURRIED_S if self._hurried_runs else EVERY_S

    def generation(self) -> int:
        """Return the generation that the clock's next run inspects."""
        return OLDEST if self._young_runs_s >= LONG_S else MIDDLE

    def note(self, phase: str, about: dict[str, int]) -> None:
        """Note that a run starts or stops. Python calls this in the thread that collects."""
        if phase == "start":
            self._began_s = self._processor_time()
            return
        took_s = self._processor_time() - self._began_s
        self._hurried_runs = HURRIED_RUNS if took_s >= LONG_S else max(0, self._hurried_runs - 1)
        if took_s >= LONG_S:
            gc.freeze()
        is_settled = took_s >= LONG_S or about["generation"] == OLDEST
        self._young_runs_s = 0.0 if is_settled else self._young_runs_s + took_s
