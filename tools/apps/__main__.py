"""Take real apps through a life on three servers, and print what their users saw. Takes root.

The exit code is 1 if an app stays down or loses a synced write after a fault of a host, or takes
longer after a power cut than its verdict allows. It is also 1 if a request fails or a write is
lost in a release, a restart or a drain, or if an app with replicas pauses in a release. The other
steps are only measured.
"""

import argparse
import signal
import sys
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from tools.apps import bench, plain
from tools.apps.browser import RequestFailed
from tools.apps.catalog import APPS, App
from tools.apps.life import CUTS, STEPS, Life
from tools.apps.measures import Measure, breaches, table
from tools.rig import s3
from tools.rig.debian import CannotRun
from tools.rig.servers import shell

LOG = Path(__file__).parents[2] / "build" / "apps.log"
ALL_STEPS = ("compose", *STEPS)

SMALL_BYTES = 900 << 20
"""What a server with 1 GB has left beside its kernel."""


def main(arguments: Sequence[str]) -> int:
    """Return 1 if the promise is broken, or else 0 or the exit code of the shell.

    Raises `CannotRun` if the bench itself fails.
    """
    given = _parser().parse_args(arguments)
    apps, steps = _chosen(given)
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    if steps & {"backup", "restore"} and (obstacle := s3.install()):
        raise CannotRun(obstacle)
    with bench.raised(apps, given.log, given.patience) as made, ExitStack() as cleanup:
        for server in made.site.servers.values() if given.small else ():
            server.limit_memory(SMALL_BYTES)
        made.say(f"all commands and their output go to {given.log}")
        measures: list[Measure] = plain.measure(made, apps) if "compose" in steps else []
        if given.small:
            measures += Life(made, apps, cleanup).live_small()
        elif steps != {"compose"}:
            measures += Life(made, apps, cleanup).live(steps, given.runs)
        made.say("done")
        print(table(measures), flush=True)
        for said in (broken := breaches(measures)):
            print(f"BROKEN: {said}", flush=True)
        if not (given.keep or given.run):
            return 1 if broken else 0
        for app in apps:
            visit = f"curl -k --connect-to ::{bench.ADDRESS} https://{app.domain}"
            made.say(f"{app.name} is in the folder of that name; visit it with `{visit}`")
        code = shell.attend(made.site, given.run)
        return 1 if broken else code


def _chosen(given: argparse.Namespace) -> tuple[list[App], set[str]]:
    """Return the apps and the steps of a run."""
    if given.small:
        if given.app or given.step:
            _parser().error("--small has its own app and steps")
        return [app for app in APPS if app.name == "wordpress"], set()
    steps = set(given.step or ALL_STEPS)
    if steps & CUTS.keys():
        steps.add("compose")  # it measures the apps' own starts
    return [app for app in APPS if app.name in (given.app or [app.name])], steps


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="tools/run.py apps", description=__doc__)
    names = [app.name for app in APPS]
    parser.add_argument("--app", action="extend", nargs="+", choices=names, help="only these apps")
    parser.add_argument(
        "--step",
        action="extend",
        nargs="+",
        choices=ALL_STEPS,
        metavar="STEP",
        help=f"only these steps, and those that they need: {', '.join(ALL_STEPS)}",
    )
    parser.add_argument(
        "--runs", type=_positive, default=1, metavar="N", help="cut each host N times (default: 1)"
    )
    parser.add_argument(
        "--patience",
        type=float,
        default=120.0,
        metavar="SECONDS",
        help="an app counts as down if it does not work this long after a step (default: 120)",
    )
    parser.add_argument(
        "--small", action="store_true", help="instead, build and serve WordPress on hosts with 1 GB"
    )
    parser.add_argument("--log", type=Path, default=LOG, help="by default build/apps.log")
    parser.add_argument("--keep", action="store_true", help="then open a shell beside the apps")
    parser.add_argument("--run", metavar="COMMAND", help="run this in place of that shell")
    return parser


def _positive(text: str) -> int:
    if not text.isdecimal() or int(text) < 1:
        raise argparse.ArgumentTypeError("it must be a whole number, and at least 1")
    return int(text)


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except (CannotRun, RequestFailed) as error:
        sys.exit(f"error: {error}")
