"""Read the state of a path on this host. All functions block."""

import os
import stat
from pathlib import Path
from typing import IO

from meshswarm.features.project_folders.states import FOLDER, SPECIAL, state_of_file, state_of_link


def state_at(path: Path) -> str:
    """Return the state of the path, without following a link at its end."""
    try:
        mode = path.lstat().st_mode
        if stat.S_ISLNK(mode):
            return state_of_link(os.readlink(path))
        if not stat.S_ISREG(mode):
            return FOLDER if stat.S_ISDIR(mode) else SPECIAL
        with open_plain(path) as file:
            mode = os.fstat(file.fileno()).st_mode
            return state_of_file(file, mode) if stat.S_ISREG(mode) else SPECIAL
    except FileNotFoundError:
        return ""


def open_plain(path: Path) -> IO[bytes]:
    """Open a file, but neither follow a link nor wait for a pipe that has taken its place."""
    return os.fdopen(os.open(path, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK), "rb")
