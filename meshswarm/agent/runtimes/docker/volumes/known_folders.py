"""Remember which folder lay at each path that tasks write, to notice an empty one in its place.

That is what a mount point looks like after a reboot if its disk was not mounted. A folder that an
app has emptied itself is still the same folder, and is no reason to wait.
"""

import json
import logging
import os
import threading
from pathlib import Path

from meshswarm.formats.durable_file import replace_file

log = logging.getLogger(__name__)

MAX_PATHS = 10_000
"""How many paths are remembered. Beyond that, the longest unchanged ones are forgotten."""


class KnownFolders:
    """The inode of each path, kept in `file`; without a file, only for this process."""

    def __init__(self, file: Path | None) -> None:
        self._file, self._lock = file, threading.Lock()
        self._inodes: dict[str, int] | None = None

    def is_replaced(self, path: str, *, is_expected: bool) -> bool:
        """Return whether an empty folder has taken the place of one whose data `is_expected`.

        Otherwise remember the present folder. This blocks.
        """
        try:
            inode = os.stat(path).st_ino
            with os.scandir(path) as entries:
                is_empty = next(entries, None) is None
        except OSError:
            return False  # a file, or not there, or hidden from the agent: the engine judges these
        with self._lock:
            known = self._load()
            if known.get(path) == inode:
                return False
            if is_expected and is_empty and path in known:
                return True
            known.pop(path, None)
            self._inodes = dict([*known.items(), (path, inode)][-MAX_PATHS:])
            self._save()
        return False

    def _load(self) -> dict[str, int]:
        if self._inodes is None:
            self._inodes = {}
            try:
                if self._file is not None and self._file.exists():
                    self._inodes = dict(json.loads(self._file.read_bytes()))
            except (OSError, ValueError, TypeError) as error:
                log.warning("cannot read which folders tasks have used: %s", error)
        return self._inodes

    def _save(self) -> None:
        try:
            if self._file is not None:
                replace_file(self._file, json.dumps(self._inodes).encode())
        except OSError as error:
            log.warning("cannot note which folders tasks use: %s", error)
