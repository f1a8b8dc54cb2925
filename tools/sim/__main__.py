"""Command line of the simulator: run seeds, print the results and how to repeat a failure."""

import argparse
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from functools import partial

from tools.sim import ideal_run, run
from tools.sim._batch import run_seeds
from tools.sim.faults.drawing import Fault
from tools.sim.mirror import run as mirror_run
from tools.sim.mirrored.casts import MIRRORED
from tools.sim.mirrored.conversion import CONVERSION
from tools.sim.mirrored.replicas import REPLICAS
from tools.sim.placement import run as placement_run
from tools.sim.postgres.world import CAST
from tools.sim.standby import run as standby_run
from tools.sim.standby.growth import GROWTH
from tools.sim.standby.joins import JOINS
from tools.sim.standby.second_loss import SECOND_LOSS, SECOND_STREAM_LOSS
from tools.sim.standby.witness import WITH_MIRRORS, WITH_STREAMS

CASTS = (
    *(MIRRORED, REPLICAS, JOINS, GROWTH, CONVERSION, SECOND_LOSS, WITH_MIRRORS),
    *(CAST, SECOND_STREAM_LOSS, WITH_STREAMS),
)

PROGRESS_EVERY_S = 60
"""Seconds between two progress lines of a long batch."""


def main() -> int:
    """Run what the arguments ask for. Return the exit code: 1 if a checker found a violation."""
    arguments = parser().parse_args()
    if arguments.idle is not None:
        return _idle(arguments)
    began, reported_at, tally = time.monotonic(), time.monotonic(), Tally()
    for result, cpu_s in run_seeds(runner_for(arguments), _seeds(arguments), arguments.jobs):
        tally.add(result, cpu_s)
        if result.violation is not None and arguments.keep_going:
            print(f"seed {result.seed}: {result.violation}", flush=True)
        elif result.violation is not None:
            print(_describe(result))
            print(f"repeat it with: {_command(result.seed, arguments)}")
            return 1
        elif arguments.seed is not None:
            print(_describe(result))
        if time.monotonic() - reported_at > PROGRESS_EVERY_S:
            reported_at = time.monotonic()
            print(tally.describe(reported_at - began), flush=True)
    print(tally.describe(time.monotonic() - began))
    print(f"  {_listed(tally.counts)}")
    return 1 if tally.failures else 0


class Tally:
    """The totals of all runs."""

    def __init__(self) -> None:
        self.counts: Counter[str] = Counter()
        self.failures = 0
        self._runs = 0
        self._simulated_ms: Counter[str] = Counter()
        self._cpu_s: defaultdict[str, float] = defaultdict(float)

    def add(self, result: run.Result, cpu_s: float) -> None:
        """Add the result of one run, which took `cpu_s` seconds of processor time."""
        self._runs += 1
        self.failures += result.violation is not None
        self.counts.update(result.counts)
        self._simulated_ms[result.world] += result.simulated_ms
        self._cpu_s[result.world] += cpu_s

    def describe(self, took_s: float) -> str:
        """Return one line with the number of runs, their duration and the speed."""
        speeds = [
            f"{_speed(self._simulated_ms[world], cpu_s)} ({world} worlds)"
            for world, cpu_s in sorted(self._cpu_s.items())
        ]
        broke = self.failures or "nothing"
        return f"{self._runs} runs in {took_s:.0f} s, {broke} broke: {', '.join(speeds)}"


# --- the command line ---------------------------------------------------------------------------


def parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    parser = argparse.ArgumentParser(
        prog="python3 -m tools.sim",
        description="Run simulated clusters with random faults. Equal seeds give equal runs.",
    )
    which = parser.add_mutually_exclusive_group()
    which.add_argument("--seed", type=int, metavar="N", help="run one seed, and print its result")
    which.add_argument(
        "--seeds",
        type=_range,
        default=range(1, 21),
        metavar="A..B",
        help="run these seeds (default: 1..20)",
    )
    which.add_argument("--minutes", type=float, help="run new seeds for this many minutes")
    which.add_argument(
        "--idle",
        type=_count,
        metavar="S",
        help="simulate S seconds without faults or users, and print the speed",
    )
    parser.add_argument(
        "--at-most-s", type=_count, metavar="S", help="start no more seeds after S seconds"
    )
    parser.add_argument(
        "--jobs", type=_count, default=1, metavar="N", help="number of processes (default: 1)"
    )
    parser.add_argument(
        "--ms",
        type=_count,
        default=run.SAFETY_MS,
        help="duration of the faults in each run (default: %(default)s)",
    )
    parser.add_argument(
        "--managers", type=_count, default=3, metavar="N", help="number of managers (default: 3)"
    )
    kinds = ", ".join(kind.value for kind in Fault)
    parser.add_argument(
        "--faults", type=_faults, metavar="A,B", help=f"allow only these faults: {kinds}"
    )
    parser.add_argument(
        "--world",
        choices=("bare", "whole", "ideal", *(cast.name for cast in CASTS), "placement", "mirror"),
        help="bare: only managers; whole: also agents and tasks; ideal: no consensus; "
        "mirrored: volume groups with standbys; joins: they become one; "
        "replicas: several replicas share their volumes; "
        "growth: groups begin without a copy; conversion: one is of release 0.6; "
        "second-loss, second-loss-postgres: a new primary is lost too; "
        "witness, witness-postgres: two servers and a distant witness; "
        "postgres: a database that streams; placement: full nodes, moves and priorities; "
        "mirror: the protocol that mirrors an image "
        "(default: bare or whole, by chance)",
    )
    parser.add_argument(
        "--keep-going", action="store_true", help="list each seed that fails, and go on"
    )
    parser.add_argument("--verbose", action="store_true", help="print each event")
    return parser


def runner_for(arguments: argparse.Namespace) -> Callable[[int], run.Result]:
    """Return the function that runs one seed with the options in `arguments`."""
    listener = print if arguments.verbose else None
    if arguments.world == "ideal":
        return partial(ideal_run.run, safety_ms=arguments.ms, listener=listener)
    if arguments.world == "placement":
        return partial(placement_run.run, shrinks=not arguments.keep_going, listener=listener)
    if arguments.world == "mirror":
        return partial(mirror_run.run, listener=listener)
    for cast in CASTS:
        if arguments.world == cast.name:
            return partial(standby_run.run, safety_ms=arguments.ms, listener=listener, cast=cast)
    return partial(
        run.run,
        safety_ms=arguments.ms,
        managers=arguments.managers,
        kinds=arguments.faults,
        is_bare=None if arguments.world is None else arguments.world == "bare",
        listener=listener,
    )


def _command(seed: int, arguments: argparse.Namespace) -> str:
    if arguments.world in ("placement", "mirror"):
        return f"python3 tools/run.py sim --seed {seed} --world {arguments.world} --verbose"
    command = f"python3 tools/run.py sim --seed {seed} --ms {arguments.ms}"
    command += f" --managers {arguments.managers}"
    if arguments.faults is not None:
        command += f" --faults {','.join(kind.value for kind in arguments.faults)}"
    if arguments.world is not None:
        command += f" --world {arguments.world}"
    return f"{command} --verbose"


def _faults(text: str) -> tuple[Fault, ...]:
    return tuple(Fault(name) for name in text.split(","))


def _range(text: str) -> range:
    first, _, last = text.partition("..")
    seeds = range(int(first), int(last or first) + 1)
    if not seeds:
        raise argparse.ArgumentTypeError(f"no seeds in {text}")
    return seeds


def _count(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"{text} is not at least 1")
    return int(text)


def _seeds(arguments: argparse.Namespace) -> Iterable[int]:
    if arguments.seed is not None:
        return [arguments.seed]
    if arguments.minutes is not None:
        return _until(_new_seeds(), time.monotonic() + 60 * arguments.minutes)
    seeds: range = arguments.seeds
    if arguments.at_most_s is None:
        return seeds
    return _until(seeds, time.monotonic() + arguments.at_most_s)


def _new_seeds() -> Iterator[int]:
    seed = time.time_ns() // 1_000_000
    while True:
        yield seed
        seed += 1


def _until(seeds: Iterable[int], deadline: float) -> Iterator[int]:
    for seed in seeds:
        if time.monotonic() >= deadline:
            return
        yield seed


def _describe(result: run.Result) -> str:
    verdict = "BROKEN: " + result.violation if result.violation else "nothing broke"
    return (
        f"seed {result.seed}: {verdict}\n"
        f"  {result.simulated_ms / 1_000:g} s simulated, settled {result.whole_after_ms} ms after "
        f"the faults, trace {result.digest}\n  {_listed(result.counts)}"
    )


def _listed(counts: dict[str, int]) -> str:
    return ", ".join(f"{count} {kind}" for kind, count in sorted(counts.items()))


def _idle(arguments: argparse.Namespace) -> int:
    began = time.process_time()
    is_bare = arguments.world == "bare"
    simulated_ms = 1_000 * arguments.idle
    run.idle(1, managers=arguments.managers, simulated_ms=simulated_ms, is_bare=is_bare)
    speed = _speed(simulated_ms, time.process_time() - began)
    print(f"{arguments.managers} {'managers' if is_bare else 'nodes'} at rest: {speed}")
    return 0


def _speed(simulated_ms: int, cpu_s: float) -> str:
    speed = simulated_ms / 1_000 / max(cpu_s, 1e-9)
    return (
        f"{simulated_ms / 1_000:.0f} s simulated in {cpu_s:.1f} s of processor time, "
        f"{speed:.0f} times real time"
    )


if __name__ == "__main__":
    sys.exit(main())
