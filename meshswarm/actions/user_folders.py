"""Find the folder in which clients keep notes for the user of this host."""

import os
from pathlib import Path


def state_home() -> Path:
    """Return the folder for this user's saved state (XDG Base Directory Specification)."""
    return Path(os.environ.get("XDG_STATE_HOME") or Path.home() / ".local" / "state") / "meshswarm"


def hosts_folder() -> Path:
    """Return the folder with a file for each cluster whose hosts this user has reached by ssh."""
    return state_home() / "hosts"
