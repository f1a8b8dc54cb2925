"""Run many seeds, in this process or in several.

A run that takes too long is ended, and its result says where it was stuck.
"""

import multiprocessing
import signal
import time
import traceback
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import FIRST_COMPLETED, Future, ProcessPoolExecutor, wait
from contextlib import contextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from types import FrameType

from tools.sim.run import Result

RunSeed = Callable[[int], Result]
"""Runs one seed. Must be picklable, as it may be sent to another process."""

TimedResult = tuple[Result, float]
"""The result of a seed, and the seconds of processor time that it took."""

QUEUED_PER_PROCESS = 2
"""Seeds that are handed out for each process, so that none waits for its next seed."""

TIME_LIMIT_S = 300.0
"""Seconds after which a run counts as endless. Usual runs take a few seconds, and up to half a
minute on a busy machine."""


class RunTimedOut(SystemExit):
    """The run takes too long. Derives from `SystemExit`, so that neither a simulated node nor
    asyncio catches it."""


def run_seeds(
    run_seed: RunSeed, seeds: Iterable[int], jobs: int, time_limit_s: float = TIME_LIMIT_S
) -> Iterator[TimedResult]:
    """Yield the results as they are ready.

    Take a seed from `seeds` only when a process is free for it.
    """
    timed = partial(_timed, run_seed, time_limit_s)
    if jobs == 1:
        return map(timed, seeds)
    return _in_processes(timed, iter(seeds), jobs)


def _in_processes(
    timed: Callable[[int], TimedResult], seeds: Iterator[int], jobs: int
) -> Iterator[TimedResult]:
    fork = multiprocessing.get_context("fork")
    with ProcessPoolExecutor(jobs, fork) as pool:
        running: set[Future[TimedResult]] = set()
        try:
            while True:
                free = QUEUED_PER_PROCESS * jobs - len(running)
                running |= {pool.submit(timed, seed) for seed in islice(seeds, free)}
                if not running:
                    return
                done, running = wait(running, return_when=FIRST_COMPLETED)
                for future in done:
                    yield future.result()
        finally:
            for future in running:
                future.cancel()


def _timed(run_seed: RunSeed, time_limit_s: float, seed: int) -> TimedResult:
    began = time.process_time()
    try:
        with _time_limit(time_limit_s):
            result = run_seed(seed)
    except RunTimedOut as endless:
        where = "".join(traceback.format_tb(endless.__traceback__))
        violation = f"the run did not end within {time_limit_s:g} s; it was at\n{where}"
        result = Result(
            seed=seed,
            world="endless",
            violation=violation,
            digest="",
            simulated_ms=0,
            whole_after_ms=0,
            counts={},
        )
    return result, time.process_time() - began


@contextmanager
def _time_limit(seconds: float) -> Iterator[None]:
    """Raise `RunTimedOut` in the main thread if the block takes longer than `seconds`.

    Waiting for a processor does not count, because the simulator may run at the lowest priority.
    """
    until_s = _own_time_s() + seconds

    def ring(_signum: int, _frame: FrameType | None) -> None:
        left_s = until_s - _own_time_s()
        if left_s <= 0:
            raise RunTimedOut
        signal.setitimer(signal.ITIMER_REAL, left_s)

    before = signal.signal(signal.SIGALRM, ring)
    signal.setitimer(signal.ITIMER_REAL, seconds)
    try:
        yield
    finally:
        signal.setitimer(signal.ITIMER_REAL, 0.0)
        signal.signal(signal.SIGALRM, before)


def _own_time_s() -> float:
    """Read a clock that stands still while Linux lets the main thread wait for a processor."""
    counters = Path("/proc/self/schedstat")
    waited_ns = int(counters.read_bytes().split()[1]) if counters.exists() else 0
    return time.monotonic() - waited_ns / 1e9
