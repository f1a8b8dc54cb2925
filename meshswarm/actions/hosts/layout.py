"""Name the files of an installation, and write the unit that starts its node."""

import re
import sys
from collections.abc import Sequence
from pathlib import Path

import meshswarm

HOME = "/opt/meshswarm"

RELEASES = f"{HOME}/releases"
"""Holds a virtual environment for each build. None is changed once it has the file `complete`."""

BUNDLES = f"{HOME}/bundles"
"""Holds Python and restic, each complete like a release. Releases share their Python."""

RESTIC_LINK = "/usr/local/bin/restic"

CURRENT = f"{HOME}/current"
PROGRAM = f"{CURRENT}/bin/meshswarm"
LINK = "/usr/local/bin/meshswarm"

GO_BACK = f"{HOME}/go-back"
"""A script that returns to the release `previous`, with the unit that it had."""

CREATING = f"{HOME}/creating"
"""Exists from the first step of `cluster create` until the user has the cluster's context."""

SETTINGS = "/etc/meshswarm"
CONFIG = f"{SETTINGS}/node.toml"
DATA = "/var/lib/meshswarm"
POOLS = "/var/lib/meshswarm-volumes"
UNIT = "/etc/systemd/system/meshswarm.service"
NEEDRESTART = "/etc/needrestart/conf.d/meshswarm.conf"
PORT = 4747


def example_text(name: str) -> str:
    """Return the text of an example file."""
    package = Path(meshswarm.__file__).parent
    source = package.parent / "config"
    folders = (package / "examples", source, source / "demo")  # installed, or in the source tree
    file = next(file for folder in folders if (file := folder / name).is_file())
    return file.read_text(encoding="utf-8")


def own_program() -> list[str]:
    """Return the command with which a unit starts the program that runs now.

    An installed release is named by the link `current`, so that the unit follows upgrades.
    """
    is_release = sys.prefix.startswith((RELEASES, CURRENT))
    return [PROGRAM] if is_release else [sys.executable, "-P", "-m", "meshswarm"]


def unit_text(example: str, config: str, program: Sequence[str]) -> str:
    """Return the example unit for this program and these settings, without the example's own
    instructions."""
    start = " ".join(map(_unit_word, [*program, "node", "start", "--config", config]))
    lines = [
        f"ExecStart={start}" if line.startswith("ExecStart=") else line
        for line in example[example.index("[Unit]") :].splitlines()
    ]
    head = "# The node of this host. Upgrades replace this file: use `systemctl edit meshswarm`."
    return "\n".join([head, *lines, ""])


def _unit_word(word: str) -> str:
    """Return the word as systemd reads it in a command line (systemd.service(5))."""
    if re.fullmatch(r"[\w./-]+", word):
        return word
    for plain, escaped in (("\\", "\\\\"), ('"', '\\"'), ("\n", "\\n"), ("%", "%%"), ("$", "$$")):
        word = word.replace(plain, escaped)
    return f'"{word}"'
