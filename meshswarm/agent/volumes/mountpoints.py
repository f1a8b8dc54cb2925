"""Show a volume's files at Docker's `Mountpoint`, `volumes/NAME/_data`, while no container runs.

Docker removes a volume by unmounting `_data` once, and then deleting all that it finds there. So
a second mount alone could cost the data. A *guard* prevents that: a read-only tmpfs on
`volumes/NAME`, with a copy of the volume's options. Go's `os.RemoveAll` ends at the first error of
a read-only file system, before it enters `_data`. Without a mount, `_data` refuses all writes.

*Invariant:* this module mounts files only on a guard, and a guard is removed with all its mounts.
All functions block, raise `OSError`, and work in the mount namespace of the process `pid`.
"""

import errno
import os
import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from functools import partial
from pathlib import Path

from attrs import frozen

from meshswarm.formats.linux_calls import call

_SOURCE = "meshswarm-guard:"
_OPTIONS = "opts.json"

_MOVE_MOUNT, _FSOPEN, _FSCONFIG, _FSMOUNT = 429, 430, 431, 432
_SET_FLAG, _SET_STRING, _CREATE, _RECONFIGURE = 0, 1, 6, 7
_CLOEXEC, _FROM_DESCRIPTOR, _AT_FDCWD, _MS_BIND, _MNT_DETACH = 1, 4, -100, 4096, 2


@frozen
class Guard:
    """The guard of one volume."""

    owner: str
    mountpoint: Path
    mounts: tuple[tuple[str, str], ...]
    """For each mount at the mountpoint: its device's numbers, and its folder in that device."""

    def shows(self, folder: Path) -> bool:
        """Return whether all mounts show this folder of a mirrored group. There must be one."""
        device = folder.stat().st_dev
        numbers = f"{os.major(device)}:{os.minor(device)}"
        return set(self.mounts) == {(numbers, f"/{folder.parent.name}/{folder.name}")}


def guards(pid: int) -> dict[Path, Guard]:
    """Return the guards by their mountpoints."""
    rows = [line.split(b" ") for line in Path(f"/proc/{pid}/mountinfo").read_bytes().splitlines()]
    on_top = {(row[1], row[4]): row for row in rows}
    found = {}
    for row in rows:
        if row[-2].startswith(_SOURCE.encode()) and row[3] == b"/":
            place, top, mounts = row[4] + b"/_data", row, []
            while (top[0], place) in on_top:
                top = on_top[top[0], place]
                mounts.append((top[2].decode(), os.fsdecode(top[3])))
            plain = re.sub(rb"\\([0-7]{3})", lambda code: bytes([int(code[1], 8)]), place)
            mountpoint, owner = Path(os.fsdecode(plain)), row[-2].decode().removeprefix(_SOURCE)
            found[mountpoint] = Guard(owner, mountpoint, tuple(mounts))
    return found


def show(pid: int, mountpoint: Path, folder: Path, owner: str) -> None:
    """Guard the volume, and mount the folder there. Volumes of other engines stay as they are."""
    if mountpoint not in guards(pid):
        _inside(pid, partial(_guard, mountpoint, owner))
    if guard := guards(pid).get(mountpoint):
        renew(pid, guard, folder)


def renew(pid: int, guard: Guard, folder: Path) -> None:
    """Mount the folder on the guard, in place of any mounts that show something else."""
    if not guard.shows(folder):
        # The engine unmounts once after its last container, so the number of mounts is kept.
        _inside(pid, partial(_replace, guard.mountpoint, [folder] * max(1, len(guard.mounts))))


def clear(pid: int, guard: Guard) -> None:
    """Remove the mounts on the guard. Running containers keep their own."""
    if guard.mounts:
        _inside(pid, partial(_replace, guard.mountpoint, []))


def remove(pid: int, guard: Guard) -> None:
    """Remove the guard with all its mounts. No container may have the volume."""
    _inside(pid, partial(_unmount_all, guard.mountpoint.parent))


def _inside(pid: int, work: Callable[[], None]) -> None:
    """Do the work in a new thread, which sees only the files of the other namespace."""

    def enter_and_work() -> None:
        with open(f"/proc/{pid}/ns/mnt", "rb") as namespace:
            os.unshare(os.CLONE_FS)
            os.setns(namespace.fileno(), os.CLONE_NEWNS)
        work()

    with ThreadPoolExecutor(1, "mountpoints") as thread:
        thread.submit(enter_and_work).result()


def _guard(mountpoint: Path, owner: str) -> None:
    """Put the guard in place in one step, since a starting engine must find the options."""
    home = mountpoint.parent
    if not (home / _OPTIONS).exists():
        return
    with ExitStack() as opened:
        context = call("syscall", _FSOPEN, b"tmpfs", _CLOEXEC)
        opened.callback(os.close, context)
        configure = partial(call, "syscall", _FSCONFIG, context)
        configure(_SET_STRING, b"source", f"{_SOURCE}{owner}".encode(), 0)
        configure(_SET_STRING, b"mode", b"0701", 0)
        configure(_CREATE, None, None, 0)
        guard = call("syscall", _FSMOUNT, context, _CLOEXEC, 0)
        opened.callback(os.close, guard)
        os.fchdir(guard)
        opened.callback(os.chdir, "/")
        Path(mountpoint.name).mkdir()
        Path(_OPTIONS).write_bytes((home / _OPTIONS).read_bytes())
        configure(_SET_FLAG, b"ro", None, 0)
        configure(_RECONFIGURE, None, None, 0)
        _unmount_all(mountpoint)  # the guard would hide a mount of the engine for ever
        call("syscall", _MOVE_MOUNT, guard, b"", _AT_FDCWD, bytes(home), _FROM_DESCRIPTOR)


def _replace(mountpoint: Path, folders: list[Path]) -> None:
    os.chdir(mountpoint.parent)  # if the guard is removed from now on, a mount on it fails
    if not os.statvfs(".").f_flag & os.ST_RDONLY:
        return
    _unmount_all(Path(mountpoint.name))
    for folder in folders:
        call("mount", bytes(folder), mountpoint.name.encode(), None, _MS_BIND, None)


def _unmount_all(place: Path) -> None:
    try:
        while True:
            call("umount2", bytes(place), _MNT_DETACH)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOENT):
            raise
