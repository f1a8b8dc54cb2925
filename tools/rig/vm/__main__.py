"""Use meshswarm on two virtual machines: `python3 tools/run.py test --vm [--keep] [STEP ...]`."""

import argparse
import subprocess
import sys
from collections.abc import Sequence

from tools import with_engine
from tools.rig import debian, postgres
from tools.rig.debian import CannotRun
from tools.rig.servers import disks, mirror
from tools.rig.vm import image, machines, slow_time
from tools.rig.vm.steps import STEPS


def main(arguments: Sequence[str]) -> None:
    """Run the chosen steps. Raises `CannotRun` at the first one that fails."""
    parser = _parser()
    given = parser.parse_args(arguments)
    if unknown := [name for name in given.steps if name not in STEPS]:
        parser.error(f"there is no step {unknown[0]}; the steps are: {', '.join(STEPS)}")
    if given.remove:
        machines.remove()
        return
    files = image.built()
    disks.wheels()  # the machines' network has no way out
    image.python_layer()
    if obstacle := postgres.install() or with_engine.install_packages():
        raise CannotRun(obstacle)
    mirror.stock()
    if not given.steps:
        _run_all(keeps=given.keep)
        return
    slow_time.begin()
    machines.connect(files)
    try:
        for name in given.steps:
            with debian.timed(name):
                STEPS[name]()
    finally:
        if given.keep:
            holder = machines.MANAGER.pid() or machines.A.pid()
            login = f"nsenter -t {holder} -n ssh -F {machines.SSH_CONFIG} root@a"
            print(f"rig: the machines run on; log in with: {login}", file=sys.stderr)
        else:
            machines.remove()


def _run_all(*, keeps: bool) -> None:
    """Run the power cuts, and then the much longer life of an installation on new machines."""
    names = list(STEPS)
    cuts = names.index("standby")
    for steps in (names[cuts:], names[:cuts]):
        machines.remove()
        command = [sys.executable, "-m", "tools.rig.vm", *steps, *["--keep"] * keeps]
        try:
            if subprocess.run(command, check=False).returncode:
                raise CannotRun("a step has failed")
        finally:
            if not keeps:  # Ctrl-C kills the command before it has removed them
                machines.remove()


def _parser() -> argparse.ArgumentParser:
    listing = [f"  {name:<16}{step.__doc__}" for name, step in STEPS.items()]
    parser = argparse.ArgumentParser(
        prog="tools/run.py test --vm",
        epilog="\n".join(["steps:", *listing]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    without = "run these steps on the kept machines; without any, run all on new machines"
    parser.add_argument("steps", nargs="*", metavar="STEP", help=without)
    parser.add_argument("--keep", action="store_true", help="leave the machines running")
    parser.add_argument("--remove", action="store_true", help="only end the kept machines")
    return parser


if __name__ == "__main__":
    try:
        main(sys.argv[1:])
    except CannotRun as error:
        sys.exit(f"error: {error}")
