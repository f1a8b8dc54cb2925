"""Read, write and clone the images of one volume group. All calls block, and raise `OSError`."""

import errno
import fcntl
import os
from collections.abc import Buffer, Callable, Collection
from contextlib import suppress
from pathlib import Path

from meshswarm.features.standby.agent.mirror import kernel
from meshswarm.features.standby.agent.mirror.batch import WriteBatch
from meshswarm.features.standby.agent.mirror.guards import aligned
from meshswarm.features.standby.agent.mirror.kernel import BLOCK_BYTES, opened
from meshswarm.features.standby.agent.mirror.pool import ImagePool, run_program
from meshswarm.features.standby.mirror.interface import IMAGE, MIB
from meshswarm.features.standby.mirror.primary import DISK_FULL
from meshswarm.formats.durable_file import replace_file, sync_folder

EXT4_OPTIONS = (
    *("-q", "-D", "-b", str(BLOCK_BYTES), "-I", "256", "-i", "16384", "-m", "0", "-J", "size=64"),
    *("-E", "lazy_itable_init=1,lazy_journal_init=1", "-O"),
    "none,has_journal,ext_attr,dir_index,filetype,extent,64bit,flex_bg,sparse_super,"
    "sparse_super2,large_file,huge_file,dir_nlink,extra_isize,metadata_csum",
)
"""The features are listed, because a standby may have an older kernel than the primary. The journal
is small, because all of it ends up allocated in the pool. Without direct I/O, the image would count
as dirty for a while, and the pool could not trim it."""

SPARE_BYTES = 32 * MIB
"""With less free space in the pool, a write goes to the disk at once, so that it can be refused."""

LOG_BYTES, LOG_SYNCS, LOG_PLACES = MIB // 2, 3, 16
"""A place of this size counts as part of a log once this many syncs have written there. Only the
latest places are remembered."""

_RECORD = "record"


class ImageFiles:
    """The `ImageStore` of one volume group, for one thread. Data bypasses the page cache."""

    def __init__(self, pool: ImagePool, group: str) -> None:
        self._pool, self.folder = pool, pool.groups / group
        self._draft = self.folder / "draft.new"
        self._files: dict[str, int] = {}
        self._batched = IMAGE
        """The image to which the batch's writes belong."""
        self._syncs_at: dict[int, int] = {}
        self.is_cloning = False
        """Whether a clone is being made, which takes as long as the image has extents."""
        pool.insist(lambda: self.folder.mkdir(exist_ok=True))
        sync_folder(pool.groups)
        self._draft.unlink(missing_ok=True)
        self._batch, self._incoming = WriteBatch(), aligned(MIB)

    def renew_buffers(self) -> None:
        """Give back the memory that large requests have used."""
        self._incoming = aligned(MIB)
        self._batch.renew_buffer()

    def close(self) -> None:
        """Close all descriptors. Writes that were not synced may be lost."""
        self._close(*self._files)
        self._batch.close()

    def _close(self, *names: str) -> None:
        for name in names:
            if name in self._files:
                os.close(self._files.pop(name))

    def _descriptor(self, name: str) -> int:
        if (file := self._files.get(name)) is None:
            if len(self._files) >= 8:
                self._close(*self._files.keys() - {IMAGE})
            file = self._files[name] = os.open(self.folder / name, os.O_RDWR | os.O_DIRECT)
        return file

    def _file(self, name: str) -> int:
        """Return the descriptor of an image, once the disk has all its writes."""
        if name == self._batched:
            self._empty_batch()
        return self._descriptor(name)

    def _empty_batch(self) -> None:
        """Write what waits. A write that fails waits on, so that no sync succeeds without it."""
        if self._batch.runs:
            self._pool.insist(lambda: self._batch.write_to(self._descriptor(self._batched)))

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
            run_program("mkfs.ext4", "e2fsprogs", *EXT4_OPTIONS, self._draft)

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
        self._clone(self._file(source), name)

    def revert(self, source: Path) -> None:
        """Replace `IMAGE` by a clone of this file of the pool."""
        self._empty_batch()
        with opened(source) as original:
            self._clone(original, IMAGE)

    def _clone(self, source: int, name: str) -> None:
        self.is_cloning = True
        self._syncs_at.clear()
        try:
            self._publish(name, lambda draft: fcntl.ioctl(draft, fcntl.FICLONE, source))
        finally:
            self.is_cloning = False

    def rename(self, source: str, name: str) -> None:
        """Rename an image, and replace any image that has the new name."""
        self._empty_batch()
        self._close(source, name)
        self._pool.insist(lambda: (self.folder / source).rename(self.folder / name))
        sync_folder(self.folder)

    def delete(self, name: str) -> None:
        """Delete an image."""
        if name == self._batched:
            self._batch.clear()
        self._close(name)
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
        self._empty_batch()
        with opened(self.folder / name) as first, opened(self.folder / other) as second:
            return list(kernel.unshared(first, second))

    def read(self, name: str, offset: int, length: int) -> memoryview:
        """Return a view that is valid until the next `read`."""
        try:
            count = os.preadv(self._file(name), [self._incoming[:length]], offset)
        except OSError as error:
            if error.errno == errno.EIO:
                self._pool.note_failed_read()
            raise
        return self._incoming[:count]

    def write(self, name: str, offset: int, data: Buffer) -> None:
        """Write whole blocks."""
        self._check_reserve()
        batch, view = self._batch, memoryview(data)
        if batch.runs and name == self._batched and batch.add(offset, view):
            return
        self._empty_batch()
        self._batched, file = name, self._descriptor(name)
        space = os.fstatvfs(file)
        batch.add(offset, view)
        if space.f_bavail * space.f_frsize < SPARE_BYTES:
            self._pool.want_space()
            try:
                batch.write_to(file)
            finally:
                batch.clear()

    def discard(self, name: str, offset: int, length: int) -> None:
        """Punch a hole."""
        self._pool.insist(lambda: kernel.punch(self._file(name), offset, length))

    def sync(self, name: str) -> None:
        """Make the contents and the size of an image durable."""
        places = {offset // LOG_BYTES for offset, _, _ in self._batch.runs}
        file = self._file(name)
        if name == IMAGE == self._batched and len(places) <= LOG_PLACES // 2:
            for place in places:
                self._note_sync(file, place)
        os.fdatasync(file)

    def _note_sync(self, file: int, place: int) -> None:
        """Give the image blocks of its own where a log is being written.

        A write to a hole, or to a block that a snapshot shares, makes the pool commit its own log.
        That takes twice as long as the write, and a log would pay it at each of its commits.
        """
        syncs = self._syncs_at[place] = self._syncs_at.pop(place, 0) + 1
        if len(self._syncs_at) > LOG_PLACES:
            del self._syncs_at[next(iter(self._syncs_at))]
        if syncs != LOG_SYNCS:
            return
        for start, end in kernel.not_owned(file, place * LOG_BYTES, (place + 1) * LOG_BYTES):
            try:
                os.pwrite(file, self.read(IMAGE, start, end - start), start)
            except OSError as error:  # the contents are the same either way
                if error.errno not in DISK_FULL:
                    raise

    def load(self) -> bytes | None:
        """Return the record that was saved last, or None if there is none."""
        try:
            return (self.folder / _RECORD).read_bytes()
        except FileNotFoundError:
            return None

    def save(self, record: bytes) -> None:
        """Replace the record, also on a full disk."""
        self._pool.insist(lambda: replace_file(self.folder / _RECORD, record))
