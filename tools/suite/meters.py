"""Measure the processor time of a tree of processes, and what the machine does meanwhile.

The figures come from proc(5). On a system without /proc they are zero or missing.
"""

import os
import statistics
import time
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

TICKS_PER_S = os.sysconf("SC_CLK_TCK")
STATES = ("user", "nice", "system", "idle", "iowait", "irq", "softirq", "steal")
"""The first columns of /proc/stat."""

LOOP_STEPS = 100_000


class Descendants:
    """Adds up the processor time of a process and of those below it.

    Unlike getrusage(2), it also counts processes that still run or that nobody waits for. It lacks
    daemons that detach themselves, and the containers of an engine outside the tree.
    """

    def __init__(self, pid: int) -> None:
        self._pid = pid
        self._seen: dict[int, tuple[int, int]] = {}

    def take_s(self) -> float:
        """Return the processor time since the last call, or since the start of the process."""
        before, self._seen = self._seen, dict(_ticks_below(self._pid))
        own = sum(now[0] - before.get(pid, (0, 0))[0] for pid, now in self._seen.items())
        reaped = sum(now[1] - before.get(pid, (0, 0))[1] for pid, now in self._seen.items())
        # A parent inherits the whole time of a child that it reaps, also the part counted before.
        counted = sum(sum(ticks) for pid, ticks in before.items() if pid not in self._seen)
        return (own + max(0, reaped - counted)) / TICKS_PER_S


def _ticks_below(pid: int) -> Iterator[tuple[int, tuple[int, int]]]:
    """Yield each process with its own clock ticks and those of the children that it has reaped."""
    with suppress(FileNotFoundError, ProcessLookupError):  # the process has just ended
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        user, system, children_user, children_system = map(int, fields[11:15])
        yield pid, (user + system, children_user + children_system)
        for thread in Path(f"/proc/{pid}/task").iterdir():
            with suppress(FileNotFoundError, ProcessLookupError):
                for child in (thread / "children").read_bytes().split():
                    yield from _ticks_below(int(child))


class Machine:
    """Watches the whole machine from now on, so that a slow machine can be told from slow tests."""

    def __init__(self) -> None:
        self._ticks = _machine_ticks()
        self._loops_ms: list[float] = []

    def calibrate(self) -> None:
        """Note the processor time of a fixed loop. Waiting for a free core does not count."""
        began_s = time.thread_time()
        table = {}
        for step in range(LOOP_STEPS):
            table[step % 10_000] = str(step)
        self._loops_ms.append(1_000 * (time.thread_time() - began_s))

    def loop_ms(self) -> float:
        """Return the median time of the fixed loop."""
        return statistics.median(self._loops_ms)

    def shares(self) -> dict[str, float]:
        """Return the share of all cores' time for each of `STATES`, from 0 to 1."""
        spent = {state: ticks - self._ticks[state] for state, ticks in _machine_ticks().items()}
        return {state: ticks / max(1, sum(spent.values())) for state, ticks in spent.items()}


def _machine_ticks() -> dict[str, int]:
    if not (file := Path("/proc/stat")).exists():
        return {}
    return dict(zip(STATES, map(int, file.read_text().split()[1:9]), strict=True))
