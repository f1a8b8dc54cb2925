"""Put restored data in place of a path of the host, or of single files. All functions block."""

import fcntl
import os
import shutil
import signal
import stat
import subprocess
from collections.abc import Sequence
from pathlib import Path

from meshswarm.agent.volumes import folders
from meshswarm.agent.volumes.folders import parent_of
from meshswarm.errors import Conflict
from meshswarm.formats.wording import size
from meshswarm.model.host_data import literal
from meshswarm.model.volume_transfer import retained_name, staged_name

# --- paths of the host ----------------------------------------------------------------------------
# The new data waits beside the path, and the old data ends up there. Each step can be repeated.


def scratch_of(path: Path) -> Path:
    """Return where the content of `path` is put together."""
    return path.with_name(f"{path.name}.part")


def stage_empty(path: Path, transfer_id: str) -> None:
    """Stage an empty folder, with the owner and mode of the present one."""
    folders.make_like(Path(staged_name(str(path), transfer_id)), path)


def check(path: Path, transfer_id: str) -> None:
    """Raise `Conflict` if the swap would fail after the tasks have stopped."""
    staged = Path(staged_name(str(path), transfer_id))
    if not staged.exists():
        raise Conflict(f"the restored data in {staged} is gone")
    if any(path.resolve() in point.parents for point in _mount_points()):
        raise Conflict(f"another file system is mounted below {path}", hint="unmount it first")
    if not _stays(path):
        return
    if not (path.is_dir() and staged.is_dir()):
        raise Conflict(f"{path} is a link or a mount, but not a folder", hint="remove it first")
    present_bytes = folders.size_of(path)
    if folders.size_of(staged) > present_bytes + shutil.disk_usage(path).free:
        raise Conflict(f"{path} has too little space for the restored data")
    if present_bytes > shutil.disk_usage(path.parent).free:
        raise Conflict(f"{path.parent} has too little space to retain the old data of {path}")


def swap(path: Path, transfer_id: str) -> None:
    """Give the path its staged data, and retain its present data."""
    staged, retained = (
        Path(named(str(path), transfer_id)) for named in (staged_name, retained_name)
    )
    if not staged.exists():  # an earlier attempt has renamed it
        return
    if _stays(path):
        if not retained.exists():
            scratch_of(retained).mkdir(exist_ok=True)
            folders.replace(scratch_of(retained), path, may_link=False)
            scratch_of(retained).rename(retained)
            folders.sync(retained)
        folders.replace(path.resolve(), staged, may_link=False)
    else:
        if path.exists() and not retained.exists():
            path.rename(retained)
        staged.rename(path)
        folders.sync(path)


def _stays(path: Path) -> bool:
    """Return whether the path leads to another place, which must get the data."""
    return path.is_symlink() or path.resolve() in _mount_points()


def _mount_points() -> set[Path]:
    lines = Path("/proc/self/mountinfo").read_bytes().splitlines()
    fields = (line.split()[4].decode("unicode_escape").encode("latin-1") for line in lines)
    return {Path(os.fsdecode(field)) for field in fields}


def discard(path: Path, transfer_id: str) -> None:
    """Delete the staged data of the path."""
    staged = Path(staged_name(str(path), transfer_id))
    delete(scratch_of(staged))
    delete(staged)


def delete(path: Path) -> None:
    """Delete a file or folder, if it exists."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path, onerror=lambda _call, _path, found: _raise_unless_gone(found[1]))
    else:
        path.unlink(missing_ok=True)


def _raise_unless_gone(error: BaseException) -> None:
    """Excuse a missing file, since a cancelled attempt may still be deleting the same folder."""
    if not isinstance(error, FileNotFoundError):
        raise error


def has_changed(path: Path, since_ns: int, skipped: Sequence[str] = ()) -> bool:
    """Return whether a file at or below the path was written, added or removed since that time."""
    since = f"@{since_ns // 10**9}.{since_ns % 10**9:09}"
    pruned = (
        word for pattern in skipped for word in ("-path", literal(path / pattern), "-prune", "-o")
    )
    argv = ["find", str(path), *pruned, "-newerct", since, "-print", "-quit"]
    found = subprocess.run(argv, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL)
    return bool(found.stdout or found.returncode)  # it fails if a file vanishes


def require_space(folder: Path, what: str, size_bytes: int) -> None:
    """Raise `Conflict` unless the bytes fit into the folder, and leave some space there."""
    folder.mkdir(parents=True, exist_ok=True)
    disk = shutil.disk_usage(folder)
    if disk.free - size_bytes < min(disk.total // 20, 1 << 30):
        raise Conflict(f"{what} needs {size(size_bytes)}, and {folder} has {size(disk.free)} free")


# --- whether single files can be replaced while their volume's tasks run --------------------------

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
