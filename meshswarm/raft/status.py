"""Describe one node for users, metrics and leases. Raft itself decides nothing by this."""

from attrs import frozen

from meshswarm.ids import Index, NodeId, Term
from meshswarm.raft.progress import ProgressState
from meshswarm.raft.state import LeaderState
from meshswarm.raft.types import ConfState, Role


@frozen(kw_only=True)
class PeerStatus:
    """One peer as its leader sees it."""

    id: NodeId
    match: Index
    next: Index
    state: ProgressState
    recent_active: bool
    recovering: bool


@frozen(kw_only=True)
class RaftStatus:
    """The present state of one node."""

    id: NodeId
    role: Role
    """DISCONNECTED if `disconnected` is set."""
    leader: NodeId | None
    term: Term
    vote: NodeId | None
    first_index: Index
    """The first entry that is still kept."""
    last_index: Index
    durable_index: Index
    """The last entry that is known to be saved."""
    commit: Index
    applied: Index
    conf: ConfState
    peers: tuple[PeerStatus, ...]
    """Empty unless this node leads."""
    election_elapsed: int
    """In ticks."""
    disconnected: bool
    recovering: bool
    """Whether this node lost data. It counts for no majority until the leader has repaired it."""
    removed: bool
    """Whether this node was removed and another member knows it."""
    transferee: NodeId | None
    is_fit: bool
    """Whether this node would lead if elected."""
    elections: int
    """The number of terms in which this node was a candidate since it started."""
    is_changing: bool = False
    """Whether the log has a membership change that is not applied yet."""
    last_choices: frozenset[NodeId] = frozenset()
    """The voters that this node hands over to only if no other one answers."""

    @property
    def is_vital(self) -> bool:
        """Return whether nothing can be committed without this node."""
        is_certain = not (self.is_changing or self.recovering)
        return is_certain and self.id in self.conf.voters and len(self.conf.voters) <= 2


def peer_statuses(reign: LeaderState | None) -> tuple[PeerStatus, ...]:
    """Return the peers as this leader sees them; none without a reign."""
    if reign is None:
        return ()
    return tuple(
        PeerStatus(
            id=peer,
            match=progress.match,
            next=progress.next,
            state=progress.state,
            recent_active=progress.recent_active,
            recovering=bool(progress.recovery),
        )
        for peer, progress in reign.peers.items()
    )
