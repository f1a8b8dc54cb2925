"""Read, write and clone the images of one volume group. All calls block, and raise `OSError`."""

import errno
import fcntl
import os
from collections.abc import Buffer, Callable, Collection
from contextlib import suppress
from pathlib import Path

from meshswarm.features.standby.agent.mirror import kernel
from meshswarm.features.standby.agent.mirror.guards import aligned
from meshswarm.features.standby.agent.mirror.kernel import BLOCK_BYTES, opened
from meshswarm.features.standby.agent.mirror.pool import ImagePool, run_program
from meshswarm.features.standby.mirror.interface import IMAGE, MIB
from meshswarm.formats.durable_file import replace_file, sync_folder

EXT4_OPTIONS = (
    *("-q", "-b", str(BLOCK_BYTES), "-I", "256", "-i", "16384", "-m", "0", "-J", "size=64"),
    *("-E", "lazy_itable_init=1,lazy_journal_init=1", "-O"),
    "none,has_journal,ext_attr,dir_index,filetype,extent,64bit,flex_bg,sparse_super,"
    "sparse_super2,large_file,huge_file,dir_nlink,extra_isize,metadata_csum",
)
"""The features are listed, because a standby may have an older kernel than the primary. The journal
is small, because all of it ends up allocated in the pool."""

_RECORD = "record"


class ImageFiles:
    """The `ImageStore` of one volume group, for one thread. Data bypasses the page cache."""

    def __init__(self, pool: ImagePool, group: str) -> None:
        self._pool, self.folder = pool, pool.groups / group
        self._draft = self.folder / "draft.new"
        self._files: dict[str, int] = {}
        self.is_cloning = False
        """Whether a clone is being made, which takes as long as the image has extents."""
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
            run_program("mkfs.ext4", "e2fsprogs", *EXT4_OPTIONS, self._draft)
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
        self._clone(self._file(source), name)

    def revert(self, source: Path) -> None:
        """Replace `IMAGE` by a clone of this file of the pool."""
        with opened(source) as original:
            self._clone(original, IMAGE)

    def _clone(self, source: int, name: str) -> None:
        self.is_cloning = True
        try:
            self._publish(name, lambda draft: fcntl.ioctl(draft, fcntl.FICLONE, source))
        finally:
            self.is_cloning = False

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
