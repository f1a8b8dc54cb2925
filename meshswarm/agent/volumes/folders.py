"""Pack and unpack a volume's folder with GNU tar. All functions block.

Unlike the engine's archive API, tar keeps extended attributes, holes and exact times. It unpacks
only into empty folders, where no link of an earlier archive can lead it outside.
"""

import ctypes
import fcntl
import os
import re
import shutil
import socket
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

from meshswarm.errors import Conflict, Unavailable
from meshswarm.model.volume import options_in_effect
from meshswarm.model.volume_transfer import RETAINED_NAME

_TAR = (
    "tar",
    "--file=-",
    "--blocking-factor=256",
    "--numeric-owner",
    "--xattrs",
    "--xattrs-include=*",  # with the access control lists
    "--xattrs-exclude=security.selinux",  # each engine labels its own volumes
)

FILES_CHANGED = 1
"""Tar's exit code for a complete archive of files that changed while they were read."""

QUOTED_BYTES = 400

_AT_FDCWD, RENAME_NOREPLACE, _RENAME_EXCHANGE = -100, 1, 2

_SHRUNK = re.compile(rb".*?tar: (.*): File shrank by [0-9]+ bytes?; padding with zeros$")

_IN_GROUP = re.compile(r"/.+/pool/sets/[^/]+/live/volumes/([^/]+)")


def is_plain(volume: Mapping[str, Any]) -> bool:
    """Return whether the engine keeps the data of the described volume in its own folder."""
    options = options_in_effect(volume["Driver"], volume.get("Options") or {})
    return volume["Driver"] == "local" and (not options or is_unprunable(volume))


def unprunable_options(root: Path, name: str) -> dict[str, str]:
    """Return options that bind a volume onto its own folder, below the engine's `root` for volumes.

    They change nothing, but Docker's `prune` skips every volume that has options.
    """
    return {"type": "none", "o": "bind", "device": str(root / name / "_data")}


def is_unprunable(volume: Mapping[str, Any]) -> bool:
    """Return whether the described volume holds retained data, and has `unprunable_options`."""
    device = (volume.get("Options") or {}).get("device", "")
    name = volume["Name"] if device else ""
    return bool(RETAINED_NAME.fullmatch(name)) and device.endswith(f"/{name}/_data")


def in_group(volume: Mapping[str, Any]) -> Path | None:
    """Return the folder in a node's volume pool that the volume shows; None for other volumes."""
    found = _IN_GROUP.fullmatch((volume.get("Options") or {}).get("device", ""))
    is_shown = found and volume["Driver"] == "local" and found[1] == volume["Name"]
    return Path(found[0]) if found and is_shown else None


def edits_of(folder: Path) -> Path:
    """Return the place for the files that edits have replaced in a volume. No container sees it."""
    if _IN_GROUP.fullmatch(str(folder)):
        return folder.parents[1] / "edits" / folder.name
    return folder.with_name("meshswarm-edits")


def is_possible() -> bool:
    """Return whether this process may give files to any owner, and the host has GNU tar."""
    if os.geteuid() != 0 or shutil.which("tar") is None:
        return False
    return b"GNU tar" in subprocess.run(["tar", "--version"], capture_output=True).stdout


def pack(folder: Path, is_still: bool, output: socket.socket, paths: Sequence[str] = ()) -> None:
    """Write the folder's archive to `output`. If it `is_still`, no file may change meanwhile.

    :raises Unavailable: if a file shrinks while it is read, since tar fills it up with zeros.
    """
    require_paths(folder, paths)
    _run(*packing(folder, paths), stdout=output.fileno(), fine=0 if is_still else FILES_CHANGED)


def packing(folder: Path, paths: Sequence[str] = ()) -> tuple[str, ...]:
    """Return the command that prints the archive of the folder, or of these paths in it."""
    options = ("--create", "--format=posix", "--sparse", "--warning=no-file-ignored")
    parents = sorted({f"./{parent}" for path in paths for parent in Path(path).parents[:-1]})
    some = ("--no-unquote", "--no-recursion", *parents, "--recursion", *(f"./{x}" for x in paths))
    return (*_TAR, *options, f"--directory={folder}", *(some if paths else ["."]))


def existing(folder: Path, paths: Sequence[str]) -> list[str]:
    """Return those of the paths that the folder has.

    :raises Conflict: if one leads through a link, which a task could have aimed at the host.
    """
    for parent in (parent for path in paths for parent in reversed(Path(path).parents[:-1])):
        place = folder / parent
        if place.is_symlink() or (place.exists() and not place.is_dir()):
            raise Conflict(f"{parent} is a link or a file, so nothing below it is restored")
    return [path for path in paths if os.path.lexists(folder / path)]


def require_paths(folder: Path, paths: Sequence[str]) -> None:
    """Raise `Conflict` unless the folder of a copy has all these paths."""
    if missing := set(paths) - set(existing(folder, paths)):
        raise Conflict(f"this copy has no file or folder {min(missing)}")


def bytes_to_graft(folder: Path, source: Path, paths: Sequence[str]) -> int:
    """Return the bytes for the new and the old files. Raises `Conflict` if the new don't fit."""
    new, old = (sum(_usage(str(top / path)) for path in paths) for top in (source, folder))
    if new > shutil.disk_usage(folder).free:
        raise Conflict(f"{folder} has too little space for the restored files")
    return new + old


def mark(path: Path) -> None:
    """Create a durable marker at this path. It is a folder, because `mkdir` follows no link."""
    path.mkdir(exist_ok=True)
    sync(path.parent)


def graft(folder: Path, source: Path, paths: Sequence[str], in_use: bool = False) -> None:
    """Copy `paths` from `source` into the folder, idempotently. Skip missing paths.

    In a group, or if the folder is `in_use`, each path is replaced in one step. So neither a
    snapshot nor a task sees half of it.
    """
    scratch = folder.with_name(f".{folder.name}.meshswarm-restore") if in_use else None
    if _IN_GROUP.fullmatch(str(folder)):
        scratch = folder.parents[1] / "scratch" / folder.name
    with _locked(folder) as lock:
        if not folder.exists():
            make_like(folder, source)
        for path in existing(source, paths):
            existing(folder, [path])
            with parent_of(source, path) as new, parent_of(folder, path, source) as parent:
                name = Path(path).name
                _graft_one(parent / name, new / name, scratch, lock)
            sync(folder)


def _graft_one(place: Path, new: Path, outside: Path | None, lock: int) -> None:
    """Replace one file or folder. Without a scratch path `outside`, no task may be running."""
    scratch = outside or place.with_name(".meshswarm-restore")
    _run("rm", "-rf", str(scratch), stdin=lock)
    copy(new, scratch, lock)
    if outside is None:
        _run("rm", "-rf", "--one-file-system", str(place), stdin=lock)
    if os.path.lexists(place) and (place.is_dir() or scratch.is_dir()):
        exchange(scratch, place)
        _run("rm", "-rf", str(scratch), stdin=lock)
    else:
        scratch.rename(place)


@contextmanager
def parent_of(folder: Path, path: str, model: Path | None = None) -> Iterator[Path]:
    """Yield a name of the path's parent that a running task cannot redirect with a link.

    With a `model`, missing parents are created with the owners and modes that they have there.
    """
    with ExitStack() as opened:

        def pinned(place: Path, flags: int = 0) -> Path:
            descriptor = os.open(place, os.O_RDONLY | os.O_DIRECTORY | flags)
            opened.callback(os.close, descriptor)
            return Path(f"/proc/{os.getpid()}/fd/{descriptor}")

        parent = pinned(folder)
        for part in reversed(Path(path).parents[:-1]):
            is_new = model is not None and not os.path.lexists(parent / part.name)
            if is_new:
                (parent / part.name).mkdir(exist_ok=True)
            parent = pinned(parent / part.name, os.O_NOFOLLOW)
            if is_new and model is not None:
                make_like(parent, model / part)
        yield parent


def make_like(folder: Path, model: Path) -> None:
    """Create an empty folder with the owner and mode of `model`, if `model` exists."""
    folder.mkdir(parents=True, exist_ok=True)
    if model.is_dir():
        os.chown(folder, model.stat().st_uid, model.stat().st_gid)
        shutil.copymode(model, folder)


def copy(source: Path, target: Path, lock: int = subprocess.DEVNULL) -> None:
    """Copy a file or folder with all its attributes, and wait until it is on the disk."""
    _run("cp", "-aT", "--reflink=auto", str(source), str(target), stdin=lock)
    sync(target.parent)


def unpack(folder: Path, source: socket.socket) -> None:
    """Unpack an archive into the empty folder, and wait until all of it is on the disk."""
    if any(folder.iterdir()):
        raise Conflict(f"{folder} is not empty")
    options = ("--extract", "--same-owner", "--same-permissions", "--warning=no-timestamp")
    said = _run(*_TAR, *options, f"--directory={folder}", stdin=source.fileno())
    if "Cannot set" in said:  # tar only warns of attributes that the file system refuses
        raise Conflict(said)
    sync(folder)


def replace(folder: Path, staged: Path, *, may_link: bool = True) -> None:
    """Give the folder the content of `staged`. Hard links make this fast and repeatable."""
    with _locked(folder) as lock:
        _delete_files(folder, lock)
        _reset(folder)
        is_same_disk = may_link and folder.stat().st_dev == staged.stat().st_dev
        _run("cp", "-al" if is_same_disk else "-a", f"{staged}/.", str(folder), stdin=lock)
    sync(folder)


def replace_in_volume_group(folder: Path, staged: Path) -> None:
    """Fill a volume group's folder from `staged` in one step, so no snapshot has a mixture."""
    scratch = folder.parents[1] / "scratch" / folder.name
    with _locked(folder) as lock:
        _run("rm", "-rf", str(scratch), stdin=lock)
        try:
            _run("cp", "-aT", "--preserve=xattr", str(staged), str(scratch), stdin=lock)
            sync(scratch)
            exchange(scratch, folder)
        finally:
            _run("rm", "-rf", str(scratch), stdin=lock)
    sync(folder)


def exchange(one: Path, other: Path) -> None:
    """Let two files or folders of one file system change places, in one step."""
    rename(one, other, _RENAME_EXCHANGE)


def rename(source: Path, target: Path, flags: int) -> None:
    """Rename an entry with the flags of renameat2(2)."""
    call = ctypes.CDLL(None, use_errno=True).renameat2
    if call(_AT_FDCWD, bytes(source), _AT_FDCWD, bytes(target), flags):
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def empty(folder: Path) -> None:
    """Delete everything in the folder."""
    with _locked(folder) as lock:
        _delete_files(folder, lock)


def _delete_files(folder: Path, lock: int) -> None:
    _run("find", f"{folder}/", "-mindepth", "1", "-delete", stdin=lock)


def _reset(folder: Path) -> None:
    """Drop the folder's setgid bit and attributes, which new files would inherit."""
    folder.chmod(0o700)
    for name in os.listxattr(folder):
        if name.startswith(("user.", "trusted.", "system.posix_acl_")):
            os.removexattr(folder, name)


@contextmanager
def _locked(folder: Path) -> Iterator[int]:
    """Wait for the volume's lock, and yield it for programs to hold as their standard input.

    A program outlives a node that is killed. Without the lock, it could delete files that the next
    attempt has restored. The lock is on the parent folder, which containers cannot reach.
    """
    lock = os.open(folder.parent, os.O_RDONLY | os.O_DIRECTORY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        yield lock
    finally:
        os.close(lock)


def sync(folder: Path) -> None:
    """Write everything that the folder's file system has cached to the disk."""
    _run("sync", "-f", str(folder))


def size_of(folder: Path) -> int:
    """Return how many bytes of the disk the folder takes. Files may vanish meanwhile."""
    return _usage(f"{folder}/")


def _usage(path: str) -> int:
    said = subprocess.run(["du", "-sk", path], capture_output=True).stdout.split()
    return 1024 * int(said[0]) if said else 0


def _run(
    *argv: str, stdin: int = subprocess.DEVNULL, stdout: int = subprocess.DEVNULL, fine: int = 0
) -> str:
    """Run a program, and return its first warnings. `fine` is a further exit code of success."""
    environment = {"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"}
    with subprocess.Popen(
        argv, stdin=stdin, stdout=stdout, stderr=subprocess.PIPE, env=environment
    ) as process:
        assert process.stderr is not None
        said = ""
        for line in process.stderr:
            if b"No space left" in line or b"Wrote only" in line:
                process.kill()  # tar would go on to the end of the archive
                raise Conflict("the disk is full")
            if shrunk := _SHRUNK.match(line):
                process.kill()
                name = shrunk[1].decode(errors="replace")[-QUOTED_BYTES:]
                raise Unavailable(
                    f"the file {name} shrank while it was read",
                    hint="try again, or stop the volume's tasks for the backup with --stop",
                )
            said = f"{said} {line.decode(errors='replace')}".strip()[:QUOTED_BYTES]
    if process.returncode not in (0, fine):
        raise Conflict(said or f"{argv[0]} ended with code {process.returncode}")
    return said
