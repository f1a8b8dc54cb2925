"""Define what backups need of a node's streamed databases. The feature `standby` provides it."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Protocol

from meshswarm.model.postgres import Goal, Mark, Recovery, Server
from meshswarm.model.registry import NeededImage
from meshswarm.model.standby import Archive, VolumeGroup


class Databases(Protocol):
    """Calls raise `MeshswarmError`, `RuntimeFailure` or `OSError`."""

    def row_of(self, volume: str) -> VolumeGroup:
        """Return the group of a volume. Raises `Unavailable` unless this node serves it."""

    async def report(self, row: VolumeGroup, archive: Archive) -> None:
        """Record the state of the archive, and wait until `row_of` shows it."""

    async def server_of(self, row: VolumeGroup) -> Server | None:
        """Return the server that runs on the volume group; None if no task runs."""

    async def commits(self, row: VolumeGroup) -> str:
        """Return a text that changes with each commit."""

    async def mark(self, row: VolumeGroup) -> Mark:
        """Return a position after all confirmed commits."""

    def batch_of(self, row: VolumeGroup) -> Path:
        """Return the folder for the WAL that is being sent."""

    async def fill_batch(self, row: VolumeGroup, start: int, mark: Mark) -> int:
        """Add the WAL from `start` on to the batch. Return the position that the batch reaches.

        :raises NotFound: if the server no longer has that WAL.
        """

    def basing(
        self, row: VolumeGroup
    ) -> AbstractAsyncContextManager[tuple[Path, int, Callable[[], Awaitable[str]]]]:
        """Yield the volume's folder, the start of its WAL, and the call that ends the base.

        That call returns the base's label.
        """

    async def obtainable(self, server: Server, other: NeededImage | None) -> Server:
        """Return the server. If this node cannot get the server's image, use `other` instead."""

    async def replay(
        self, volume: Path, wal: Path, recovery: Recovery, goal: Goal, end: int
    ) -> None:
        """Turn a base into a database that has shut down at the goal. The WAL must reach `end`."""

    async def stage_snapshot(
        self, row: VolumeGroup, name: str, volume: Path, server: Server
    ) -> None:
        """Copy a replayed database into the pool, so that the volume group can return to it."""
