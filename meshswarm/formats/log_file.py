"""Keep the log file to which this process's standard error goes within a limit."""

import logging
import os
import sys
from logging.handlers import RotatingFileHandler
from pathlib import Path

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
