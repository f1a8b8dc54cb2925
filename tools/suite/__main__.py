"""The checks and tests of `python3 tools/run.py test`: which parts there are, and their order."""

import argparse
import os
import platform
import signal
import sys
import time
from collections.abc import Sequence
from dataclasses import replace
from itertools import starmap
from pathlib import Path

from tools.suite import release, report, verdict
from tools.suite.ledger import Ledger, tree_of
from tools.suite.parts import PYTEST, Part, Run

Stage = Sequence[Part]
"""Parts that may share the machine. The next stage begins when all of them have ended."""

CORES = os.cpu_count() or 1
SPREAD = ("--dist", "worksteal")
"""Has a test process that is done take tests from the others."""

BY_HOSTS = ("-n", "4", "--dist", "loadscope")
"""Spreads whole files over the test processes; see tests/support/by_hosts.py. A test on hosts waits
for about two thirds of its time."""

WITH_ENGINE = ("tools/with_engine.py", sys.executable, *PYTEST)

ALONE = "docker or chaos or engines or traefik or browser"
"""The tests that need an engine, whole hosts, Traefik or Chromium, and have them for themselves."""

COMPUTING = tuple(
    f"tests/{name}" for name in ("sim", "forecast", "control", "raft", "store", "fuzz")
)
"""The tests that only compute. They take the processor time that the other tests leave."""

WORLDS = {
    "ideal": ("--world", "ideal"),
    "mixed": (),  # each seed draws a bare or a whole world
    "mirrored": ("--world", "mirrored", "--ms", "60000"),
    "replicas": ("--world", "replicas", "--ms", "60000"),
    "joins": ("--world", "joins", "--ms", "60000"),
    "growth": ("--world", "growth", "--ms", "60000"),
    "conversion": ("--world", "conversion", "--ms", "60000"),
    "second-loss": ("--world", "second-loss", "--ms", "70000"),
    "second-loss-postgres": ("--world", "second-loss-postgres", "--ms", "70000"),
    "postgres": ("--world", "postgres", "--ms", "40000"),
    "witness": ("--world", "witness", "--ms", "40000"),
    "witness-postgres": ("--world", "witness-postgres", "--ms", "40000"),
    "placement": ("--world", "placement"),
    "mirror": ("--world", "mirror"),
}

CHECKS = (
    Part("format", ("-m", "ruff", "format", "--check", "--quiet", "--diff")),
    Part("lint", ("-m", "ruff", "check", "--quiet")),
    Part("layers", (str(Path(sys.executable).with_name("lint-imports")), "--no-logo")),
    Part("types", ("-m", "mypy")),
)

PACKAGES = Part("Debian's packages", ("tools/with_engine.py", "--install"))

PROGRAMS = Part("other programs", ("-m", "tools.suite.programs"))
FRESH_DISKS = Part("disks of servers", ("-m", "tools.rig.servers", "build", "--fresh"))
ALL_DISKS = Part("disks of servers", ("-m", "tools.rig.servers", "build"))

IN_CI = "not (long or covered_by) and (smoke or not servers)"
"""Selects the tests that CI runs. The release gate has the others."""

RIG_FILE = "tests/rig/test_{}.py"
ON_SERVERS = {
    "guide": ("first_server", "tutorial"),
    "install": ("over_ssh",),
    "upgrade": ("upgrade", "upgrade_power_cut"),
    "chores": ("chores",),
    "unhealthy": ("unhealthy_hosts", "unhealthy_postgres"),
    "witness": ("witness",),
    "ubuntu": ("like_ubuntu",),
    "memory": ("mirror_memory",),
}
"""The files of `tests/rig/` in each part of the release gate that runs on servers."""

STREAM = RIG_FILE.format("postgres")
"""Its tests build on each other, so those that CI leaves out cannot run without the others."""

LEFT_OUT = """\
left out: slow tests, and those that need root or a container engine. To run them as CI does:
    sudo python3 tools/run.py test --all"""


def simulator(world: str, seeds: int) -> Part:
    """Return the part that simulates the first `seeds` seeds of one of the `WORLDS`."""
    arguments = (*WORLDS[world], "--seeds", f"1..{seeds}", "--jobs", str(CORES))
    return Part(f"simulator, {world}", ("-m", "tools.sim"), arguments, yields=True)


def checks(run: Run) -> None:
    """Run the checks alone."""
    run.do(*CHECKS)


def quick(run: Run) -> None:
    """Run the checks, and the tests that need neither much time nor root."""
    selection = ("-m", f"not ({ALONE} or slow or long)")
    with run.beside(*CHECKS):
        run.do(Part("quick tests", PYTEST, ("-n", str(CORES + 1), *SPREAD, *selection)))
    print(LEFT_OUT, file=sys.stderr)


def local_tests(*selection: str) -> tuple[Part, Part]:
    """Return the parts for the selected tests that only compute, and for the others."""
    no_limit = "--timeout=0"  # at the least priority, a test can wait many minutes for a core
    computing = ("-n", str(CORES), *SPREAD, *selection, no_limit, *COMPUTING)
    others = ("-n", str(CORES + 1), *SPREAD, *selection, *(f"--ignore={x}" for x in COMPUTING))
    return (
        Part("computing tests", PYTEST, computing, yields=True),
        Part("local tests", PYTEST, others),
    )


def host_tests(markers: str) -> Part:
    """Return the part for those tests on hosts that also match these markers."""
    return Part("tests on hosts", WITH_ENGINE, (*BY_HOSTS, "-m", f"({ALONE}) and {markers}"))


def everything(run: Run) -> None:
    """Run what CI demands. There are more test processes than cores, since many tests wait."""
    computing, others = local_tests("-m", f"not ({ALONE}) and {IN_CI}")
    seeds = {"ideal": 2, "mixed": 2, "mirrored": 3, "joins": 1, "postgres": 4, "placement": 40}
    seeds |= {"mirror": 40, "conversion": 2}
    with run.beside(computing, *starmap(simulator, seeds.items())):
        with run.beside(*CHECKS):
            run.do(PACKAGES)
            with run.beside(PROGRAMS, FRESH_DISKS):
                run.do(others)
        run.do(host_tests(IN_CI))


def long_stages() -> list[Stage]:
    """Return the parts with the further seeds and sizes."""
    examples = ("--hypothesis-profile", "long", "-m", f"(long or hypothesis) and not ({ALONE})")
    computing, others = local_tests(*examples)
    seeds = {"ideal": 100, "mixed": 120, "mirrored": 1_500, "joins": 300, "postgres": 1_000}
    seeds |= {"growth": 200, "witness": 150, "witness-postgres": 150, "placement": 1_000}
    seeds |= {"second-loss": 150, "second-loss-postgres": 50, "mirror": 1_000, "conversion": 500}
    seeds |= {"replicas": 200}
    tests = {"computing": computing, "local": others, "hosts": host_tests("long")}
    tests |= {f"sim-{world}": simulator(world, count) for world, count in seeds.items()}
    chaos = Part("long-chaos", ("-m", "tools.chaos", "--minutes", "10"))
    many = ("--only", "placed", "--size", "3000", "--agents", "100")
    return [
        [*(replace(part, name=f"long-{name}") for name, part in tests.items()), chaos],
        [Part("long-tasks", ("-m", "tools.bench.many_tasks"), many)],
    ]


def release_stages() -> list[Stage]:
    """Return all parts of the release gate, the quickest to find a fault first."""
    on_servers = (
        Part(f"servers-{name}", WITH_ENGINE, ("-m", "not long", *map(RIG_FILE.format, files)))
        for name, files in ON_SERVERS.items()
    )
    covered = ("-m", "covered_by and not long", f"--ignore={STREAM}")
    first = [
        Part("ci", ("-m", "tools.suite"), ("--all",)),
        Part("covered", WITH_ENGINE, (*BY_HOSTS, *covered)),
        Part("stream", WITH_ENGINE, ("-m", "not long", STREAM)),
        *on_servers,
        Part("apps", ("-m", "tools.apps", "--runs", "3")),
        Part("small", ("-m", "tools.apps", "--small")),
    ]
    last = [Part("hosts", ("-m", "tools.rig.newest"), BY_HOSTS), Part("vm", ("-m", "tools.rig.vm"))]
    return [first, *long_stages(), last]


def run_stage(run: Run, stage: Stage) -> None:
    """Run the parts in turn. Those that only compute fill the time in which the others wait."""
    with run.beside(*(part for part in stage if part.yields)):
        run.do(*(part for part in stage if not part.yields))


def soaks(run: Run) -> None:
    """Run the further seeds and sizes."""
    run.do(PACKAGES, PROGRAMS, ALL_DISKS)
    for stage in long_stages():
        run_stage(run, stage)


def release_gate(run: Run, arguments: Sequence[str]) -> int:
    """Run the chosen parts that this tree has not passed. Return 0 if it has passed them all."""
    stages = release_stages()
    names = [part.name for stage in stages for part in stage]
    parser = argparse.ArgumentParser(prog="tools/run.py test --release", epilog=", ".join(names))
    some = "run only these parts; `servers` and `long` select all that begin with the word"
    parser.add_argument("parts", nargs="*", metavar="PART", help=some)
    how = parser.add_mutually_exclusive_group()
    how.add_argument("--list", action="store_true", help="only show the state of each part")
    how.add_argument("--again", action="store_true", help="also run the parts that have passed")
    given = parser.parse_intermixed_args(arguments)
    try:
        chosen = release.named(names, given.parts)
    except ValueError as error:
        parser.error(str(error))

    ledger = Ledger(Path.cwd(), tree_of(Path.cwd()))
    due = chosen if given.again else release.pending(chosen, ledger.outcomes())
    try:
        if due and not given.list:
            run.do(PACKAGES, PROGRAMS, ALL_DISKS)
            if not any(result.code for result in run.results):
                run.on_end = ledger.add
                for stage in stages:
                    run_stage(run, [part for part in stage if part.name in due])
    finally:
        ledger = replace(ledger, tree=tree_of(ledger.root))
        lines = release.listing(names, ledger.outcomes(), ledger.tree)
        print("\n".join(verdict.last_words(run.results) + lines), flush=True)
    has_failed = any(result.code for result in run.results)
    return 1 if has_failed or release.pending(chosen, ledger.outcomes()) else 0


def main(arguments: list[str]) -> int:
    """Run a plan, print where its time went and then what failed, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tools.suite")
    parser.add_argument("--prepared-s", type=float, default=0.0, help="The time that .venv took.")
    for option, plan in {"--checks": checks, "--all": everything, "--long": soaks}.items():
        parser.add_argument(option, dest="plan", action="store_const", const=plan, default=quick)
    parser.add_argument("--release", nargs=argparse.REMAINDER, help="See `--release --help`.")
    given = parser.parse_args(arguments)
    is_whole = given.plan in (everything, soaks)
    if is_whole or given.release is not None:
        os.environ["CI"] = "true"  # no test may be skipped; see tests/support/gate.py
    # Docker, Compose and restic start thousands of times. Fewer collections make that cheaper.
    os.environ.setdefault("GOGC", "400")

    run, began_s = Run(), time.monotonic() - given.prepared_s
    signal.signal(signal.SIGINT, lambda *_: run.interrupt())
    if given.release is not None:
        return release_gate(run, given.release)
    given.plan(run)
    repeated = verdict.repeat(run.results) if given.plan is everything else []

    lines = []
    if is_whole:
        tables = (report.by_file(run.results, 50), report.by_folder(run.results))
        lines = ["", *tables[0], "", *tables[1], "", *report.by_part(run.results), report.LEGEND]
    elif given.plan is quick:
        lines = ["", *report.by_file(run.results, 3), *report.by_part(run.results)]
    lines.append(
        f"run: took {report.clock(time.monotonic() - began_s)} on {CORES} cores with Python "
        f"{platform.python_version()}, of which {report.clock(given.prepared_s)} to prepare .venv"
    )
    print("\n".join(lines + verdict.last_words(run.results, repeated)), flush=True)
    return next(
        (result.code for result in run.results if result.code != 0 and result not in repeated), 0
    )


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
