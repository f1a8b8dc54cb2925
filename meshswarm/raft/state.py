"""Hold the state of one node: a single mutable value that belongs to `RaftCore`.

Only functions of this package change it. This module has the fields and the one transition that
every rule may need: to become a follower.
"""

from collections.abc import Sequence

from attrs import define, field

from meshswarm.ids import Index, NodeId, Term
from meshswarm.raft.config import RaftConfig, Rng
from meshswarm.raft.log import RaftLog
from meshswarm.raft.progress import Progress
from meshswarm.raft.reads import Reads
from meshswarm.raft.ready import Outbox, ReadState
from meshswarm.raft.types import ConfState, Entry, EntryKind, HardState, Role


@define
class Campaign:
    """An election under way. With `pre_vote`, the candidate only asks whether it could win."""

    pre_vote: bool
    votes: dict[NodeId, bool] = field(factory=dict)
    forgetful: set[NodeId] = field(factory=set)
    """The voters in `votes` that may have forgotten earlier promises (see `election`)."""


@define
class LeaderState:
    """The knowledge of a leader beyond the state of every node. It is dropped when the node steps
    down."""

    reads: Reads
    peers: dict[NodeId, Progress] = field(factory=dict)
    """All other members, in sorted order."""
    heartbeat_elapsed: int = 0
    transferee: NodeId | None = None
    """The voter to which leadership is being transferred."""
    transfer_elapsed: int = 0
    """The number of ticks since the transfer began."""
    quick: tuple[Progress, ...] = ()
    """The voters whose answers committed the last entry that was sent to all (`thrifty_sends`)."""
    slow: frozenset[NodeId] = frozenset()
    """All peers that are not `quick`."""
    spared: frozenset[NodeId] = frozenset()
    """The peers that get the entries up to `looked_at` later, together with the next ones."""
    looked_at: Index = Index(0)
    unasked: frozenset[NodeId] = frozenset()
    """The peers that are not asked to confirm reads."""

    @property
    def recovering(self) -> frozenset[NodeId]:
        """The peers that have reported a loss and have not recovered yet."""
        return frozenset(peer for peer, progress in self.peers.items() if progress.recovery)


class RaftState:
    """The state of one node.

    - `role` is FOLLOWER, CANDIDATE or LEADER; the other roles are for reports only.
    - `campaign` is set if, and only if, this node is a candidate; `reign` if it leads.
    - `silent_ticks` is the number of ticks since a leader was heard or a quorum was reached.
    - `blank`: this node started with an empty log and has heard no leader yet.
    - `is_fit`: this node may campaign. `elections` is the number of terms in which it was a
      candidate.
    - `last_choices`: the voters that this node hands over to only if no other one answers.
    - `removed`: another member knows that this node was removed. Until then a removed leader must
      stay and answer, because it may be the only node that knows.

    These fields describe a recovery:

    - `recovery` is the number of the data loss that is being repaired, or 0.
    - `vouched_at` is set once a leader vouches for this node. The node must then hold the log up to
      there.
    - `recovered_at` is set once it does. The recovery ends when the log is durable up to there.
    - `repaired_to` is the end of the log at the last heartbeat.
    """

    def __init__(
        self,
        config: RaftConfig,
        rng: Rng,
        *,
        hard_state: HardState,
        conf: ConfState,
        log: RaftLog,
        recovering: bool,
        blank: bool,
    ) -> None:
        self.config = config
        self.id = config.node_id
        self.term = hard_state.term
        self.vote = hard_state.vote
        self.conf = conf
        self.log = log
        self.outbox = Outbox()
        self.send = self.outbox.send
        """Queues a message to be sent."""

        self.role = Role.FOLLOWER
        self.leader: NodeId | None = None
        self.campaign: Campaign | None = None
        self.reign: LeaderState | None = None

        self.election_elapsed = 0
        self.silent_ticks = 0
        self.recovery = 0
        self.vouched_at: Index | None = None
        self.blank = blank
        self.is_fit = True
        self.last_choices: frozenset[NodeId] = frozenset()
        self.elections = 0
        self.recovered_at: Index | None = None
        self.repaired_to: Index | None = None
        self.removed = False

        self.read_states: list[ReadState] = []
        self.rejected_reads: list[object] = []
        self.snapshot_requests: list[NodeId] = []

        self._rng = rng
        self._silence_ticks = config.election_ticks_max
        self.election_timeout = 0
        self.reset_election_timer()
        if recovering:
            self.begin_recovery()

    @property
    def recovering(self) -> bool:
        """Whether this node lost data that is not repaired yet."""
        return self.recovery != 0

    def begin_recovery(self) -> None:
        """Note a loss of data. Its number is random, so that it differs from those of earlier
        losses."""
        self.recovery = self._rng.randrange(1, 1 << 31)

    @property
    def is_forgetful(self) -> bool:
        """Whether this node may have made promises that it has forgotten."""
        return self.blank or self.recovery != 0

    @property
    def is_voter(self) -> bool:
        """Whether this node counts in elections and for commits."""
        return self.id in self.conf.voters

    @property
    def is_disconnected(self) -> bool:
        """Whether neither a leader nor a quorum was heard for one maximal election timeout."""
        return self.reign is None and self.silent_ticks >= self._silence_ticks

    @property
    def reported_role(self) -> Role:
        """The role that users and other nodes see."""
        if self.reign is not None:
            return self.role
        if self.silent_ticks >= self._silence_ticks:
            return Role.DISCONNECTED
        return self.role if self.id in self.conf.voters else Role.LEARNER

    def reset_election_timer(self) -> None:
        """Start a new election timeout of random length (Raft section 5.2)."""
        ticks = self.config.election_ticks
        self.election_elapsed = 0
        self.election_timeout = self._rng.randrange(ticks, 2 * ticks)

    def become_follower(self, term: Term, leader: NodeId | None) -> None:
        """Follow `leader`, if it is known, in `term`.

        The vote is kept within a term: a candidate that loses has voted in that term. The election
        timer restarts only if this node was not a follower. Otherwise a candidate that this node
        refuses could delay this node's own election.
        """
        assert term >= self.term, f"term falls to {term}, it is {self.term}"
        if term > self.term:
            self.term = term
            self.vote = None
        if self.reign is not None:
            self.rejected_reads += self.reign.reads.abandon()
            self.snapshot_requests.clear()
        if self.role is not Role.FOLLOWER:
            self.reset_election_timer()
        self.role = Role.FOLLOWER
        self.leader = leader
        self.campaign = None
        self.reign = None

    def append(self, datas: Sequence[bytes], kind: EntryKind) -> Index:
        """Append `datas` as entries of this term, on the leader. Returns the index of the first
        one."""
        first = Index(self.log.last_index + 1)
        term = self.term
        self.log.append(
            [Entry(Index(index), term, data, kind) for index, data in enumerate(datas, first)]
        )
        return first
