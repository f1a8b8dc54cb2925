"""Note the agent's last contact with a manager in a file, by a clock that survives its restart.

Only the agent's next process on the same boot can use the note. When the host stops, so do its
tasks.
"""

from pathlib import Path

from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.procfs import boot_id
from meshswarm.agent.saved.state_keys import write_atomically

boot_ms = procfs.boot_ms


class ContactFile:
    """The file `contact` in the agent's data directory: the id of the boot, and the time."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._saved_ms: int | None = None

    def load(self) -> int | None:
        """Return the last contact of an earlier process; None if there was none on this boot."""
        try:
            boot, _, instant = self._path.read_text().strip().partition(" ")
            return int(instant) if boot == boot_id() else None
        except OSError, ValueError:
            return None

    def save(self, contact_ms: int) -> None:
        """Note the last contact; raise OSError if that fails."""
        if contact_ms != self._saved_ms:
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            write_atomically(self._path, f"{boot_id()} {contact_ms}\n".encode())
            self._saved_ms = contact_ms
