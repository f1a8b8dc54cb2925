"""Start a new node of this host: as a systemd service, or in this terminal."""

import os
import shlex
import socket
import subprocess
import time
from collections.abc import Mapping
from pathlib import Path

from meshswarm.actions.hosts.layout import example_text, own_program, unit_text
from meshswarm.cli.terminal.messages import say
from meshswarm.errors import MeshswarmError
from meshswarm.settings import load_settings
lazy from meshswarm.node import lifecycle as node

SYSTEMD = Path("/run/systemd/system")
"""Exists while systemd manages the host (sd_booted(3))."""

UNIT = Path("/etc/systemd/system/meshswarm.service")


START_S = 120.0


def start_here(config: Path, *, no_start: bool) -> None:
    """Run the node with these settings, unless `no_start` is set.

    Without a service, this returns when the node ends.
    """
    command = f"meshswarm node start --config {shlex.quote(str(config))}"
    if no_start:
        say(f"Start the node with: {command}")
    elif SYSTEMD.is_dir() and os.geteuid() == 0:
        say("Starting the service meshswarm, which waits for the network and for Docker ...")
        start_service(config, UNIT)
        say("The node runs as the service meshswarm: `systemctl status meshswarm`")
    else:
        say(f"The node runs here until you press Ctrl-C. Later, start it with: {command}")
        raise SystemExit(node.run(load_settings(config, os.environ)))


def start_detached(config: Path, environment: Mapping[str, str]) -> None:
    """Start a manager so that it outlives this command, unless it runs. Return once it listens."""
    settings = load_settings(config, {})
    address, log = settings.me.address, settings.node.data_dir / "node.log"
    if _listens(address):
        return
    if SYSTEMD.is_dir() and os.geteuid() == 0:
        start_here(config, no_start=False)
        return
    command = [*own_program(), "node", "start", "--config", str(config.absolute())]
    files = [
        (os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0),
        (os.POSIX_SPAWN_OPEN, 1, log, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600),
        (os.POSIX_SPAWN_DUP2, 1, 2),
    ]
    pid = os.posix_spawnp("setsid", ["setsid", *command], environment, file_actions=files)
    until_s = time.monotonic() + START_S
    while not _listens(address):
        if os.waitpid(pid, os.WNOHANG)[0] or time.monotonic() > until_s:
            last = log.read_text(errors="replace").splitlines()[-5:]
            raise MeshswarmError("the node has not started", where=str(log), details=last)
        time.sleep(0.1)
    say(f"The node runs as process {pid}, and logs to {log}.")
    say(f"After a reboot, start it with: meshswarm node start --config {shlex.quote(command[-1])}")


def _listens(address: str) -> bool:
    host, _, port = address.rpartition(":")
    try:
        socket.create_connection((host.strip("[]"), int(port)), timeout=2).close()
    except OSError:
        return False
    return True


def start_service(config: Path, unit: Path) -> None:
    """Install the unit, and start it now and at each boot.

    :raises MeshswarmError: if systemd refuses, or the unit cannot be written.
    """
    text = unit_text(example_text("meshswarm.service"), str(config.absolute()), own_program())
    try:
        unit.write_text(text, encoding="utf-8")
        for arguments in (["daemon-reload"], ["enable", "--now", unit.stem]):
            subprocess.run(["systemctl", *arguments], check=True, capture_output=True, text=True)
    except subprocess.CalledProcessError as error:
        raise MeshswarmError(
            f"systemd does not start the node: {error.stderr.strip()}",
            where=str(unit),
            hint=f"journalctl --unit {unit.stem}",
        ) from error
    except OSError as error:
        raise MeshswarmError(f"cannot write: {error.strerror}", where=str(unit)) from error
