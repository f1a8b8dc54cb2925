"""Remember the latest recovery of the cluster, so that the node obeys no outdated manager.

Managers number the epochs of a cluster: 0, and a larger number after each recovery from a lost
quorum. Managers of an earlier epoch have an outdated state. If several of them return together,
they may even form a quorum.
"""

import logging
from pathlib import Path

from meshswarm.errors import Unavailable
from meshswarm.formats.durable_file import replace_file

log = logging.getLogger(__name__)


class EpochFile:
    """The file `epoch` in the agent's data directory."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._latest = self._load()

    def check(self, epoch: int, manager: str) -> None:
        """Remember the epoch of this manager, durably.

        :raises Unavailable: if it is earlier than one that another manager has named.
        """
        if epoch < self._latest:
            raise Unavailable(f"{manager} has the state from before the cluster was recovered")
        if epoch > self._latest:
            self._latest = epoch
            self._save()

    def _load(self) -> int:
        try:
            return int(self._path.read_text("ascii"))
        except FileNotFoundError:
            return 0
        except (OSError, ValueError) as error:
            log.warning("cannot read which recovery was the latest: %s", error)
            return 0

    def _save(self) -> None:
        try:
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            replace_file(self._path, f"{self._latest}\n".encode())
        except OSError as error:  # this process still knows it
            log.warning("cannot note the latest recovery for the next start: %s", error)
