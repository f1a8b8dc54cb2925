"""Ask the kernel about btrfs. The calls block, and fail with `OSError`.

The structures are those of the kernel's `include/uapi/linux/btrfs.h`.
"""

import fcntl
import shutil
import struct
import uuid
from pathlib import Path

from meshswarm.features.standby.agent.pools.system import opened

_FIRST_INODE = 256
_GET_SUBVOL_ROOTREF, _ROOTREFS = 0xD000943D, struct.Struct("=4088xB7x")
_FS_INFO, _FILE_SYSTEM_INFO = 0x8400941F, struct.Struct("=16x16s992x")
_DEV_INFO, _DEVICE_INFO = 0xD000941E, struct.Struct("=Q16xQQ4056x")


def has_subvolumes(path: Path) -> bool:
    """Return whether the subvolume at this path contains others."""
    answer = bytearray(_ROOTREFS.size)
    with opened(path) as descriptor:
        fcntl.ioctl(descriptor, _GET_SUBVOL_ROOTREF, answer)  # it fails for more than 255
    return bool(_ROOTREFS.unpack(answer)[0])


def allocation(path: Path) -> tuple[int, int]:
    """Return how many bytes of its first device btrfs has given to chunks, and how many it has."""
    question = bytearray(_DEVICE_INFO.pack(1, 0, 0))
    with opened(path) as descriptor:
        fcntl.ioctl(descriptor, _DEV_INFO, question)
    _, allocated, total = _DEVICE_INFO.unpack(question)
    return allocated, total


def unwritten_bytes(path: Path) -> int:
    """Return how many bytes of recent writes the file system still counts as free space.

    A write is first cached, then has blocks reserved, and counts as used after the next commit.
    The counters are read in that order, so bytes that advance meanwhile are not missed.
    """
    return sum(_counters(path, "data/bytes_may_use", "data/bytes_reserved"))


def _counters(path: Path, *names: str) -> list[int]:
    """Return these figures of the kernel about the file system's chunks."""
    with opened(path) as descriptor:
        answer = fcntl.ioctl(descriptor, _FS_INFO, bytes(_FILE_SYSTEM_INFO.size))
    name = uuid.UUID(bytes=_FILE_SYSTEM_INFO.unpack(answer)[0])
    return [int(Path(f"/sys/fs/btrfs/{name}/allocation", file).read_text()) for file in names]


def data_chunks(path: Path) -> tuple[int, int]:
    """Return how many bytes of the chunks for data are free, and how many they have."""
    total, used = _counters(path, "data/total_bytes", "data/bytes_used")
    return total - used, total


def metadata_chunks(path: Path) -> tuple[int, int]:
    """Return the same for metadata. The kernel's own reserve does not count as free."""
    total, *taken = _counters(
        path, "metadata/total_bytes", "metadata/bytes_used", "global_rsv_size"
    )
    return total - sum(taken), total


def free_bytes(path: Path) -> int:
    """Return how many more bytes fit into the file system."""
    # Bytes that advance during a measurement count twice in it, so the greater result is nearer.
    return max(0, *(-unwritten_bytes(path) + shutil.disk_usage(path).free for _ in range(2)))


def is_subvolume(path: Path) -> bool:
    """Return whether the path is the top of a subvolume."""
    return path.lstat().st_ino == _FIRST_INODE
