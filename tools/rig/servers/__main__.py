"""Raise servers with systemd, and open a shell on a laptop beside them. Takes root.

In that shell, `ssh root@a` and `meshswarm` work, and `power cut|on|off|reboot NAME` switches a
server. Everything is removed when the shell ends.
"""

import argparse
import os
import select
import signal
import socket
import subprocess
import sys
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

from tools.rig import debian
from tools.rig.debian import CannotRun
from tools.rig.rig import NAMESPACES
from tools.rig.servers import disks, kept, mirror, site
from tools.rig.servers.server import LAPTOP, Server
from tools.rig.servers.site import Site

POWER = """
import socket, sys
with socket.socket(socket.AF_UNIX) as asking:
    asking.connect(sys.argv[1])
    asking.sendall(" ".join(sys.argv[2:]).encode() + b"\\n")
    sys.exit(asking.makefile().read() or 0)
"""
"""The laptop's command `power`. Only the process that holds the servers can start one."""


def main(arguments: Sequence[str]) -> int:
    """Return the exit code of the shell, or of the command that was given in its place."""
    if list(arguments) in (["build"], ["build", "--fresh"]):
        (build_fresh if "--fresh" in arguments else build)()
        return 0
    given = _parser().parse_args(arguments)
    signal.signal(signal.SIGTERM, lambda number, _: sys.exit(128 + number))
    if given.cluster is not None:
        raising = kept.cluster(given.cluster)
    else:
        disk_of = disks.with_docker if given.docker else disks.fresh
        releases = dict(given.server or kept.RELEASES)
        raising = site.raised(**{name: disk_of(release) for name, release in releases.items()})
    with raising as made:
        return _attend(made, ["sh", "-c", given.run] if given.run else ["bash", "--norc"])


def build_fresh() -> None:
    """Build what empty servers take from the cache. CI needs no others."""
    debian.require(disks.TOOLS)
    with ThreadPoolExecutor() as threads:
        list(threads.map(disks.fresh, disks.SUITES))
    mirror.stock()
    disks.wheels()


def build() -> None:
    """Build all that the tests on servers take from the cache."""
    build_fresh()
    kept.state(kept.RELEASE_0_4)
    kept.state(kept.RELEASE_0_5)


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(prog="tools/run.py servers", description=__doc__)
    kind = parser.add_mutually_exclusive_group()
    kind.add_argument("--docker", action="store_true", help="servers that have Docker already")
    kind.add_argument(
        "--cluster",
        nargs="?",
        const="",
        metavar="COMMIT",
        help="a, b and c with a cluster that this source tree, or that commit, has installed",
    )
    parser.add_argument(
        "--server",
        action="append",
        type=_name_and_release,
        metavar="NAME=12|13",
        help="a server and its release of Debian; by default a=12, b=13 and c=13",
    )
    parser.add_argument("--run", metavar="COMMAND", help="run this in place of the shell")
    return parser


def _name_and_release(text: str) -> tuple[str, int]:
    name, _, release = text.partition("=")
    if not name.isalnum() or name == LAPTOP or release not in map(str, disks.SUITES):
        raise argparse.ArgumentTypeError(f"write NAME=12 or NAME=13, not {text!r}")
    return name, int(release)


def _attend(made: Site, command: Sequence[str]) -> int:
    """Run the command on the laptop. Meanwhile, answer `power`, and restart rebooting servers."""
    path = str(made.rig.scratch / "power")
    made.add_program("power", sys.executable, "-I", "-c", POWER, path)
    variables = made.variables | {"PS1": r"laptop:\w# ", "TERM": os.environ.get("TERM", "dumb")}
    entering = ("nsenter", f"--net={NAMESPACES / made.rig.namespace(LAPTOP)}", "env", "-i")
    made.add_program("laptop", *entering, *(f"{name}={text}" for name, text in variables.items()))
    for server in made.servers.values():
        system = server.run('. /etc/os-release; echo "$PRETTY_NAME"')
        print(f"rig: root@{server.name} is {server.address}, with {system}", file=sys.stderr)
    print(f"rig: from another terminal: {made.programs}/laptop COMMAND", file=sys.stderr)
    signal.signal(signal.SIGINT, lambda *_: None)  # Ctrl-C is for the command
    with socket.create_server(path, family=socket.AF_UNIX) as listener:
        process = subprocess.Popen(command, cwd=made.home, env=variables)
        while process.poll() is None:
            if select.select([listener], [], [], 0.2)[0]:
                _answer(made, listener.accept()[0])
            for server in made.servers.values():
                if server.wants_reboot:
                    server.power_on()
    return process.returncode


def _answer(made: Site, connection: socket.socket) -> None:
    switches = {
        "cut": Server.cut_power,
        "on": lambda server: made.boot(server.name),
        "off": Server.shut_down,
        "reboot": Server.reboot,
    }
    with connection, connection.makefile("rw") as talk:
        match talk.readline().split():
            case [verb, name] if verb in switches and name in made.servers:
                if made[name].is_on == (verb == "on"):
                    talk.write(f"{name} is {'on' if verb == 'on' else 'off'} already")
                else:
                    switches[verb](made[name])
            case _:
                talk.write(f"usage: power {'|'.join(switches)} {'|'.join(made.servers)}")


if __name__ == "__main__":
    try:
        sys.exit(main(sys.argv[1:]))
    except CannotRun as error:
        sys.exit(f"error: {error}")
