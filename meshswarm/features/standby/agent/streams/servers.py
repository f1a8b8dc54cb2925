"""Define a node's PostgreSQL servers for primaries and standbys. The simulator replaces them.

All errors are `MeshswarmError`s. A call may be cancelled, and the process killed, at any time.
"""

from typing import Protocol

from meshswarm.features.standby.agent.pools.interface import LivePool
from meshswarm.features.standby.synchrony import Sight, Waiting
from meshswarm.model.postgres import Mark, Source
from meshswarm.model.volume_group import VolumeGroup, snapshot_name


def copy_name(row: VolumeGroup) -> str:
    """Return the name under which a pool lists a complete copy of the row's revision."""
    return snapshot_name(row.revision, 0, 0)


class Primary(Protocol):
    """The server that a task runs on a volume group's live data."""

    async def waiting(self) -> Waiting:
        """Return the standbys for which the server waits, also after its next start."""

    async def wait_for(self, waiting: Waiting) -> None:
        """Store this durably, and tell a running server. It takes effect a little later."""

    async def keep_wal(self, lag_bytes: int | None) -> None:
        """Keep the WAL for a reader with this lag, or an unknown one, as far as there is space."""

    async def look(self, row: VolumeGroup) -> Sight | None:
        """Return the server's state; None unless it takes connections. Raises if a query fails."""

    async def is_bypassed(self) -> bool:
        """Return whether the data's last server was not the node's, so it waited for no standby."""

    async def settle(self) -> int:
        """Wait until the server has taken in its settings. Return the position after that."""

    async def mark(self, name: str) -> Mark:
        """Return a position after all confirmed commits, at which a recovery can stop."""

    async def source(self, row: VolumeGroup) -> Source | None:
        """Return how to follow the server; None if this process has not seen it yet."""

    async def remarks(self) -> tuple[str, ...]:
        """Return warnings about data that no copy protects, such as unlogged tables."""


class Follower(Protocol):
    """The server that replays the WAL into a standby's copy. It outlives the node's process."""

    files: str
    """The digest of the configuration files that `note` has stored."""

    async def demote(self, name: str) -> None:
        """Turn the live data into the copy `name`, if its server has shut down cleanly."""

    async def inherit(self, row: VolumeGroup, source: Source) -> bool:
        """Reuse a demoted copy for the row's revision, if the source has all of the copy's WAL."""

    async def copy(self, row: VolumeGroup, source: Source) -> None:
        """Replace the copy by a new one. The server must be stopped."""

    async def note(self, source: Source) -> None:
        """Store what a takeover needs besides the WAL."""

    async def follow(self, row: VolumeGroup, source: Source) -> None:
        """Let the server run and receive WAL. Raises `Corrupt` if only a new copy can do that."""

    async def stop(self) -> None:
        """End the server."""

    async def received_bytes(self) -> int:
        """Return how much of a new copy has arrived."""


class Servers(LivePool, Protocol):
    """The pool of streamed volume groups. Given a copy, `begin` promotes it to be the live data."""

    def primary(self, group_id: str) -> Primary:
        """Return the server of a volume group that this node owns."""

    def follower(self, group_id: str) -> Follower:
        """Return the server of a volume group whose standby this node is."""

    async def tidy(self, row: VolumeGroup) -> None:
        """Delete the volume group's data that nobody needs any more."""
