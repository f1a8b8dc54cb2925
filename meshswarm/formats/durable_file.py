"""Write the files of a node: replace a small one in one step, and keep the log within its limit.

A crash or power cut leaves the old content of a replaced file, or the new one.
"""

import logging
import os
import sys
from logging.handlers import RotatingFileHandler
from pathlib import Path


def replace_file(path: Path, data: bytes, mode: int = 0o600) -> None:
    """Replace the file, by default for its owner alone. The content is durable on return.

    One process at a time may do this. Raises `OSError`, and then the old content is still there.
    """
    temporary = path.with_name(f"{path.name}.new")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
    with open(descriptor, "wb") as file:
        os.fchmod(descriptor, mode)
        file.write(data)
        file.flush()
        os.fsync(descriptor)
    temporary.rename(path)
    sync_folder(path.parent)


def sync_folder(folder: Path) -> None:
    """Make the names in the folder durable. Raises `OSError`."""
    directory = os.open(folder, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(directory)
    finally:
        os.close(directory)


MAX_BYTES = 4 << 20
"""A file of this size is renamed to `NAME.1`, and replaces the earlier file of that name."""


class _Rotating(RotatingFileHandler):
    def doRollover(self) -> None:  # noqa: N802
        """Begin a new file, which also gets what bypasses logging, such as a crash's traceback."""
        super().doRollover()
        assert self.stream is not None, "a handler without `delay` has opened the new file"
        os.fchmod(self.stream.fileno(), 0o600)
        for descriptor in (1, 2):
            os.dup2(self.stream.fileno(), descriptor)


def stderr_handler(*own_files: Path) -> logging.Handler:
    """Return a handler for standard error. It rotates the file if that is one of `own_files`.

    Any other file belongs to the user, who has redirected the output there.
    """
    for file in own_files:
        if os.path.isfile(file) and os.path.samestat(file.stat(), os.fstat(2)):
            return _Rotating(file, maxBytes=MAX_BYTES, backupCount=1, encoding="utf-8")
    return logging.StreamHandler(sys.stderr)
