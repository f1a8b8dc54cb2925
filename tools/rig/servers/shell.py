"""A shell on the laptop, in which `power cut|on|off|reboot NAME` switches a server."""

import os
import select
import signal
import socket
import subprocess
import sys

from tools.rig.rig import NAMESPACES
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


def attend(made: Site, script: str | None = None) -> int:
    """Run a shell or this script on the laptop, and return its exit code.

    Meanwhile, answer `power`, and restart rebooting servers.
    """
    command = ["sh", "-c", script] if script else ["bash", "--norc"]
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
