"""Find out whether files can be replaced while their volume's tasks run. All functions block."""

import fcntl
import os
import signal
import stat
from collections.abc import Sequence
from pathlib import Path

from meshswarm.agent.volumes.folders import parent_of

_SQLITE = b"SQLite format 3\0"
_JOURNALS = ("-wal", "-shm", "-journal")
"""The suffixes of the files that SQLite keeps beside a database."""


def are_idle(folder: Path, paths: Sequence[str]) -> bool:
    """Return whether each path is missing, or is a plain file that no program is writing.

    SQLite's files never count as idle, since an app may open them for each request.
    """
    no_copy = folder.with_name(f".{folder.name}.none")
    try:
        no_copy.rename(folder / no_copy.name)
    except FileNotFoundError:  # a folder that is a mount gives EXDEV: nothing can be moved into it
        return all(_is_idle(folder, path) for path in paths)
    except OSError:
        pass
    return False


def _is_idle(folder: Path, path: str) -> bool:
    if path.endswith(_JOURNALS):
        return False
    try:
        with parent_of(folder, path) as parent:
            place = parent / Path(path).name
            if not stat.S_ISREG(place.lstat().st_mode):
                return False
            descriptor = os.open(place, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
        with open(descriptor, "rb") as file:
            # The kernel refuses a read lease on a file that is open for writing. SIGURG is ignored,
            # whereas the usual signal for a broken lease would end this process.
            fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            return file.read(len(_SQLITE)) != _SQLITE
    except OSError as error:
        return isinstance(error, FileNotFoundError)


def journals_of(source: Path, paths: Sequence[str]) -> list[str]:
    """Return the possible journals of the SQLite databases among these paths of a copy.

    SQLite would apply the present journal to the restored database, and damage it.
    """
    files = (path for path in paths if stat.S_ISREG((source / path).lstat().st_mode))
    found = (file + suffix for file in files if _is_sqlite(source / file) for suffix in _JOURNALS)
    return [path for path in found if path not in paths]


def _is_sqlite(path: Path) -> bool:
    with path.open("rb") as file:
        return file.read(len(_SQLITE)) == _SQLITE
