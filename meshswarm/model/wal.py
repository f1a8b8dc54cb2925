"""Define the state of PostgreSQL's WAL: its archive in the repository, and its stream.

`docs/internals/postgres.md` explains how the parts work together.
"""

from collections.abc import Mapping

from attrs import Factory, frozen

from meshswarm.formats.codec import stored_as
from meshswarm.ids import NodeId, Version


@frozen(kw_only=True)
class Archive:
    """How much of a database's WAL the repository has."""

    line: str = ""
    """Names one history without a gap. A restore or a lost write begins another line."""
    system: int = 0
    """The identifier that `initdb` gave the database."""
    timeline: int = 0
    position: int = 0
    until_ms: int = 0
    """The time at `position`, by the database's clock."""
    gap_ms: int = 0
    """When the former line ended, if it ended because WAL was missing."""
    failure: str = ""
    """Why the last attempt to send WAL has failed."""


@frozen(kw_only=True)
class ArchivedVolume:
    """The archive of a database in a mirrored or plain volume. That of a stream is in `Stream`."""

    volume: str
    archive: Archive = Archive()
    obstacle: str = ""
    """Why the database has no archive, so that only its files are backed up."""
    folder: str = ""
    """`PGDATA`, relative to the volume."""
    seal: str = ""
    """A digest of the last archived WAL. Data with other WAL there has another history."""
    round: int = 0
    """Grows with each change, so that a late report changes nothing."""
    version: Version = Version(0)


@stored_as(candidate="heir")
@frozen(kw_only=True)
class Stream:
    """The state of a volume group that PostgreSQL streams."""

    service: str = ""
    """The service that runs PostgreSQL."""
    sync: NodeId | None = None
    """The standby that has every confirmed commit."""
    round: int = 0
    """Grows with each decision about `sync`, so that a late report changes nothing."""
    alone_ms: int = 0
    """When the volume group last had a synchronous standby, or else when it was created."""
    candidate: NodeId | None = None
    """The standby that the leader wants as `sync`."""
    network: str = ""
    addresses: Mapping[NodeId, str] = Factory(dict)
    """The address of each standby's server in `network`."""
    held_ms: int = 0
    """Since when new connections wait for the end of a move; 0 if they do not."""
    remarks: tuple[str, ...] = ()
    """Warnings about data that no copy protects, such as unlogged tables."""
    archive: Archive = Archive()
