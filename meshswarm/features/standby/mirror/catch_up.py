"""Bring a standby's clone in sync while the primary keeps writing.

The clone becomes each missing snapshot in turn, and then the live image. Each of these passes
compares the checksums of the regions that may differ, and sends only the blocks that do.
"""

from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Buffer, Iterable, Iterator, Sequence
from hashlib import sha256
from itertools import batched, groupby

from meshswarm.features.standby.mirror import frames
from meshswarm.features.standby.mirror.frames import BadMirrorFrame, header, image_name
from meshswarm.features.standby.mirror.interface import ImageStore, MirrorLimits, MirrorLink

CHECKSUM_BYTES = 16

HOLE = bytes(CHECKSUM_BYTES)
"""The checksum of a block that has only zeros, whether it is allocated or not."""


class Bitmap:
    """A set of regions, stored as runs, so that its size does not depend on that of the image."""

    def __init__(self, region_bytes: int, edges: Iterable[int] = ()) -> None:
        self._region_bytes = region_bytes
        self.edges = list(edges)
        """The offsets at which runs begin and end, by turns."""

    def add(self, offset: int, length: int) -> None:
        """Add the regions that a range of bytes touches."""
        start, end = offset - offset % self._region_bytes, offset + length
        end += -end % self._region_bytes
        low, high = bisect_left(self.edges, start), bisect_right(self.edges, end)
        # An odd index lies within a run, which has its edge already.
        self.edges[low:high] = [edge for edge, at in ((start, low), (end, high)) if at % 2 == 0]

    def update(self, other: Bitmap) -> None:
        """Add the regions of another bitmap."""
        for start, end in batched(other.edges, 2, strict=True):
            self.add(start, end - start)

    def remove_before(self, offset: int) -> None:
        """Remove the regions before `offset`, at which a region begins."""
        index = bisect_right(self.edges, offset)
        self.edges[:index] = [offset] * (index % 2)


def runs(flags: Iterable[object], offset: int, block_bytes: int) -> Iterator[tuple[int, int]]:
    """Yield the offset and the length of each run of blocks whose flag is true."""
    for is_set, group in groupby(flags, bool):
        length = len(list(group)) * block_bytes
        if is_set:
            yield offset, length
        offset += length


def checksums(store: ImageStore, name: str, region: int, limits: MirrorLimits) -> list[bytes]:
    """Return the checksum of each block of the region at this offset, without reading holes."""
    block_bytes, zeros = limits.block_bytes, bytes(limits.block_bytes)
    has_data, data_at = [], store.next_data(name, region)
    for block in range(region, region + limits.region_bytes, block_bytes):
        if data_at is not None and data_at < block:
            data_at = store.next_data(name, block)
        has_data.append(data_at is not None and data_at < block + block_bytes)
    sums = [HOLE] * len(has_data)
    for offset, length in runs(has_data, region, block_bytes):
        data = memoryview(store.read(name, offset, length))
        for index, start in enumerate(
            range(0, length, block_bytes), (offset - region) // block_bytes
        ):
            if not zeros.startswith(contents := data[start : start + block_bytes]):
                sums[index] = sha256(contents).digest()[:CHECKSUM_BYTES]
    return sums


class CatchUp:
    """The primary's side of one catch-up, which ends with its link."""

    def __init__(
        self,
        store: ImageStore,
        limits: MirrorLimits,
        link: MirrorLink,
        missing: Sequence[int],
        changed: Bitmap,
    ) -> None:
        """Prepare a pass for each `missing` snapshot, and one for the live image."""
        self._store, self._limits, self._link = store, limits, link
        self._passes = deque(
            (snapshot, Bitmap(limits.region_bytes, changed.edges)) for snapshot in (*missing, 0)
        )
        """Each pass's snapshot, and the regions in which the clone may differ from it by then."""
        self._open: deque[int] = deque()
        """The regions whose checksums the standby has not answered."""
        self._passes_done = 0
        self.progress = 0.0
        self.sent_bytes = 0
        self._begin_pass()

    @property
    def is_live(self) -> bool:
        """Whether the last pass has begun, during which writes go to the clone at once."""
        return len(self._passes) == 1

    def advance(self) -> bool:
        """Send the next checksums. Return whether the clone now equals the live image."""
        while True:
            snapshot, regions = self._passes[0]
            self._compare(image_name(snapshot), regions)
            if self._open or not snapshot:
                return not self._open
            self._link.send(header(frames.SNAPSHOT, snapshot))
            self._passes.popleft()
            self._passes_done += 1
            self._narrow(snapshot)
            self._begin_pass()

    def send_wanted(self, region: int, flags: memoryview) -> None:
        """Send the blocks that the standby wants, as they are now."""
        block_bytes = self._limits.block_bytes
        is_complete = len(flags) * block_bytes == self._limits.region_bytes
        if not self._open or region != self._open.popleft() or not is_complete:
            raise BadMirrorFrame(f"the answer about the region at {region} fits no question")
        name = image_name(self._passes[0][0])
        for offset, length in runs(flags, region, block_bytes):
            data = self._store.read(name, offset, length)
            self._link.queue(header(frames.WRITE, offset, 0, length), data)
            self.sent_bytes += length

    def forward(self, head: bytes, data: Buffer, offset: int, length: int, may_send: bool) -> None:
        """Send a write or discard to the clone, or leave it to the last pass."""
        if may_send and self.is_live:
            self._link.queue(head, data)
        else:
            self._passes[-1][1].add(offset, length)

    def add_snapshot(self, snapshot: int) -> None:
        """Turn the last pass into one for a new snapshot, so that its work is not repeated."""
        self._passes[-1] = (snapshot, self._passes[-1][1])
        self._passes.append((0, Bitmap(self._limits.region_bytes)))

    def remove_snapshot(self, snapshot: int) -> None:
        """Leave the work for a deleted snapshot to the pass after it."""
        for index, (target, regions) in enumerate(self._passes):
            if target == snapshot:
                del self._passes[index]
                self._passes[index][1].update(regions)
                if index == 0:
                    self._begin_pass()
                return

    def _narrow(self, snapshot: int) -> None:
        """Limit the next pass to its differences from the snapshot that the clone now equals."""
        target, regions = self._passes[0]
        regions.edges.clear()
        for offset, length in sorted(self._store.differences(*map(image_name, (snapshot, target)))):
            regions.add(offset, length)

    def _begin_pass(self) -> None:
        self._link.send(header(frames.RESIZE, self._store.size(image_name(self._passes[0][0]))))

    def _compare(self, name: str, regions: Bitmap) -> None:
        size, region_bytes = self._store.size(name), self._limits.region_bytes
        while len(self._open) < self._limits.open_regions and regions.edges:
            if (start := regions.edges[0]) >= size:
                return
            data_at = self._store.next_data(name, start)
            end = size if data_at is None else data_at - data_at % region_bytes
            if end > start:
                self._link.queue(header(frames.DISCARD, start, end - start), b"")
            else:
                end = start + region_bytes
                sums = b"".join(checksums(self._store, name, start, self._limits))
                self._link.send(frames.frame(frames.COMPARE, start, sums))
                self._open.append(start)
            regions.remove_before(end)
            done = self._passes_done + start / size
            self.progress = done / (self._passes_done + len(self._passes))
