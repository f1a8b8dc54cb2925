"""Measure the free space on the disks of the engine and of the data directory, and sync images."""

import asyncio
import logging
import os
import shutil
import tempfile
from collections.abc import Callable
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.settings import AgentSettings
from meshswarm.agent.volumes.folders import size_of
from meshswarm.errors import Conflict
from meshswarm.formats.linux_calls import syncfs
from meshswarm.formats.wording import size
from meshswarm.model import disk_use as kinds

log = logging.getLogger(__name__)

RECOVERY = 1.25
"""A low disk recovers with this multiple of its threshold, so that it does not flap."""

FULL_BYTES = 16 << 20
"""A disk with less free space counts as full."""

SURVEY_LOOK_S, SURVEY_S = 2.0, 300.0
"""How often a survey asks whether space is low, and how long its result is kept at least."""

LARGE_FILES = "/var/tmp"
"""The folder for large temporary files. Many systems keep `/tmp` in memory."""

SCRATCH_HINT = "free disk space there, or name another folder in TMPDIR"


def scratch_folder() -> str:
    """Return the folder in which a client keeps an image or a build's context for a while."""
    is_usable = not os.environ.get("TMPDIR") and os.access(LARGE_FILES, os.W_OK)
    return LARGE_FILES if is_usable else tempfile.gettempdir()


class DiskLow(Conflict):
    """A disk of this node has too little free space. Repeating the request does not help."""


@frozen(kw_only=True)
class Disk:
    """The space of the file system that `path` lies on."""

    path: Path
    device: int
    free_bytes: int
    total_bytes: int
    is_read_only: bool = False
    lacks_inodes: bool = False

    @property
    def fault(self) -> str:
        """Return why programs cannot write to the disk, such as "is full"; "" if they can."""
        if self.is_read_only:
            return "is read-only"
        is_full = self.free_bytes < min(FULL_BYTES, self.total_bytes // 100)
        return "is full" if is_full or self.lacks_inodes else ""


def measured(path: Path) -> Disk | None:
    """Return the disk of `path`; None if the path is not visible here, or its disk has no size."""
    try:
        found, device = os.statvfs(path), path.stat().st_dev
    except OSError:
        return None
    free, total = found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize
    disk = Disk(
        path=path,
        device=device,
        free_bytes=free,
        total_bytes=total,
        is_read_only=bool(found.f_flag & os.ST_RDONLY),
        lacks_inodes=found.f_files > 0 and found.f_favail == 0,
    )
    return disk if total else None


def _sync_disk(folder: Path) -> None:
    if not folder.exists():  # the engine runs in a virtual machine
        return
    # Only root may open the engine's folder. Its parent is usually on the same disk.
    descriptor = os.open(folder if os.access(folder, os.R_OK) else folder.parent, os.O_RDONLY)
    try:
        syncfs(descriptor)
    finally:
        os.close(descriptor)


def _size_of_pool(folder: Path) -> int:
    """Return the bytes that a pool takes on the disk of its folder."""
    files = sum(512 * path.stat().st_blocks for path in folder.glob("pool.img"))
    return files if os.path.ismount(folder / "pool") else size_of(folder)


class UseSurvey:
    """Measures what fills a disk or a pool, but only while it is low: that visits every file.

    `measure` blocks, and returns bytes by their kind.
    """

    def __init__(
        self,
        is_low: Callable[[], object],
        measure: Callable[[], dict[str, int]],
        on_change: Callable[[], None],
    ) -> None:
        self._is_low, self._measure, self._on_change = is_low, measure, on_change
        self._calls = Calls("disk use", 1)
        self.found: dict[str, int] = {}

    async def run(self) -> None:
        """Keep `found` current, until cancelled."""
        due_s, clock = 0.0, asyncio.get_running_loop().time
        while True:
            before, began_s = self.found, clock()
            if not self._is_low():
                self.found = {}
            elif began_s >= due_s + (SURVEY_S if before else 0):
                try:
                    self.found = await self._calls.run(self._measure)
                except (OSError, RuntimeFailure) as error:
                    log.info("cannot measure what fills the disk: %s", error)
                due_s = clock() + 10 * max(SURVEY_LOOK_S, clock() - began_s)
            if self.found != before:
                self._on_change()
            await asyncio.sleep(SURVEY_LOOK_S)


class DiskSpace:
    """Knows whether this node is low on disk space, and whether more data fits."""

    def __init__(
        self,
        settings: AgentSettings,
        node_name: str,
        data_dir: Path,
        measure: Callable[[Path], Disk | None] = measured,
    ) -> None:
        self.engine_root: Path | None = None
        """Where the engine keeps its data; None while unknown, or if it runs on another host."""
        self.image_root: Path | None = None
        """Where the engine keeps its images, if that is not below `engine_root`."""
        self.outdated = asyncio.Event()
        """Set when the node's description may no longer be right about the disks."""
        self._settings, self._name, self._data_dir = settings, node_name, data_dir
        self._measure = measure
        self._calls = Calls("agent disks", 1)
        self._syncs = Calls("image sync", 1)
        self._low: dict[int, str] = {}

    @property
    def low(self) -> str:
        """Return which disks were low at the last measurement; empty if none was.

        The text does not change with the free space, so only transitions enter the cluster's log.
        """
        return "; ".join(self._low.values())

    def use(self, of_engine: Callable[[], dict[str, int]]) -> dict[str, int]:
        """Return what fills the first low disk. `of_engine` returns the engine's own figures.

        The call blocks.
        """
        device = next(iter(self._low), None)

        def is_on_it(path: Path) -> bool:
            return (disk := self._measure(path)) is not None and disk.device == device

        found, root, images = {}, self.engine_root, self.image_root or self.engine_root
        paths = [folder for folder in (root, images, self._data_dir) if folder and is_on_it(folder)]
        if root in paths or images in paths:
            places = {kinds.IMAGES: images, kinds.BUILD_CACHE: images}
            found = {kind: n for kind, n in of_engine().items() if places.get(kind, root) in paths}
        if root and root in paths:
            found[kinds.LOGS] = size_of(root / "containers")
        if self._data_dir in paths:
            found[kinds.OWN_DATA] = size_of(self._data_dir)
        if is_on_it(pools := Path(self._settings.volume_pool_dir)):
            found[kinds.POOL] = sum(map(_size_of_pool, pools.glob("*")))
        if paths:
            found[kinds.OTHER_FILES] = shutil.disk_usage(paths[0]).used - sum(found.values())
        return {kind: used for kind, used in found.items() if used > 0}

    async def look(self) -> tuple[Disk | None, Disk | None]:
        """Measure the disks of the engine and of the data directory, and update `low`."""
        engine, _, data = await self._look()
        return engine, data

    async def fault(self) -> str:
        """Measure the disks, and return why one takes no writes, as a clause; "" if all do."""
        *of_engine, data = await self._look()
        # A sandbox may show the engine's folders to the node as read-only.
        disks = [data, *(evolve(disk, is_read_only=False) for disk in of_engine if disk)]
        faulty = (disk for disk in disks if disk and disk.fault)
        return next((f"its disk at {disk.path} {disk.fault}" for disk in faulty), "")

    async def _look(self) -> list[Disk | None]:
        paths = (self.engine_root, self.image_root, self._data_dir)
        disks = await self._calls.run(lambda: [self._measure(at) if at else None for at in paths])
        low: dict[int, str] = {}
        for disk in filter(None, disks):
            least = self._threshold(disk)
            if disk.free_bytes < least * (RECOVERY if disk.device in self._low else 1):
                low.setdefault(disk.device, f"free space at {disk.path} fell below {size(least)}")
        self._low = low
        return disks

    async def require(
        self, what: str, *, engine_bytes: int = 0, image_bytes: int = 0, data_bytes: int = 0
    ) -> None:
        """Raise `DiskLow` if a disk is low, or would be after these bytes are written.

        `what` names the data, as in "image shop-web". The sizes for volumes, images and the data
        directory add up on a shared disk. Nothing is reserved, so writers must expect a full disk.
        """
        engine, images, data = await self._look()
        refusal = f"{self._name} has too little disk space for {what}"
        hint = f"meshswarm prune --node {self._name}"
        if self.low:
            self.outdated.set()
            raise DiskLow(f"{refusal}: {self.low}", hint=hint)
        needed: dict[int, int] = {}
        for disk, count in (
            (engine, engine_bytes),
            (images or engine, image_bytes),
            (data, data_bytes),
        ):
            if disk is None:
                continue
            total = needed[disk.device] = needed.get(disk.device, 0) + count
            if disk.free_bytes - total < (least := self._threshold(disk)):
                raise DiskLow(
                    f"{refusal}: it needs {size(total)} at {disk.path}, where "
                    f"{size(disk.free_bytes)} are free and {size(least)} must stay free",
                    hint=hint,
                )

    async def sync_images(self) -> None:
        """Make the engine's images durable.

        Engines sync their record of a new image, but not its files. After a power cut they would
        list an image with empty files, and never fetch it again.
        """
        if (root := self.image_root or self.engine_root) is not None:
            try:
                await self._syncs.run(_sync_disk, root)
            except OSError as error:  # tasks can still start
                log.warning("a power cut may damage new images: cannot sync %s: %s", root, error)

    def _threshold(self, disk: Disk) -> int:
        share = disk.total_bytes * self._settings.low_disk_percent // 100
        return min(self._settings.low_disk_bytes, share)
