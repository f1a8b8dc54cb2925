"""Run random sequences of steps ("lives") on real engines, and compare with Docker Compose."""

import argparse
import secrets
import sys
import time
from collections.abc import Sequence
from math import inf

from attrs import evolve

from tests.support.forked import start_server
from tools.rig import postgres
from tools.rig.engine import engine_obstacle
from tools.walk.project import Project
from tools.walk.steps import Step
from tools.walk.walker import Finding, Tally, drawn, live, shrunk
from tools.walk.world import World, world
from tools.with_engine import install_traefik, traefik


def command_line() -> argparse.ArgumentParser:
    """Return the parser of the options."""
    parser = argparse.ArgumentParser(prog="python3 tools/run.py walk", description=__doc__)
    parser.add_argument(
        "--seed", type=int, help="The seed of the first life; by default a new one."
    )
    parser.add_argument("--lives", type=int, default=5, help="How many seeds to walk.")
    parser.add_argument("--steps", type=int, default=50, help="How many steps a life has.")
    parser.add_argument("--minutes", type=float, default=inf, help="Begin no step after this time.")
    parser.add_argument("--no-shrink", action="store_true", help="Only print the faults.")
    parser.add_argument("--postgres", action="store_true", help="Use `standby: postgres`.")
    parser.add_argument("lines", nargs="*", help="Take these steps, such as 'stop {db}', instead.")
    return parser


def main(arguments: Sequence[str]) -> int:
    """Walk, and return 1 if a fault was found."""
    parser = command_line()
    given = parser.parse_args(arguments)
    if obstacle := engine_obstacle():
        parser.error(obstacle)
    if given.postgres and (obstacle := postgres.install()):  # the hosts have no way out
        parser.error(obstacle)
    install_traefik()
    if traefik() is None:
        parser.error("Traefik is not installed")
    first = secrets.randbelow(10**9) if given.seed is None else given.seed
    tally, until_s = Tally(), time.monotonic() + 60 * given.minutes
    start_server()
    with world() as hosts:
        hosts.add_entry()
        if given.postgres:
            hosts.add_postgres()
        for seed in range(first, first + (1 if given.lines else given.lives)):
            project, steps = drawn(seed, given.steps)
            project = evolve(project, has_route=True)
            if given.postgres:
                mounts = tuple(mount for mount in project.mounts if mount.role != "db")
                project = evolve(project, has_standby=True, has_named_volume=True, mounts=mounts)
                project = evolve(project, runs_postgres=True)
            print(f"seed {seed}: {project}", flush=True)
            found: list[Finding] = []
            for finding in live(hosts, project, [*map(Step, given.lines)] or steps, tally, until_s):
                is_same_step = bool(found) and found[-1].steps == finding.steps
                shown = evolve(finding, output="") if is_same_step else finding
                print(f"FAULT of seed {seed} at {shown}", flush=True)
                found.append(finding)
            if found and not given.no_shrink:
                print_shrunk(hosts, project, found[0])
            print(f"walk: {tally}", flush=True)
            if time.monotonic() > until_s:
                break
    return int(tally.faulty > 0)


def print_shrunk(hosts: World, project: Project, finding: Finding) -> None:
    """Print the shortest script that was found to show the fault."""
    least = shrunk(finding, lambda steps: list(live(hosts, project, steps, Tally())))
    print("To repeat it, in an empty folder:", *least.script, f"# {least.fault}", sep="\n    ")


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
