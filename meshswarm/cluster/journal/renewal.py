"""Encrypt the files of an open journal with its newest data key, and forget the other keys.

Each file is copied and then replaced in one step. Commits continue meanwhile: the thread that
writes them only waits while a segment is renamed.
"""

import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Protocol

from meshswarm.cluster.journal.records import Segment, read_segment
from meshswarm.cluster.journal.segments import Log, SegmentCopy, copy_segment
from meshswarm.cluster.snapshots.files import SnapshotName, list_snapshots, renew_snapshot
from meshswarm.errors import Conflict, Corrupt, Unavailable
from meshswarm.formats.encryption.key_file import KeyFile
from meshswarm.formats.encryption.sealed_file import read_head

log = logging.getLogger("meshswarm.journal")


HEAD_BYTES = 64 << 10
"""Enough for the head of a segment."""


class InThread(Protocol):
    """Runs a job in one of the journal's threads."""

    def __call__[T](self, job: Callable[[], T], /) -> Awaitable[T]:
        """Run the job in the thread, and return its result."""


class Renewal:
    """One renewal. The log must write with the newest key already."""

    def __init__(
        self, directory: Path, log: Log, keys: KeyFile, is_closed: Callable[[], bool]
    ) -> None:
        self._directory = directory
        self._log = log
        self._keys = keys
        self._is_closed = is_closed

    async def run(self, in_writer: InThread, in_background: InThread) -> None:
        """Replace all files with other keys. `in_writer` runs jobs in the thread that writes to the
        log, and `in_background` in another one.

        Raises `Unavailable` if the disk refuses a copy, for example for lack of space.
        """
        for segment in await in_writer(lambda: self._log.outdated):
            copy = await in_background(partial(self._copied, segment))
            if copy is not None:
                await in_writer(partial(self._log.replace, copy))
        for name in await in_background(partial(list_snapshots, self._directory)):
            await in_background(partial(self._tried, partial(self._renew_snapshot, name)))
        await in_background(
            partial(self._tried, lambda: self._keys.keep(used_keys(self._directory)))
        )

    def _copied(self, segment: Segment) -> SegmentCopy | None:
        newest = self._keys.newest
        return self._tried(partial(copy_segment, self._directory, segment, newest))

    def _renew_snapshot(self, name: SnapshotName) -> None:
        path, newest = self._directory / str(name), self._keys.newest
        try:
            head = read_head(path)
            if head is None or head.key_id != newest.id:
                renew_snapshot(path, name, self._keys.ring, newest)
        except FileNotFoundError:
            return  # a newer snapshot has taken its place
        except Corrupt as error:
            log.error("a snapshot keeps its data key: %s", error.message)

    def _tried[T](self, job: Callable[[], T]) -> T:
        """Do the job unless the journal is closed. Raises `Unavailable` if the disk refuses it,
        which changes nothing: the old file is still there."""
        if self._is_closed():
            raise Unavailable("the journal was closed while its data key was renewed")
        try:
            return job()
        except OSError as error:
            raise Unavailable(f"the data key cannot be renewed: {error}") from error


def used_keys(directory: Path) -> set[bytes]:
    """Return the ids of the data keys of all files in the directory, also of retained ones."""
    moved = directory.glob("log.damaged-*/log-*")
    return _keys_of((*directory.glob("log-*"), *moved, *directory.glob("snapshot*")))


def _keys_of(paths: Iterable[Path]) -> set[bytes]:
    """Return the ids of these files' data keys, and an empty one for files without encryption."""
    used = set()
    for path in paths:
        with suppress(FileNotFoundError, Corrupt, Conflict):
            if path.name.startswith("log-"):
                with path.open("rb") as file:
                    used.add(read_segment(file.read(HEAD_BYTES), path.name).key_id)
            else:
                head = read_head(path)
                used.add(head.key_id if head is not None else b"")
    return used
