"""Define the values that Raft works with: hard state, membership, entries, snapshots and roles."""

from collections.abc import Iterable
from enum import Enum
from typing import NamedTuple

from attrs import field, frozen

from meshswarm.ids import Index, NodeId, Term


class Role(Enum):
    """The role of a node, as `status` shows it.

    DISCONNECTED is a manager that has neither heard a leader nor reached a quorum for one maximal
    election timeout. For the algorithm such a node is still a follower or a candidate.
    """

    FOLLOWER = "Follower"
    CANDIDATE = "Candidate"
    LEADER = "Leader"
    LEARNER = "Learner"
    DISCONNECTED = "Disconnected"


class EntryKind(Enum):
    """The owner of an entry: NOOP and CONF_CHANGE are Raft's own, NORMAL is the embedder's."""

    NORMAL = 0
    NOOP = 1
    CONF_CHANGE = 2


@frozen
class Entry:
    """One log entry. `data` is opaque to Raft, and encoded once by its proposer."""

    index: Index
    term: Term
    data: bytes
    kind: EntryKind = EntryKind.NORMAL


@frozen
class HardState:
    """The values to save before other nodes learn of them (Raft Figure 2, "persistent state").

    `commit` is saved too. Membership changes take effect when applied, so a restarted node must
    know which of them are committed.
    """

    term: Term = Term(0)
    vote: NodeId | None = None
    commit: Index = Index(0)


class PeerNews(NamedTuple):
    """The news that a leader's peers should get soon, but not at once."""

    commit: Index
    """The commit index."""
    last: Index
    """The index of the last entry."""
    reads: int
    """The position of the newest reads."""


def _sorted_ids(ids: Iterable[NodeId]) -> tuple[NodeId, ...]:
    return tuple(sorted(set(ids)))


@frozen
class ConfState:
    """The members: voters decide, learners only receive entries. Ids are unique and sorted."""

    voters: tuple[NodeId, ...] = field(converter=_sorted_ids)
    learners: tuple[NodeId, ...] = field(default=(), converter=_sorted_ids)
    removed: tuple[NodeId, ...] = field(default=(), converter=_sorted_ids)
    """Former members. They can never return, so that a restored or forgotten disk does no harm."""
    has_founders: bool = False
    """Whether the voters are those of the founding and have never changed; False if that is
    unknown."""
    epoch: int = 0
    """Grows with each recovery from a lost quorum. Members of different epochs have different
    histories, so they must never talk to each other (`cluster.members.epochs`)."""

    @property
    def members(self) -> tuple[NodeId, ...]:
        """Voters and learners."""
        return tuple(sorted({*self.voters, *self.learners}))


class ConfChangeKind(Enum):
    """The membership changes of a single server (thesis section 4)."""

    ADD_LEARNER = "add_learner"
    ADD_VOTER = "add_voter"
    DEMOTE = "demote"
    REMOVE = "remove"
    """Remove a member for good."""
    DISMISS = "dismiss"
    """Remove a learner, which may be added again later."""
    RECOVER = "recover"
    """Make a member the only one, in a new epoch. Never proposed: a recovery writes it into the log
    of a stopped node."""


@frozen
class ConfChange:
    """Adds, promotes, demotes or removes one member. It takes effect when applied."""

    kind: ConfChangeKind
    node: NodeId
    epoch: int = 0
    """For RECOVER: the new epoch."""


@frozen
class SnapshotMeta:
    """The range of a snapshot: everything up to and including the entry (`index`, `term`)."""

    index: Index
    term: Term
    conf: ConfState


@frozen
class Snapshot:
    """A snapshot as Raft handles it. `data` is opaque: the embedder's state, or a name for it."""

    meta: SnapshotMeta
    data: bytes
