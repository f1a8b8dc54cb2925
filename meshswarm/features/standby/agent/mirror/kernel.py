"""Make the mirror's calls of Linux that Python lacks. Each raises `OSError`.

The numbers and structures are those of the kernel's `include/uapi/linux`, and the same on x86-64
and aarch64. Loop devices need Linux 5.8.
"""

import errno
import fcntl
import os
import re
import struct
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import batched
from pathlib import Path
from typing import NamedTuple

from meshswarm.formats.linux_calls import call

BLOCK_BYTES = 4096
"""The block size of all devices and file systems, and the alignment of direct I/O."""

MNT_FORCE, MNT_DETACH = 1, 2
MS_NOSUID, MS_NODEV, MS_NOATIME = 2, 4, 1024

_LOOP_CONFIGURE, _LOOP_CTL_GET_FREE, _LOOP_GET_STATUS64 = 0x4C0A, 0x4C82, 0x4C05
_LOOP_CONFIG, _LOOP_INFO = struct.Struct("=II52xI240x"), struct.Struct("=QQ216x")
_AUTOCLEAR_AND_DIRECT_IO = 4 | 16
_XFS_IOC_FSGROWFSDATA, _XFS_IOC_FREE_EOFBLOCKS = 0x4010586E, 0x8080583A
_FS_IOC_SETFSLABEL = 0x41009432
_FIEMAP = 0xC020660B
_FIEMAP_HEAD, _EXTENT = struct.Struct("=QQIII4x"), struct.Struct("=QQQ16xI12x")
_FIEMAP_FLAG_SYNC = 1
_SHARED = 0x2000
_PLAIN_FLAGS = 0x1 | 0x1000 | _SHARED
"""FIEMAP_EXTENT_LAST, FIEMAP_EXTENT_MERGED and FIEMAP_EXTENT_SHARED."""


def version() -> tuple[int, ...]:
    """Return the first two numbers of the kernel's release."""
    return tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))


@contextmanager
def opened(path: Path | str, flags: int = os.O_RDONLY) -> Iterator[int]:
    """Yield a descriptor of the file or folder."""
    descriptor = os.open(path, flags, 0o600)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


# --- mounts and loop devices ----------------------------------------------------------------------


def mount(source: str, target: Path, kind: str, flags: int, options: str) -> None:
    """Mount a file system."""
    call("mount", source.encode(), bytes(target), kind.encode(), flags, options.encode())


def unmount(target: Path, flags: int = 0) -> None:
    """Unmount what is mounted at `target`, if anything is. `MNT_FORCE` aborts a FUSE connection."""
    try:
        call("umount2", bytes(target), flags)
    except OSError as error:
        if error.errno not in (errno.EINVAL, errno.ENOENT):
            raise


def mount_unseen(device: str, kind: str) -> int:
    """Return a descriptor of a mount that has no place in any namespace, and ends with it."""
    context = call("syscall", 430, kind.encode(), 1)  # fsopen, FSOPEN_CLOEXEC
    try:
        call("syscall", 431, context, 1, b"source", device.encode(), 0)  # FSCONFIG_SET_STRING
        call("syscall", 431, context, 6, None, None, 0)  # FSCONFIG_CMD_CREATE
        return call("syscall", 432, context, 1, 0x10)  # fsmount, CLOEXEC, MOUNT_ATTR_NOATIME
    finally:
        os.close(context)


def attach_loop(file: int) -> tuple[int, str]:
    """Return a descriptor and the path of a new loop device, which ends with its last user."""
    configuration = _LOOP_CONFIG.pack(file, BLOCK_BYTES, _AUTOCLEAR_AND_DIRECT_IO)
    for _ in range(100):
        with opened("/dev/loop-control", os.O_RDWR) as control:
            path = f"/dev/loop{fcntl.ioctl(control, _LOOP_CTL_GET_FREE)}"
        try:
            with opened(path, os.O_RDWR) as device:
                fcntl.ioctl(device, _LOOP_CONFIGURE, configuration)
                return os.dup(device), path
        except OSError as error:
            if error.errno not in (errno.EBUSY, errno.ENXIO):  # another program was quicker
                raise
    raise OSError(errno.EBUSY, "no loop device is free")


def size_queue(device: str, *, is_short: bool) -> None:
    """Let a loop device hold at most 1 MiB of requests, or the usual. This outlasts its file.

    A commit waits behind all that the queue holds, which is usually 160 MiB during a bulk write.
    """
    queue = Path("/sys/block", Path(device).name, "queue")
    largest_kib = "256" if is_short else (queue / "max_hw_sectors_kb").read_text()
    (queue / "max_sectors_kb").write_text(largest_kib)
    (queue / "nr_requests").write_text("4" if is_short else "128")


def find_loop(file: Path) -> tuple[int, str] | None:
    """Return a descriptor and the path of the loop device that has this file, if one does."""
    wanted = file.stat()
    for backing in Path("/sys/block").glob("loop*/loop/backing_file"):
        path = f"/dev/{backing.parts[3]}"
        try:
            if Path(backing.read_text().strip()).name == file.name:
                with opened(path, os.O_RDWR) as device:
                    status = fcntl.ioctl(device, _LOOP_GET_STATUS64, bytes(_LOOP_INFO.size))
                    if _LOOP_INFO.unpack(status) == (wanted.st_dev, wanted.st_ino):
                        return os.dup(device), path
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.ENXIO, errno.ENODEV):  # it has just ended
                raise
    return None


# --- XFS ------------------------------------------------------------------------------------------


def grow_xfs(root: int, size: int) -> None:
    """Extend the file system, and write its new size into the superblock on its device.

    Before Linux 6.12, XFS cannot replay a log that has both a growth and work in the new space.
    Setting the label is the one call that writes the superblock without freezing all writers.
    """
    blocks, inode_percent = size // BLOCK_BYTES, 25
    fcntl.ioctl(root, _XFS_IOC_FSGROWFSDATA, struct.pack("QI4x", blocks, inode_percent))
    fcntl.ioctl(root, _FS_IOC_SETFSLABEL, bytes(256))


def trim_xfs(root: int) -> None:
    """Free the blocks that XFS holds ready for later writes. Other file systems have none."""
    version, waits_for_files = 1, 1
    try:
        fcntl.ioctl(root, _XFS_IOC_FREE_EOFBLOCKS, struct.pack("2I120x", version, waits_for_files))
    except OSError as error:
        if error.errno != errno.ENOTTY:
            raise


# --- files ----------------------------------------------------------------------------------------


def punch(file: int, offset: int, length: int) -> None:
    """Give a range of a file back to its file system. The range then reads as zeros."""
    call("fallocate", file, 1 | 2, offset, length)  # FALLOC_FL_KEEP_SIZE, FALLOC_FL_PUNCH_HOLE


class Extent(NamedTuple):
    """A range of a file, and its place on the device."""

    start: int
    end: int
    place: int
    is_plain: bool
    """Whether the bytes at that place are those of the file, such as without compression."""
    is_shared: bool


def extents(file: int, start: int, end: int) -> Iterator[Extent]:
    """Yield the extents that hold a range of the file, cut to that range."""
    most = 256
    while start < end:
        answer = bytearray(_FIEMAP_HEAD.pack(start, end - start, _FIEMAP_FLAG_SYNC, 0, most))
        answer += bytes(most * _EXTENT.size)
        fcntl.ioctl(file, _FIEMAP, answer)
        if not (count := _FIEMAP_HEAD.unpack_from(answer)[3]):
            return
        found = answer[_FIEMAP_HEAD.size :][: count * _EXTENT.size]
        for logical, physical, length, flags in _EXTENT.iter_unpack(found):
            first, start = max(start, logical), min(end, logical + length)
            place, is_plain = physical + first - logical, not flags & ~_PLAIN_FLAGS
            yield Extent(first, start, place, is_plain, is_shared=bool(flags & _SHARED))


def not_owned(file: int, start: int, end: int) -> list[tuple[int, int]]:
    """Return the start and end of each part of a range for which a write needs new blocks."""
    owned = (x for x in extents(file, start, end) if x.is_plain and not x.is_shared)
    edges = [start, *(edge for extent in owned for edge in (extent.start, extent.end)), end]
    return [(first, last) for first, last in batched(edges, 2, strict=True) if first < last]


def unshared(*files: int) -> Iterator[tuple[int, int]]:
    """Yield the offset and length of each range in which two files do not share their blocks."""
    edges = defaultdict[int, set[int]](set)  # by the distance between offset and place
    for file in files:
        for extent in extents(file, 0, os.fstat(file).st_size):
            if extent.is_plain:  # the edges of a shared range occur twice, and cancel each other
                edges[extent.place - extent.start] ^= {extent.start, extent.end}
            else:
                yield extent.start, extent.end - extent.start
    for some in edges.values():
        yield from ((start, end - start) for start, end in batched(sorted(some), 2, strict=True))


def watch_closes(folder: Path) -> int:
    """Return a descriptor that is readable once a file of this file system is written or moved."""
    watch = call("fanotify_init", 0x203, os.O_RDONLY)  # FAN_REPORT_FID, NONBLOCK, CLOEXEC
    try:
        # FAN_MARK_FILESYSTEM and FAN_MARK_ADD; FAN_MOVED_TO and FAN_CLOSE_WRITE; AT_FDCWD
        call("fanotify_mark", watch, 0x101, 0x88, -100, bytes(folder))
    except OSError:
        os.close(watch)
        raise
    return watch
