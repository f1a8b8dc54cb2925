"""Encrypt what an agent saves about its tasks, with data keys of its own.

In a locked cluster, the key that opens these data keys is only in memory, beside the secrets of the
node's tasks. It is still there when the agent restarts, so nobody has to unlock the agent. When the
host restarts, the key is gone, and so are the tasks.

The saved files only save time, so an agent that cannot read its keys begins with new ones, and
learns its tasks again from managers and runtimes.
"""

import logging
import os
import threading
from pathlib import Path

from meshswarm.agent.files.files_dir import FilesRoot
from meshswarm.errors import Corrupt, Denied
from meshswarm.formats.encryption.key_file import (
    NO_KEYS,
    SECRET_BYTES,
    DataKey,
    KeyFile,
    KeyRing,
    read_record,
    wrapping_key,
)
from meshswarm.pacing.wall_clock import now_ms

log = logging.getLogger(__name__)

NAME = "keys"
"""The name of the key file in the agent's data directory."""


def write_atomically(path: Path, data: bytes) -> None:
    """Replace a file by one with this content, in one step; only its owner can read it.

    The file is not synced. After a power failure it may have the old content or none, so readers
    must be able to do without it.
    """
    temporary = path.with_name(path.name + ".new")
    descriptor = os.open(temporary, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
    with open(descriptor, "wb") as file:
        file.write(data)
    temporary.replace(path)


class StateKeys:
    """The data keys of an agent, and its encrypted files. Without a key file, nothing is encrypted.

    Methods may be called from any thread, and block for the disk.
    """

    def __init__(self, file: KeyFile | None = None) -> None:
        self._file = file
        self._lock = threading.Lock()

    @property
    def ring(self) -> KeyRing:
        """The keys of all saved files."""
        return NO_KEYS if self._file is None else self._file.ring

    def write(self, path: Path, data: bytes) -> None:
        """Replace a file by one with this data, encrypted. Raises `OSError`."""
        with self._lock:
            self._write(path, data)

    def read(self, path: Path) -> bytes:
        """Return the data in a file. Raises `Corrupt` if its key is lost, and `OSError`."""
        return self.ring.opened(path.read_bytes(), _place_of(path))

    def _write(self, path: Path, data: bytes) -> None:
        if self._file is not None:
            data = self._file.newest.sealed(data, _place_of(path))
        write_atomically(path, data)


class LockableKeys(StateKeys):
    """The keys in an agent's data directory, which follow the lock of the cluster.

    `own` follows from the node's key file. `memory` is where the key of a locked agent is. Raises
    `OSError`, and `RuntimeFailure` if that is not in memory.
    """

    def __init__(self, directory: Path, own: DataKey, memory: FilesRoot) -> None:
        self._directory = directory
        self._own = own
        self._memory = memory
        directory.mkdir(parents=True, exist_ok=True, mode=0o700)
        super().__init__(self._opened(directory / NAME))

    def _opened(self, path: Path) -> KeyFile:
        """Open the key file, or replace it if nobody can read it any more."""
        is_locked = False
        try:
            record = read_record(path)
            is_locked = record is not None and record.is_locked
            file = KeyFile.open(path, self._remembered() if is_locked else self._own)
        except (Corrupt, Denied, FileNotFoundError) as error:
            log.warning("what this agent saved cannot be read: %s, file=%s", error, path)
            file = None
        if file is None:
            file = KeyFile.create(path, self._own, now_ms())
            if is_locked:
                file.lock(self._new_in_memory(), now_ms())
        return file

    def follow(self, *, is_locked: bool) -> None:
        """Lock or unlock the agent's data, as managers do with theirs.

        Raises the errors that the class names.
        """
        file = self._file
        if file is None or file.is_locked is is_locked:
            return
        with self._lock:
            if is_locked:
                file.lock(self._new_in_memory(), now_ms())
            else:
                file.unlock(self._own)
                self._memory.state_key.unlink(missing_ok=True)
            for path in (*self._directory.glob("*.cbor"), *self._directory.glob("*/*/*.cbor")):
                self._encrypt_anew(path)
            file.keep(())
        log.info("the saved tasks are %s", "locked" if is_locked else "unlocked")

    def _encrypt_anew(self, path: Path) -> None:
        try:
            self._write(path, self.read(path))
        except FileNotFoundError:
            return  # its task was removed meanwhile
        except Corrupt as error:
            log.warning("cannot encrypt file=%s: %s", path, error.message)

    def _remembered(self) -> DataKey:
        return wrapping_key(self._memory.state_key.read_bytes())

    def _new_in_memory(self) -> DataKey:
        secret = os.urandom(SECRET_BYTES)
        self._memory.make()
        write_atomically(self._memory.state_key, secret)
        return wrapping_key(secret)


def _place_of(path: Path) -> bytes:
    """Return the place to which the content of a file is bound."""
    name = f"record of {path.parent.name}" if path.name == "record.cbor" else path.name
    return name.encode()
