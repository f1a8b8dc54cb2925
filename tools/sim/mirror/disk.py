"""A store of images in memory, which can be full, fail, and lose unsynced sectors."""

import errno
import random
from collections.abc import Buffer, Callable, Collection, Iterator
from contextlib import contextmanager
from typing import NamedTuple


class Died(BaseException):
    """Ends the process in the middle of a call to its disk."""


class Contents(NamedTuple):
    """An image's size, and its sectors that are not all zeros."""

    size: int
    sectors: dict[int, bytes]


class SimImage:
    """A thin file. After a power cut, each sector has any of its values since the last sync."""

    def __init__(self, size: int = 0, sectors: dict[int, bytes] | None = None) -> None:
        self.size = size
        self.sectors = dict(sectors or {})
        """The allocated sectors, by their offsets."""
        self.earlier: dict[int, list[bytes | None]] = {}
        """The values that each unsynced sector had, from the durable one on. None is a hole."""
        self.earlier_sizes: list[int] = []

    def put(self, offset: int, value: bytes | None) -> None:
        """Change a sector in the cache."""
        self.earlier.setdefault(offset, []).append(self.sectors.pop(offset, None))
        if value is not None:
            self.sectors[offset] = value

    def contents(self) -> Contents:
        """Return what a reader would get."""
        return Contents(self.size, {at: data for at, data in self.sectors.items() if any(data)})

    def surviving(self, choose: Callable[[int], int]) -> SimImage:
        """Return the image after a power cut. `choose` picks one of that many values, from 0."""
        sizes = [*self.earlier_sizes, self.size]
        size, sectors = sizes[choose(len(sizes))], dict[int, bytes | None](self.sectors)
        for offset, earlier in self.earlier.items():
            values = [*earlier, sectors.get(offset)]
            sectors[offset] = values[choose(len(values))]
        return SimImage(size, {at: data for at, data in sectors.items() if data and at < size})


class SimStore:
    """An `ImageStore`."""

    def __init__(self, rng: random.Random, sector_bytes: int) -> None:
        self._rng, self._sector_bytes = rng, sector_bytes
        self.images: dict[str, SimImage] = {}
        self.record: bytes | None = None
        self.error = 0
        """ENOSPC while the disk is full, and EIO while it fails."""
        self.error_chance = 1.0
        self.calls_left: int | None = None
        """The number of changes before the process dies."""
        self.on_change: Callable[[str, int, bytes | None], None] = lambda name, offset, value: None
        self.on_image: Callable[[str], None] = lambda name: None
        """Called when an image is made, replaced or resized."""

    def cut_power(self) -> None:
        """Lose some of what has not been synced."""
        for name, image in self.images.items():
            self.images[name] = image.surviving(self._rng.randrange)

    # --- the interface ----------------------------------------------------------------------------

    def names(self) -> Collection[str]:
        """Return the names of the images."""
        return list(self.images)

    def create(self, name: str) -> None:
        """Create an empty image."""
        assert name not in self.images, name
        with self._atomic():
            self.images[name] = SimImage()

    def clone(self, source: str, name: str) -> None:
        """Copy an image."""
        assert name not in self.images, name
        with self._atomic():
            self.images[name] = SimImage(self.images[source].size, self.images[source].sectors)
            self.on_image(name)

    def rename(self, source: str, name: str) -> None:
        """Rename an image. Its unsynced sectors stay unsynced."""
        with self._atomic():
            self.images[name] = self.images.pop(source)
            self.on_image(name)

    def delete(self, name: str) -> None:
        """Delete an image."""
        if name not in self.images:
            raise FileNotFoundError(errno.ENOENT, "no such image", name)
        with self._atomic(needs_space=False):
            del self.images[name]

    def size(self, name: str) -> int:
        """Return an image's size."""
        return self.images[name].size

    def resize(self, name: str, size: int) -> None:
        """Shorten or extend an image."""
        image = self.images[name]
        with self._atomic():
            for offset in [offset for offset in image.sectors if offset >= size]:
                image.put(offset, None)
            image.earlier_sizes.append(image.size)
            image.size = size
            self.on_image(name)

    def next_data(self, name: str, offset: int) -> int | None:
        """Return the offset of the next allocated sector."""
        return min((at for at in self.images[name].sectors if at >= offset), default=None)

    def differences(self, name: str, other: str) -> Collection[tuple[int, int]]:
        """Return the sectors in which two images differ."""
        unlike = self.images[name].sectors.items() ^ self.images[other].sectors.items()
        return [(offset, self._sector_bytes) for offset, _ in unlike]

    def read(self, name: str, offset: int, length: int) -> Buffer:
        """Return the bytes of a range."""
        image, zeros = self.images[name], bytes(self._sector_bytes)
        assert offset + length <= image.size
        if self._fails(needs_space=False):
            raise self._error()
        starts = range(offset, offset + length, self._sector_bytes)
        return b"".join([image.sectors.get(start, zeros) for start in starts])

    def write(self, name: str, offset: int, data: Buffer) -> None:
        """Write sectors."""
        data, step = bytes(data), self._sector_bytes
        assert offset + len(data) <= self.images[name].size
        self._put(name, {offset + at: data[at : at + step] for at in range(0, len(data), step)})

    def discard(self, name: str, offset: int, length: int) -> None:
        """Free sectors."""
        freed = [at for at in self.images[name].sectors if offset <= at < offset + length]
        self._put(name, dict.fromkeys(freed))

    def sync(self, name: str) -> None:
        """Make an image durable. A failed sync loses sectors as a power cut does."""
        image = self.images[name]
        if self._dies():
            raise Died
        if self._fails(needs_space=self._rng.random() < 0.1):
            self.images[name] = image.surviving(self._rng.randrange)
            raise self._error()
        image.earlier, image.earlier_sizes = {}, []

    def load(self) -> bytes | None:
        """Return the record."""
        return self.record

    def save(self, record: bytes) -> None:
        """Replace the record."""
        with self._atomic():
            self.record = record

    # --- faults -----------------------------------------------------------------------------------

    def _put(self, name: str, values: dict[int, bytes | None]) -> None:
        """Change sectors; only some of them if the process dies or the disk refuses."""
        dies, fails = self._dies(), self._fails(needs_space=True)
        for offset, value in values.items():
            if not (dies or fails) or self._rng.random() < 0.5:
                self.images[name].put(offset, value)
                self.on_change(name, offset, value)
        if dies:
            raise Died
        if fails:
            raise self._error()

    @contextmanager
    def _atomic(self, *, needs_space: bool = True) -> Iterator[None]:
        """Fail or die before a change, or after it. A full disk always refuses before it."""
        dies, fails = self._dies(), self._fails(needs_space=needs_space)
        fault = Died() if dies else self._error() if fails else None
        if fault is not None and (self.error == errno.ENOSPC or self._rng.random() < 0.5):
            raise fault
        yield
        if fault is not None:
            raise fault

    def _dies(self) -> bool:
        if self.calls_left is None:
            return False
        self.calls_left -= 1
        return self.calls_left < 0

    def _fails(self, *, needs_space: bool) -> bool:
        is_hit = self.error == errno.EIO or (self.error == errno.ENOSPC and needs_space)
        return is_hit and self._rng.random() < self.error_chance

    def _error(self) -> OSError:
        return OSError(self.error, errno.errorcode[self.error])
