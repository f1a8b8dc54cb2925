"""Measure the cost of encryption at rest: the writes of `bench raft`, with and without it.

    python3 tools/run.py bench encryption [--runs 5] [--only inflight_256]

Two clusters of three managers, in turn. In one of them the nodes store their data in the same form,
but do not encrypt it. `ratio` is the rate with encryption to the rate without.
"""

import argparse
import os
import statistics
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tools.bench.lab import cluster, emit, say
from tools.bench.raft import LOADS, Runner, ours

PATCH = Path(__file__).with_name("without_encryption")

CASES = [name for name, load in LOADS.items() if load.kind == "write" and load.processes == 1]


@contextmanager
def runner(*, is_encrypted: bool) -> Iterator[Runner]:
    """A cluster whose nodes encrypt their data, or do not."""
    before = os.environ.get("PYTHONPATH")
    if not is_encrypted:
        os.environ["PYTHONPATH"] = os.pathsep.join(filter(None, [str(PATCH), before]))
    with cluster("--nodes", "3") as lab:
        os.environ.pop("PYTHONPATH", None)
        if before is not None:
            os.environ["PYTHONPATH"] = before
        lab.leader()
        yield ours(lab)


def measure(case: str, runs: int, encrypted: Runner, plain: Runner) -> None:
    """Run one load on both clusters in turn, and print the medians and their ratio."""
    rates: tuple[list[float], list[float]] = ([], [])
    for number in range(runs):
        for found, run in zip(rates, (encrypted, plain), strict=True):
            figures = run(LOADS[case])
            assert figures is not None, "our own cluster runs every load"
            found.append(figures["ops_s"])
        say(f"{case} {number + 1}/{runs}: {rates[0][-1]:.0f} and {rates[1][-1]:.0f} a second")
    with_, without = map(statistics.median, rates)
    ratio = statistics.median(rate / other for rate, other in zip(*rates, strict=True))
    emit(
        "encryption",
        case,
        runs=runs,
        ops_s=round(with_),
        without_ops_s=round(without),
        ratio=round(ratio, 3),
    )


def main() -> None:
    """Measure the cases and print their figures."""
    parser = argparse.ArgumentParser(
        prog="bench encryption",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--runs", type=int, default=5)
    parser.add_argument("--only", action="append", choices=CASES)
    wanted = parser.parse_args()
    with runner(is_encrypted=True) as encrypted, runner(is_encrypted=False) as plain:
        for case in wanted.only or CASES:
            measure(case, wanted.runs, encrypted, plain)


if __name__ == "__main__":
    main()
