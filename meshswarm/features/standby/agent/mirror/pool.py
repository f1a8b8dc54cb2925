"""Keep the images of volume groups in a file system that can clone files.

That is the given folder if it can clone, and else XFS in a file there. XFS shuts down if a write to
its device fails, so that file cannot simply be sparse. XFS cannot shrink either. So a *balloon*, a
file in the pool that is never written, holds the blocks that have been given back to the host.

*Invariant:* each block of the pool's file is allocated on the host, or belongs to the balloon.
All calls block, and raise `OSError`.
"""

import errno
import fcntl
import logging
import os
import shutil
import struct
import subprocess
import threading
import time
from collections.abc import Buffer, Callable, Collection
from contextlib import suppress
from pathlib import Path

from meshswarm.features.standby.agent.mirror import kernel
from meshswarm.features.standby.agent.mirror.guards import aligned
from meshswarm.features.standby.agent.mirror.kernel import BLOCK_BYTES, opened
from meshswarm.features.standby.agent.mirror.messages import PoolLimits
from meshswarm.features.standby.mirror.interface import IMAGE, MIB
from meshswarm.formats.durable_file import replace_file, sync_folder

log = logging.getLogger(__name__)

SMALLEST_BYTES = 320 * MIB
"""`mkfs.xfs` refuses a file that is much smaller."""

HEADROOM_BYTES = 1024 * MIB
"""The free space that a pool in a file keeps at hand, on a host with 16 GiB or more."""

LEFT_BYTES = 32 * MIB
"""A pool never takes these last bytes of its host."""

RESERVE_BYTES = 16 * MIB
"""The size of a file that is emptied when a record must be saved on a full disk."""

BALANCE_S = 0.5
RELEASE_S = 10.0
"""How long to wait until the kernel has taken the pool from a process that has ended."""

FULL = (errno.ENOSPC, errno.EDQUOT)

EXT4_OPTIONS = (
    *("-q", "-b", str(BLOCK_BYTES), "-I", "256", "-i", "16384", "-m", "0", "-J", "size=64"),
    *("-E", "lazy_itable_init=1,lazy_journal_init=1", "-O"),
    "none,has_journal,ext_attr,dir_index,filetype,extent,64bit,flex_bg,sparse_super,"
    "sparse_super2,large_file,huge_file,dir_nlink,extra_isize,metadata_csum",
)
"""The features are listed, because a standby may have an older kernel than the primary. The journal
is small, because all of it ends up allocated in the pool."""

_LOOP_SET_CAPACITY, _XFS_IOC_FSGROWFSDATA = 0x4C07, 0x4010586E
_RECORD = "record"


def _run(program: str, package: str, *arguments: str | Path) -> None:
    if not (found := shutil.which(program, path=f"/usr/sbin:/sbin:{os.defpath}")):
        raise FileNotFoundError(f"the program {program} is missing: install {package}")
    done = subprocess.run([found, *arguments], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise ChildProcessError(f"{program} failed: {' '.join(done.stderr.split())[:400]}")


def _can_clone(folder: Path) -> bool:
    unnamed = os.O_TMPFILE | os.O_RDWR
    try:
        with opened(folder, unnamed) as source, opened(folder, unnamed) as clone:
            fcntl.ioctl(clone, fcntl.FICLONE, source)
    except OSError as error:
        if error.errno not in (errno.EOPNOTSUPP, errno.EINVAL, errno.ENOTTY, errno.EXDEV):
            raise
        return False
    return True


class PoolFile:
    """XFS in a file, which takes space from its host and gives it back.

    The mount has no path, so `fstrim` cannot punch holes into the file, and it ends by itself.
    """

    def __init__(self, path: Path, most_bytes: int) -> None:
        self._path, total = path, shutil.disk_usage(path.parent).total
        self._most_bytes = min(total, most_bytes or total)
        self._headroom = min(HEADROOM_BYTES, self._most_bytes // 16)
        if not path.exists():
            self._create()
        self._loop, device = self._attach()
        with suppress(OSError):  # where that is not allowed, no killed process has shortened it
            kernel.size_queue(device, is_short=False)
        self.root = Path(f"/proc/{os.getpid()}/fd/{kernel.mount_unseen(device, 'xfs')}")
        self._file = os.open(path, os.O_RDWR)
        self._balloon = os.open(self.root / "balloon", os.O_RDWR | os.O_CREAT, 0o600)
        self._punch(0)  # completes a step that a crash has interrupted

    def _create(self) -> None:
        new = self._path.with_suffix(".new")
        new.unlink(missing_ok=True)
        # The first size decides that of XFS's allocation groups, so it is generous.
        size = max(SMALLEST_BYTES, min(2 * self._headroom, self.host_bytes()) // MIB * MIB)
        try:
            with opened(new, os.O_RDWR | os.O_CREAT) as file:
                os.posix_fallocate(file, 0, size)
                shape = ("-s", f"size={BLOCK_BYTES}", "-m", "reflink=1,rmapbt=0", "-d", "agcount=2")
                _run("mkfs.xfs", "xfsprogs", "-q", "-K", *shape, new)
                os.posix_fallocate(file, 0, size)
                os.fsync(file)
            new.rename(self._path)
        finally:
            new.unlink(missing_ok=True)
        sync_folder(self._path.parent)

    def _attach(self) -> tuple[int, str]:
        """Return the file's only loop device. The device holds the lock for as long as it lives."""
        deadline = time.monotonic() + RELEASE_S
        with opened(self._path, os.O_RDWR) as file:
            while time.monotonic() < deadline:
                try:
                    fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError:
                    if found := kernel.find_loop(self._path):
                        return found
                    time.sleep(0.05)
                else:
                    return kernel.attach_loop(file)
        raise OSError(errno.EBUSY, f"another program has locked {self._path}")

    def host_bytes(self, spared_bytes: int = 0) -> int:
        """Return how many bytes the pool can still take, if it spares some of its host's.

        The result is negative by what the pool has taken beyond that.
        """
        free = shutil.disk_usage(self._path.parent).free - LEFT_BYTES
        allowed = self._most_bytes - self._taken_bytes()
        return min(max(0, free) - spared_bytes, max(0, allowed) - min(spared_bytes, LEFT_BYTES))

    def _taken_bytes(self) -> int:
        """Return how many bytes the pool has taken from its host."""
        return 512 * self._path.stat().st_blocks if self._path.exists() else 0

    def balance(self) -> None:
        """Bring the pool's free space back to the headroom, if it is far from that."""
        free = shutil.disk_usage(self.root).free
        if free > self._headroom * 3 // 2:
            self._give((free - self._headroom) // MIB * MIB)
        elif free < self._headroom * 3 // 4:
            self._take(min(self._headroom - free, self.host_bytes()) // MIB * MIB)

    def _give(self, amount: int) -> None:
        start = os.fstat(self._balloon).st_size
        try:
            os.posix_fallocate(self._balloon, start, amount)
        except OSError:
            os.ftruncate(self._balloon, start)
            raise
        self._punch(start)

    def _punch(self, start: int) -> None:
        os.fsync(self._balloon)
        for extent in kernel.extents(self._balloon, start, os.fstat(self._balloon).st_size):
            kernel.punch(self._file, extent.place, extent.end - extent.start)

    def _take(self, amount: int) -> None:
        if not amount:
            return
        if not (end := os.fstat(self._balloon).st_size):
            self._grow(amount)
            return
        start = max(0, end - amount)
        for extent in kernel.extents(self._balloon, start, end):
            os.posix_fallocate(self._file, extent.place, extent.end - extent.start)
        os.fsync(self._file)
        os.ftruncate(self._balloon, start)

    def _grow(self, amount: int) -> None:
        size = os.fstat(self._file).st_size
        os.posix_fallocate(self._file, size, amount)
        os.fsync(self._file)
        fcntl.ioctl(self._loop, _LOOP_SET_CAPACITY)
        with opened(self.root) as root:
            blocks, inode_percent = (size + amount) // BLOCK_BYTES, 25
            fcntl.ioctl(root, _XFS_IOC_FSGROWFSDATA, struct.pack("QI4x", blocks, inode_percent))


class ImagePool:
    """The pool in a folder."""

    def __init__(self, folder: Path, limits: PoolLimits) -> None:
        folder.mkdir(0o700, parents=True, exist_ok=True)
        try:
            fcntl.flock(os.open(folder, os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError as error:
            raise OSError(errno.EBUSY, f"another mirror process uses {folder}") from error
        file = folder / "images.xfs"
        is_direct = (folder / "groups").exists() or (not file.exists() and _can_clone(folder))
        self._file = None if is_direct else PoolFile(file, limits.most_bytes)
        self._root = self._file.root if self._file else folder
        self.groups = self._root / "groups"
        """Has a folder for each volume group."""
        self.clones = self._root / "retained"
        """Has the images that no mirror changes: retained data, and clones that are opened."""
        for part in (self.groups, self.clones):
            part.mkdir(exist_ok=True)
        sync_folder(self._root)
        self._spared_bytes, self._reserve = limits.spared_bytes, self._root / "reserve"
        self._reserving, self._is_wanted = threading.Lock(), threading.Event()
        self.has_reserve = False
        """Whether the reserve is intact. Until it is, no image may take space."""
        self.fault = ""
        self._empty_trash()
        self._balance()

    def free_bytes(self) -> int:
        """Return how many more bytes apps may write."""
        more = self._file.host_bytes(self._spared_bytes) if self._file else -self._spared_bytes
        return max(0, shutil.disk_usage(self._root).free + more)

    def is_empty(self) -> bool:
        """Return whether the pool has neither a volume group nor another image."""
        return not any(any(part.iterdir()) for part in (self.groups, self.clones))

    def delete(self, group: str) -> None:
        """Delete all images of a volume group, if it has any."""
        trash = self._root / "trash"
        self._empty_trash()
        if (self.groups / group).exists():
            self.insist(lambda: (self.groups / group).rename(trash))
            sync_folder(self.groups)
            self._empty_trash()

    def _empty_trash(self) -> None:
        with suppress(FileNotFoundError):
            shutil.rmtree(self._root / "trash")

    def keep_balanced(self) -> None:
        """Follow the images' need for space, for ever."""
        while True:
            self._is_wanted.wait(BALANCE_S)
            self._is_wanted.clear()
            self._balance()

    def want_space(self) -> None:
        """Note that a write has found the pool full."""
        self._is_wanted.set()

    def _balance(self) -> None:
        try:
            if self._file:
                self._file.balance()
            with self._reserving:
                if not self.has_reserve:
                    with opened(self._reserve, os.O_RDWR | os.O_CREAT) as reserve:
                        if os.fstat(reserve).st_size < RESERVE_BYTES:
                            os.posix_fallocate(reserve, 0, RESERVE_BYTES)
                    self.has_reserve = True
            self.fault = ""
        except OSError as error:
            if self.fault != str(error):
                log.warning("cannot keep space free in the pool: %s", error)
            self.fault = str(error)

    def insist(self, change: Callable[[], object]) -> None:
        """Make a small change, with the space of the reserve if the pool is full."""
        try:
            change()
        except OSError as error:
            if error.errno not in FULL:
                raise
            with self._reserving:
                self.has_reserve = False
                os.truncate(self._reserve, 0)
                change()


class ImageFiles:
    """The `ImageStore` of one volume group, for one thread. Data bypasses the page cache."""

    def __init__(self, pool: ImagePool, group: str) -> None:
        self._pool, self.folder = pool, pool.groups / group
        self._draft = self.folder / "draft.new"
        self._files: dict[str, int] = {}
        pool.insist(lambda: self.folder.mkdir(exist_ok=True))
        sync_folder(pool.groups)
        self._draft.unlink(missing_ok=True)
        self.renew_buffers()

    def renew_buffers(self) -> None:
        """Give back the memory that large requests have used."""
        self._incoming, self._outgoing = aligned(MIB), aligned(MIB)

    def close(self, *names: str) -> None:
        """Close the descriptors of these images, or of all."""
        for name in names or list(self._files):
            if name in self._files:
                os.close(self._files.pop(name))

    def _file(self, name: str) -> int:
        if (file := self._files.get(name)) is None:
            if len(self._files) >= 8:
                self.close(*self._files.keys() - {IMAGE})
            file = self._files[name] = os.open(self.folder / name, os.O_RDWR | os.O_DIRECT)
        return file

    def _publish(self, name: str, fill: Callable[[int], object]) -> None:
        """Create an image under a name of its own, and rename it once it is durable."""
        try:
            self._check_reserve()
            with opened(self._draft, os.O_RDWR | os.O_CREAT | os.O_TRUNC) as draft:
                fill(draft)
                os.fsync(draft)
            self.rename(self._draft.name, name)
        except OSError:
            self._pool.want_space()
            with suppress(FileNotFoundError):
                self._draft.unlink()
            raise

    def _check_reserve(self) -> None:
        if not self._pool.has_reserve:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    def format(self, size: int) -> None:
        """Create `IMAGE` with an empty ext4."""

        def fill(draft: int) -> None:
            os.ftruncate(draft, size)
            _run("mkfs.ext4", "e2fsprogs", *EXT4_OPTIONS, self._draft)
            os.fsync(draft)
            os.posix_fadvise(draft, 0, 0, os.POSIX_FADV_DONTNEED)

        self._publish(IMAGE, fill)

    def names(self) -> Collection[str]:
        """Return the names of all images."""
        found = (path.name for path in self.folder.iterdir())
        return [name for name in found if name != _RECORD and not name.endswith(".new")]

    def create(self, name: str) -> None:
        """Create an image of size 0."""
        self._publish(name, lambda draft: None)

    def clone(self, source: str, name: str) -> None:
        """Create an image that shares its blocks with `source`."""
        self._publish(name, lambda draft: fcntl.ioctl(draft, fcntl.FICLONE, self._file(source)))

    def revert(self, source: Path) -> None:
        """Replace `IMAGE` by a clone of this file of the pool."""
        with opened(source) as original:
            self._publish(IMAGE, lambda draft: fcntl.ioctl(draft, fcntl.FICLONE, original))

    def rename(self, source: str, name: str) -> None:
        """Rename an image, and replace any image that has the new name."""
        self.close(source, name)
        self._pool.insist(lambda: (self.folder / source).rename(self.folder / name))
        sync_folder(self.folder)

    def delete(self, name: str) -> None:
        """Delete an image."""
        self.close(name)
        self._pool.insist((self.folder / name).unlink)
        sync_folder(self.folder)

    def size(self, name: str) -> int:
        """Return the size of an image in bytes."""
        return os.fstat(self._file(name)).st_size

    def resize(self, name: str, size: int) -> None:
        """Cut an image off at `size`, or extend it with a hole."""
        os.ftruncate(self._file(name), size)

    def next_data(self, name: str, offset: int) -> int | None:
        """Return the first offset from `offset` on that is not in a hole."""
        try:
            return os.lseek(self._file(name), offset, os.SEEK_DATA)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
            return None

    def differences(self, name: str, other: str) -> list[tuple[int, int]]:
        """Return the ranges in which two images do not share their blocks."""
        with opened(self.folder / name) as first, opened(self.folder / other) as second:
            return list(kernel.unshared(first, second))

    def read(self, name: str, offset: int, length: int) -> memoryview:
        """Return a view that is valid until the next `read`."""
        count = os.preadv(self._file(name), [self._incoming[:length]], offset)
        return self._incoming[:count]

    def write(self, name: str, offset: int, data: Buffer) -> None:
        """Write whole blocks."""
        self._check_reserve()
        rest = self._outgoing[: len(view := memoryview(data))]
        rest[:] = view
        try:
            while (count := os.pwrite(self._file(name), rest, offset)) < len(rest):
                rest, offset = rest[count:], offset + count
        except OSError:
            self._pool.want_space()
            raise

    def discard(self, name: str, offset: int, length: int) -> None:
        """Punch a hole."""
        self._pool.insist(lambda: kernel.punch(self._file(name), offset, length))

    def sync(self, name: str) -> None:
        """Make the contents and the size of an image durable."""
        os.fdatasync(self._file(name))

    def load(self) -> bytes | None:
        """Return the record that was saved last, or None if there is none."""
        try:
            return (self.folder / _RECORD).read_bytes()
        except FileNotFoundError:
            return None

    def save(self, record: bytes) -> None:
        """Replace the record, also on a full disk."""
        self._pool.insist(lambda: replace_file(self.folder / _RECORD, record))
