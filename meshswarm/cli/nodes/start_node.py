"""Start a new node of this host: as a systemd service, or in this terminal."""

import os
import shlex
import subprocess
from pathlib import Path

from meshswarm.actions.hosts.layout import example_text, own_program, unit_text
from meshswarm.cli.terminal.messages import say
from meshswarm.errors import MeshswarmError
from meshswarm.settings import load_settings

SYSTEMD = Path("/run/systemd/system")
"""Exists while systemd manages the host (sd_booted(3))."""

UNIT = Path("/etc/systemd/system/meshswarm.service")

EXEC_START = "ExecStart="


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
        from meshswarm.node import lifecycle as node

        raise SystemExit(node.run(load_settings(config, os.environ)))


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


def unit_for(example: str, config: Path, program: Path) -> str:
    """Return the example unit for this program and these settings, without the example's own
    instructions."""
    return unit_text(example, str(config.absolute()), [str(program)])
