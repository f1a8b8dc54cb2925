"""Define Raft's messages, named as in the paper (Raft Figure 2, thesis 3.10, 4.2.3, 6.4, 9.6).

All of them carry the sender's term, except for pre-votes: these carry the term in which the
candidate would campaign. Messages are plain values; `mesh` and `cluster` encode them.
"""

from attrs import frozen

from meshswarm.ids import Index, NodeId, Term
from meshswarm.raft.types import Entry, Snapshot


@frozen(kw_only=True)
class RequestVote:
    """A candidate asks for a vote, or with `pre_vote` whether it would get one (thesis section
    9.6).

    (`commit`, `commit_term`) is the last entry that the candidate knows to be committed.
    """

    from_: NodeId
    to: NodeId
    term: Term
    last_index: Index
    last_term: Term
    pre_vote: bool = False
    leadership_transfer: bool = False
    commit: Index = Index(0)
    commit_term: Term = Term(0)


@frozen(kw_only=True)
class VoteReply:
    """The answer to a `RequestVote` with the same `pre_vote`.

    (`commit`, `commit_term`) is the last entry that the voter knows to be committed. From it, a
    candidate learns of membership changes that have replaced its voters.
    """

    from_: NodeId
    to: NodeId
    term: Term
    granted: bool
    pre_vote: bool = False
    forgetful: bool = False
    """Whether the voter may have forgotten earlier promises. Then its vote counts only if all
    voters agree (`election.are_all`)."""
    commit: Index = Index(0)
    commit_term: Term = Term(0)


@frozen(kw_only=True, weakref_slot=False)
class AppendEntries:
    """Entries after (`prev_index`, `prev_term`); none to probe or to announce the commit index.

    Whoever decodes the message checks that the entries follow `prev_index` without a gap.
    """

    from_: NodeId
    to: NodeId
    term: Term
    prev_index: Index
    prev_term: Term
    entries: tuple[Entry, ...]
    commit: Index


@frozen(kw_only=True, weakref_slot=False)
class AppendReply:
    """What the follower holds durably, or where its log and the leader's may still match.

    Accepted: `index` is the last index known to match. Rejected: `index` is the refused
    `prev_index`, and (`hint_index`, `hint_term`) is the last entry that could match (Raft section
    5.3).
    """

    from_: NodeId
    to: NodeId
    term: Term
    index: Index
    rejected: bool = False
    hint_index: Index = Index(0)
    hint_term: Term = Term(0)
    recovery: int = 0
    """The number of a loss, or 0. The follower lost entries that it once acknowledged, so the
    leader forgets what it knew of the follower's log, and does not count the follower."""


@frozen(kw_only=True)
class Heartbeat:
    """The leader is alive. `commit` is at most the index up to which the follower's log matches."""

    from_: NodeId
    to: NodeId
    term: Term
    commit: Index
    read_position: int = 0
    """An answer confirms all reads up to this position."""
    vouched: int = 0
    """The number of the data loss that the receiver has reported (`AppendReply.recovery`), once
    that loss can do no harm any more; until then 0."""
    vouched_at: Index = Index(0)
    """The receiver has recovered once it holds the leader's log up to this index."""


@frozen(kw_only=True)
class HeartbeatReply:
    """The follower still follows. `read_position` is the heartbeat's, or 0 if the follower does not
    count."""

    from_: NodeId
    to: NodeId
    term: Term
    read_position: int = 0


@frozen(kw_only=True)
class InstallSnapshot:
    """The snapshot for a follower whose next entry was compacted away.

    If the core wants the snapshot (`RaftCore.wants_snapshot`), its whole state must have arrived
    before this message is passed to the core.
    """

    from_: NodeId
    to: NodeId
    term: Term
    snapshot: Snapshot


@frozen(kw_only=True)
class TimeoutNow:
    """The leader transfers its leadership: the receiver campaigns at once (thesis section 3.10)."""

    from_: NodeId
    to: NodeId
    term: Term


@frozen(kw_only=True)
class Removed:
    """The receiver asked for a vote but was removed, so it stops. `term` is the request's."""

    from_: NodeId
    to: NodeId
    term: Term


Message = (
    RequestVote
    | VoteReply
    | AppendEntries
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | InstallSnapshot
    | TimeoutNow
    | Removed
)
