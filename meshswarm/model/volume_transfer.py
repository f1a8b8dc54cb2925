"""Define a transfer: a move, restore or backup of volumes during which their tasks are stopped."""

import re
from collections.abc import Mapping
from enum import Enum

from attrs import Factory, field, frozen

from meshswarm.formats.codec import stored_as
from meshswarm.ids import NodeId, Version

WORK, DESCRIBE, SEND = "transfer.work", "transfer.describe", "transfer.send"
"""The agents' methods. The leader calls the first, and a move's target calls the others."""

RETAINED_NAME = re.compile(r"(.+)\.before-[a-z0-9]+-[0-9]+")
"""The names that `retained_name` gives, for the attempt of a restore, an upload or a merge."""

BEGUN = "-begun"
"""Ends the name of an empty volume beside a staged one, once the old data is retained."""


class TransferKind(Enum):
    """The kind of a transfer of volumes."""

    MOVE = "move"
    RESTORE = "restore"
    """The volume gets the content of a staging volume on the same node (`staged_name`)."""
    BACKUP = "backup"
    """A client reads the volume."""


class TransferPhase(Enum):
    """How far a transfer is. It never returns to an earlier phase."""

    CHECKING = "checking"
    """The nodes look for obstacles. Tasks still run, but no new ones start."""
    STOPPING = "stopping"
    COPYING = "copying"
    CLEANING = "cleaning"
    """The new copy is in use, and the source removes the other one."""
    UNDOING = "undoing"
    """The old copy is in use again, and the target removes what it has received."""
    DONE = "done"
    FAILED = "failed"

    @property
    def is_open(self) -> bool:
        """Return whether it is still undecided which copy will be used."""
        return self in (TransferPhase.CHECKING, TransferPhase.STOPPING, TransferPhase.COPYING)

    @property
    def is_over(self) -> bool:
        """Return whether nothing is left to do."""
        return self in (TransferPhase.DONE, TransferPhase.FAILED)

    @property
    def is_failure(self) -> bool:
        """Return whether the transfer was given up."""
        return self in (TransferPhase.UNDOING, TransferPhase.FAILED)


@stored_as(retains="keeps_aside")
@frozen(kw_only=True)
class VolumeTransfer:
    """A transfer in the store. `source` and `target` differ only in a move."""

    id: str
    kind: TransferKind
    names: tuple[str, ...]
    source: NodeId
    target: NodeId
    replaces: NodeId | None = None
    """In a restore, the lost node whose slots get the restored volumes."""
    phase: TransferPhase = TransferPhase.CHECKING
    attempt: int = 0
    """How often an agent has begun the work of this phase. Only the last attempt may report."""
    copied_bytes: int = 0
    total_bytes: int = 0
    """The size of the volumes before their tasks stopped; 0 if unknown."""
    message: str = ""
    """Why the transfer was given up, or what a successful one could not keep."""
    obstacle: str = ""
    """Why the last attempt at this phase failed."""
    started_at_ms: int = 0
    advanced_at_ms: int = 0
    """When the phase began, or data arrived last. Deadlines count from here."""
    folders: Mapping[str, str] = field(default=Factory(dict), hash=False)
    """In a restore, the path on the host of each name whose data lies outside the engine."""
    retains: bool = False
    """Whether a restore keeps the data that it replaces (`retained_name`)."""
    paths: Mapping[str, tuple[str, ...]] = field(default=Factory(dict), hash=False)
    """In a restore, the only files and folders of a volume that are replaced."""
    keeps_running: bool = False
    """Whether these are replaced while the tasks run. The leader offers that in its reminder of the
    check, and the agent's report decides."""
    merges: tuple[str, ...] = ()
    """In a move, the volumes of which the target has a part already. Their files are added to that
    part, and the source retains its own (`retained_name`)."""
    version: Version = field(default=Version(0))

    @property
    def worker(self) -> NodeId | None:
        """Return the node whose agent has to do the work of this phase, if any."""
        is_idle = self.phase.is_over or self.phase is TransferPhase.STOPPING
        if is_idle or self.kind is TransferKind.BACKUP:
            return None
        return self.source if self.phase is TransferPhase.CLEANING else self.target

    @property
    def can_be_undone(self) -> bool:
        """Return whether the old data is untouched, and no task has used the new data."""
        is_replacing = self.kind is TransferKind.RESTORE and self.phase is TransferPhase.COPYING
        return self.phase.is_open and not is_replacing

    def locks(self, node_id: NodeId) -> bool:
        """Return whether no task may start with these volumes on the node."""
        if self.phase.is_open:
            return node_id in (self.source, self.target, self.replaces)
        return self.kind is TransferKind.MOVE and node_id == self.worker


def staged_name(volume: str, transfer_id: str) -> str:
    """Return the name of the volume from which a restore takes the new content."""
    return f"{volume}.restore-{transfer_id}"


def retained_name(volume: str, transfer_id: str) -> str:
    """Return the volume or path in which a restore keeps the data that it has replaced."""
    return f"{volume}.before-{transfer_id}"
