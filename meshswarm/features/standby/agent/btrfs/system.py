"""Run the pool's programs, ask the kernel about btrfs, and judge the pool's health.

Programs and questions fail with `OSError`. The structures are those of the kernel's
`include/uapi/linux/btrfs.h`.
"""

import asyncio
import errno
import fcntl
import os
import shutil
import struct
import time
import uuid
from collections import Counter
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager
from pathlib import Path
from subprocess import DEVNULL, PIPE

from attrs import frozen

from meshswarm.agent.network.programs import find
from meshswarm.agent.volumes.folders import size_of
from meshswarm.cluster.outbound import command
from meshswarm.formats.linux_calls import syncfs
from meshswarm.model import oom_scores
from meshswarm.model.disk_use import LIVE_DATA, OLD_DATA, SNAPSHOTS
from meshswarm.model.node_condition import ConditionKind, NodeCondition

PIECE_BYTES = 256 << 10
QUOTED_BYTES = 400


_FIRST_INODE = 256
_GET_SUBVOL_INFO, _SUBVOL_INFO = 0x81F8943C, struct.Struct("=280xQQ16s16s24xQ144x")
_GET_SUBVOL_ROOTREF, _ROOTREFS = 0xD000943D, struct.Struct("=4088xB7x")
_FS_INFO, _FILE_SYSTEM_INFO = 0x8400941F, struct.Struct("=16x16s992x")
_DEV_INFO, _DEVICE_INFO = 0xD000941E, struct.Struct("=Q16xQQ4056x")


@asynccontextmanager
async def running(
    program: str, *arguments: object, stdin: int = DEVNULL
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Yield a program, and wait for its success after the block.

    The program ends with a block that fails, and with this process. So it cannot disturb the next
    attempt.
    """
    words = ["setpriv", "--pdeathsig", "KILL", find(program) or program, *map(str, arguments)]
    errors = command.Tail(PIECE_BYTES)
    env = {"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"}
    async with command.running(
        words, stdin, errors, oom_score=oom_scores.NODE, stdout=PIPE, env=env, limit=PIECE_BYTES
    ) as one:
        yield one
    if one.returncode != 0:
        said = _words(errors.data.split(b"ERROR:", 1)[-1])
        raise ChildProcessError(said or f"`{program}` failed")


def _words(said: bytes) -> str:
    return " ".join(said[:QUOTED_BYTES].decode(errors="replace").split())


async def run(program: str, *arguments: object) -> str:
    """Run a program, and return the beginning of its output."""
    async with running(program, *arguments) as process:
        return _words((await process.communicate())[0])


async def output_of(program: str, *arguments: object) -> AsyncGenerator[bytes]:
    """Yield the pieces of a program's output. They end with an error unless they are all."""
    async with running(program, *arguments) as process:
        assert process.stdout is not None
        while piece := await process.stdout.read(PIECE_BYTES):
            yield piece


@contextmanager
def opened(folder: Path) -> Iterator[int]:
    """Yield a descriptor of the folder."""
    descriptor = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def sync(folder: Path | int) -> None:
    """Make all writes to the folder's file system durable, including those to mapped files.

    With a descriptor, every write that has failed since it was opened is an error.
    """
    if isinstance(folder, Path):
        with opened(folder) as descriptor:
            sync(descriptor)
    else:
        syncfs(folder)


def is_read_only(path: Path) -> bool:
    """Return whether the file system refuses writes. btrfs does so once a commit has failed."""
    return bool(os.statvfs(path).f_flag & os.ST_RDONLY)


@frozen
class Subvolume:
    """A subvolume, as of the last transaction that was committed."""

    generation: int
    """The last transaction that changed it."""
    flags: int
    uuid: bytes
    source_uuid: bytes
    created_in: int

    @property
    def is_read_only(self) -> bool:
        """Return whether it is read-only. `btrfs receive` sets that last."""
        return bool(self.flags & 1)


def subvolume(path: Path) -> Subvolume:
    """Describe the subvolume at this path."""
    with opened(path) as descriptor:
        answer = fcntl.ioctl(descriptor, _GET_SUBVOL_INFO, bytes(_SUBVOL_INFO.size))
    return Subvolume(*_SUBVOL_INFO.unpack(answer))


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


# --- whether tasks can still write to a pool, and what fills it -----------------------------------

FULL_BYTES, FULL_S = 32 << 20, 3.0
"""A pool is full once it has had less free space for this time. Deleted snapshots free it late."""

HANGS_S = 20.0
"""A pool is broken if a small write takes longer. A busy disk may need many seconds."""

FAILED_READS = 2
"""A pool is unreadable once this many copies of one group in a row have ended with an I/O error."""

FULL = NodeCondition(ConditionKind.POOL, "its volume pool is full")
HANGING = NodeCondition(ConditionKind.POOL, "its volume pool does not answer")
UNREADABLE = NodeCondition(
    ConditionKind.POOL, "its volume pool fails to read data, with I/O errors"
)
LOSING = NodeCondition(ConditionKind.POOL, "its volume pool has failed to write, with an I/O error")
BROKEN = NodeCondition(
    ConditionKind.BROKEN_POOL, "its volume pool takes no writes, as after an I/O error"
)


def use_of(roots: Iterable[Path]) -> dict[str, int]:
    """Return the bytes in these pools by their kind. The call blocks.

    Snapshots share their blocks, so they count as the rest of a pool's own file system.
    """
    found = Counter[str]()
    for root in roots:
        copies = (
            [*path.glob("live"), *path.glob("snapshots/*"), path] for path in root.glob("sets/*")
        )
        live, old = sum(size_of(copy[0]) for copy in copies), sum(map(size_of, root.glob("asides")))
        rest = shutil.disk_usage(root).used - live - old if os.path.ismount(root) else 0
        found += Counter({LIVE_DATA: live, OLD_DATA: old, SNAPSHOTS: max(0, rest)})
    return dict(found)


class PoolHealth:
    """Collects the signs that the pool's usual work gives."""

    def __init__(self, clock: Callable[[], float] = time.monotonic) -> None:
        self._clock = clock
        self._is_broken = self._has_failed_write = False
        self._full_since_s: float | None = None
        self._calls: list[float] = []
        self._failed_reads = Counter[str]()
        self.reported: NodeCondition | None = None
        """The condition that the mirror process's last report shows."""

    def note(self, free_bytes: int, low_bytes: int, *, is_read_only: bool) -> None:
        """Note a measurement. After a failed write of its metadata, btrfs turns read-only."""
        self._is_broken = is_read_only
        if free_bytes >= min(FULL_BYTES, low_bytes // 3):
            self._full_since_s = None
        elif self._full_since_s is None:
            self._full_since_s = self._clock()

    @contextmanager
    def calling(self) -> Iterator[None]:
        """Count the pool as hanging if the block takes too long."""
        self._calls.append(began_s := self._clock())
        try:
            yield
        finally:
            self._calls.remove(began_s)

    @contextmanager
    def reading(self, group_id: str) -> Iterator[None]:
        """Count an I/O error in the `with` block. With damaged data, btrfs still takes writes."""
        try:
            yield
        except OSError as error:
            if os.strerror(errno.EIO) in str(error):
                self._failed_reads[group_id] += 1
            raise
        del self._failed_reads[group_id]

    @contextmanager
    def syncing(self) -> Iterator[None]:
        """Remember an I/O error of the block. The kernel reports a failed write only once."""
        try:
            yield
        except OSError as error:
            self._has_failed_write |= error.errno == errno.EIO
            raise

    def forget(self) -> None:
        """Forget the symptoms of a pool that was removed."""
        self.note(0, 0, is_read_only=False)
        self._failed_reads.clear()
        self._has_failed_write = False

    def condition(self) -> NodeCondition | None:
        """Return the pool's present condition."""
        now_s = self._clock()
        if self._is_broken:
            return BROKEN
        if self._has_failed_write:
            return LOSING
        if any(count >= FAILED_READS for count in self._failed_reads.values()):
            return UNREADABLE
        if self._calls and now_s - self._calls[0] >= HANGS_S:
            return HANGING
        if self.reported:
            return self.reported
        is_full = self._full_since_s is not None and now_s - self._full_since_s >= FULL_S
        return FULL if is_full else None
