"""Define `OldPool`: the btrfs pool of release 0.6 on one node. The simulator replaces it."""

from typing import Protocol

from meshswarm.features.standby.agent.pools.interface import LivePool


class OldPool(LivePool, Protocol):
    """A pool in which volume groups run on until they are converted. Nothing copies them."""

    async def snapshot(self, group_id: str, name: str) -> None:
        """Take a snapshot of the live data, with all writes that were made before the call."""

    async def retain(self, group_id: str, name: str, label: str) -> None:
        """Create retained data from a kept snapshot, unless that was done before."""


class Filler(Protocol):
    """Copies a group's data from the old pool into its image, whose mirror has the primary's role.

    All errors are `MeshswarmError`s. A call may be cancelled, and the process may be killed.
    """

    async def fill(self, group_id: str, snapshot: str | None, *, is_quick: bool = False) -> None:
        """Make the image equal to a snapshot, or else to the live data, durably. Compare them.

        A call that `is_quick` compares only the data that it has copied.
        """

    async def forget(self, group_id: str) -> None:
        """Delete the old pool's copy of the data that the last `fill` has copied."""
