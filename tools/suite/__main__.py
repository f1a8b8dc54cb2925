"""The checks and tests of `python3 tools/run.py test`: which parts there are, and their order."""

import argparse
import os
import platform
import signal
import sys
import time
from pathlib import Path

from tools.suite import report, verdict
from tools.suite.parts import PYTEST, Part, Run

CORES = os.cpu_count() or 1
SPREAD = ("--dist", "worksteal")
"""Has a test process that is done take tests from the others."""

WITH_ENGINE = ("tools/with_engine.py", sys.executable, *PYTEST)

ALONE = "docker or chaos or engines or traefik or browser"
"""The tests that need an engine, whole hosts, Traefik or Chromium, and have them for themselves."""

COMPUTING = tuple(
    f"tests/{name}" for name in ("sim", "forecast", "control", "raft", "store", "fuzz")
)
"""The tests that only compute. They take the processor time that the other tests leave."""

BEYOND_CI = ("tests/rig/test_over_ssh.py", "tests/rig/test_sick_postgres.py")
"""The files that only `--long` runs: with them, two slow cores can need more than CI's 90 minutes.
tests/README.md says what CI does not show for that reason."""

WORLDS = {
    "ideal": ("--world", "ideal"),
    "bare or whole": (),
    "standby": ("--world", "standby", "--ms", "40000"),
    "postgres": ("--world", "postgres", "--ms", "40000"),
}

CHECKS = (
    Part("format", ("-m", "ruff", "format", "--check", "--quiet", "--diff")),
    Part("lint", ("-m", "ruff", "check", "--quiet")),
    Part("layers", (str(Path(sys.executable).with_name("lint-imports")), "--no-logo")),
    Part("types", ("-m", "mypy")),
)

PACKAGES = Part("Debian's packages", ("tools/with_engine.py", "--install"))

PREPARATIONS = (
    Part("other programs", ("-m", "tools.suite.programs")),
    Part("disks of servers", ("-m", "tools.rig.servers", "build")),
)
"""What only the tests on hosts need. CI does this beside the tests that come before those."""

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


def everything(run: Run) -> None:
    """Run what CI demands. There are more test processes than cores, since many tests wait."""
    local = (*SPREAD, "-m", f"not ({ALONE} or long)")
    no_limit = "--timeout=0"  # at the least priority, a test can wait many minutes for a core
    on_all_cores = ("-n", str(CORES), *local, no_limit, *COMPUTING)
    computing = (
        Part("computing tests", PYTEST, on_all_cores, yields=True),
        simulator("ideal", 2),
        simulator("bare or whole", 2),
        simulator("standby", 4),
        simulator("postgres", 4),
    )
    others = (f"--ignore={folder}" for folder in COMPUTING)
    by_hosts = ("-n", "3", "--dist", "loadscope")  # see tests/support/by_hosts.py
    on_hosts = ("-m", f"({ALONE}) and not long", *(f"--ignore={file}" for file in BEYOND_CI))
    with run.beside(*computing):
        with run.beside(*CHECKS):
            run.do(PACKAGES)
            with run.beside(*PREPARATIONS):
                run.do(Part("local tests", PYTEST, ("-n", str(CORES + 1), *local, *others)))
        run.do(Part("tests on hosts", WITH_ENGINE, (*by_hosts, *on_hosts)))
    print(f"left to `test --long`: {' '.join(BEYOND_CI)}", file=sys.stderr)


def soaks(run: Run) -> None:
    """Run the further seeds and sizes. The simulator fills the time in which others wait."""
    examples = ("--hypothesis-profile", "long", "-m", f"(long or hypothesis) and not ({ALONE})")
    by_hosts = ("-n", str(CORES), "--dist", "loadscope")
    seeds = {"ideal": 100, "bare or whole": 120, "standby": 1_000, "postgres": 1_000}
    with run.beside(*(simulator(world, count) for world, count in seeds.items())):
        run.do(
            PACKAGES,
            PREPARATIONS[0],
            Part("local tests", PYTEST, ("-n", str(CORES), *SPREAD, *examples)),
            Part("tests on hosts", WITH_ENGINE, (*by_hosts, "-m", f"({ALONE}) and long")),
            Part("files beyond CI", WITH_ENGINE, (*by_hosts, "-m", "not long", *BEYOND_CI)),
            Part("chaos", ("-m", "tools.chaos", "--minutes", "10")),
        )
    many = ("--only", "placed", "--size", "50000")
    run.do(Part("many tasks", ("-m", "tools.bench.many_tasks"), many))


def main(arguments: list[str]) -> int:
    """Run a plan, print where its time went and then what failed, and return the exit code."""
    parser = argparse.ArgumentParser(prog="python -m tools.suite")
    parser.add_argument("--prepared-s", type=float, default=0.0, help="The time that .venv took.")
    for option, plan in {"--checks": checks, "--all": everything, "--long": soaks}.items():
        parser.add_argument(option, dest="plan", action="store_const", const=plan, default=quick)
    given = parser.parse_args(arguments)
    is_whole = given.plan in (everything, soaks)
    if is_whole:
        os.environ["CI"] = "true"  # no test may be skipped; see tests/support/gate.py
    # Docker, Compose and restic start thousands of times. Fewer collections make that cheaper.
    os.environ.setdefault("GOGC", "400")

    run, began_s = Run(), time.monotonic() - given.prepared_s
    signal.signal(signal.SIGINT, lambda *_: run.interrupt())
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
    return next((one.code for one in run.results if one.code != 0 and one not in repeated), 0)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except KeyboardInterrupt:
        sys.exit(130)
