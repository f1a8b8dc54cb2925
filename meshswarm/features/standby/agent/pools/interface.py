"""Define the duties that all kinds of volume pool share. The simulator replaces the pools."""

from collections.abc import Collection
from typing import Protocol

from attrs import frozen

from meshswarm.model.volume_group import PoolFacts
from meshswarm.model.volume_group_messages import RetainedData


@frozen(kw_only=True)
class Contents:
    """The data that a node has of one volume group."""

    epoch: int | None = None
    """The epoch of the live data, to which tasks write; None if the node has no live data."""
    snapshots: frozenset[str] = frozenset()
    """The snapshots that are complete and durable."""


class Volumes(Protocol):
    """Shows the live data of groups to the engine as volumes, and has their retained data.

    All errors are `MeshswarmError`s. A call may be cancelled, and the process may be killed, at any
    time. The change is then made wholly or not at all, or repeating the call completes it.
    """

    @property
    def facts(self) -> PoolFacts:
        """Return what was last found out about the pool."""

    async def retained(self, group_id: str, epoch: int) -> RetainedData | None:
        """Return the retained data of this epoch; None if there is none."""

    async def attach(self, group_id: str, volume: str, *, adopts: bool, must_exist: bool) -> None:
        """Let the engine's volume show its folder of the live data.

        If the call `adopts`, the data of a plain volume with this name is copied in first.
        Otherwise such a volume is a `Conflict`. With `must_exist`, it is a `Conflict` if neither
        the plain volume nor the folder exists.
        """

    async def release(self, group_id: str, volume: str, *, keeps: bool) -> None:
        """Take the volume out of the live data. If the node `keeps` it, it becomes a plain one."""

    async def hide(self, group_id: str, volume: str) -> None:
        """Remove the engine's volume if it points at the live folder, even a missing one."""

    async def check_absent(self, group_id: str, volumes: Collection[str]) -> None:
        """Raise `Conflict` if the engine has other data under one of these names."""

    async def check_unused(self, volumes: Collection[str]) -> None:
        """Raise `Unavailable` if a running container mounts one of these volumes."""


class LivePool(Volumes, Protocol):
    """Keeps the live data of groups apart from their copies."""

    async def contents(self, group_id: str) -> Contents:
        """Return the node's data of a group. This is cheap enough to be called every second."""

    async def begin(self, group_id: str, epoch: int, base: str | None) -> None:
        """Create the live data, from the snapshot `base` or empty. There must be none yet.

        `base` may also name retained data (`RETAINED_PREFIX`), which then becomes the live data.
        """

    async def retire(self, group_id: str, *, keeps: bool) -> None:
        """End the live data, and remove the engine's volumes that show it.

        If the node `keeps` it, the data is retained until a user drops it. Raises `Unavailable`
        while a running container uses the data.
        """

    async def delete(self, group_id: str, snapshots: Collection[str]) -> None:
        """Delete these snapshots."""
