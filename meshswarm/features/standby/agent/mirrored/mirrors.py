"""Define `Mirrors`: a node's mirror process with its pool. The simulator replaces it."""

from collections.abc import Callable, Collection
from typing import Protocol

from meshswarm.features.standby.agent.mirror.messages import GroupReport
from meshswarm.features.standby.agent.pools.interface import Volumes
from meshswarm.features.standby.mirror.interface import Roles
from meshswarm.model.volume_group import KeptSnapshot, VolumeGroup
from meshswarm.model.volume_group_messages import RetainedData
from meshswarm.store.lookups.mirrors import may_go_alone, refuses_epoch


class Mirrors(Volumes, Protocol):
    """The images of mirrored groups on one node. A snapshot's id is its `KeptSnapshot.position`.

    Calls that write to a mounted image wait for its synchronous standbys, without a limit.
    """

    on_change: Callable[[str], None]
    """Is called with the id of each volume group whose `report` has changed."""

    def report(self, group_id: str) -> GroupReport | None:
        """Return the last report on the group; None if the mirror process does not know it."""

    async def look(self, group_id: str) -> GroupReport:
        """Return the group's present state. Its `data_epoch` is 0 if the node has no copy."""

    async def tell(self, group_id: str, roles: Roles) -> GroupReport:
        """Pass on the log's word. Repeating a word is cheap."""

    async def create(self, group_id: str) -> None:
        """Create an empty image, unless the node has a copy."""

    async def revert(self, group_id: str, source: int | RetainedData) -> None:
        """Replace the image by a snapshot or by retained data. A new epoch must follow."""

    async def close(self, group_id: str, *, deletes: bool = False) -> None:
        """End the node's role in the group. If this `deletes`, the image and snapshots go too."""

    async def mount(self, group_id: str) -> None:
        """Mount the primary's image as the live data, also in place of a mount that has failed."""

    async def sync(self, group_id: str) -> None:
        """Return once the synchronous standbys have all that was written to the live data."""

    async def unmount(self, group_id: str) -> None:
        """Unmount the live data within seconds. Its remaining users get errors."""

    async def hide_all(self, group_id: str) -> None:
        """Remove the engine's volumes that point at the live data, even if that is missing."""

    async def snapshot(self, group_id: str) -> int:
        """Take a snapshot on the primary and its synchronous standbys, and return its id."""

    async def snapshots(self, group_id: str) -> Collection[int]:
        """Return the ids of this node's snapshots."""

    async def delete_snapshot(self, group_id: str, snapshot: int) -> None:
        """Delete a snapshot on the primary and its standbys."""

    async def retain_image(self, group_id: str, epoch: int) -> None:
        """Create retained data from the image, unless the node retains data of this epoch."""

    async def retain_snapshot(self, group_id: str, snapshot: KeptSnapshot) -> None:
        """Create retained data from a snapshot, unless that was done before."""

    async def discard_retained(self, retained: RetainedData) -> None:
        """Delete retained data."""


def roles_of(row: VolumeGroup) -> Roles:
    """Return the log's word about a mirrored volume group."""
    assert row.mirror is not None, "only a mirrored group has roles"
    return Roles(
        epoch=row.epoch,
        round=row.mirror.round,
        primary=row.primary,
        standbys=frozenset(standby.node_id for standby in row.standbys),
        synchronous=frozenset(row.synchronous),
        is_taking_over=refuses_epoch(row),
        may_go_alone=may_go_alone(row),
    )


async def retain_stranded(mirrors: Mirrors, row: VolumeGroup, present: Collection[int]) -> None:
    """Retain those of these snapshots that have left the row without a user's word."""
    for snapshot in row.stranded:
        if snapshot.position in present:
            await mirrors.retain_snapshot(row.id, snapshot)
