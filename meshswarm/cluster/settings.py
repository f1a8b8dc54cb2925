"""Define the settings of a manager."""

from attrs import frozen

from meshswarm.control.nodes.liveness import LivenessPolicy


@frozen(kw_only=True)
class ClusterSettings:
    """Timeouts and limits; the defaults are those of `config/node.toml`."""

    heartbeat_ms: int = 100
    election_timeout_ms: int = 1_000
    """The shortest election timeout. Each one is random, up to twice this (Raft section 5.2)."""
    max_append_bytes: int = 1 << 20
    max_inflight: int = 16
    max_uncommitted_bytes: int = 64 << 20
    snapshot_entries: int = 10_000
    """How many entries are applied between two snapshots."""
    trailing_entries: int = 10_000
    """How many entries before a snapshot stay in the log, for peers that lag."""
    snapshot_bytes_per_s: int = 32 << 20
    """The rate limit for all snapshots to other managers together."""
    beat_ms: int = 1_000
    """The time between two heartbeats of an agent, and between two reports among managers."""
    liveness: LivenessPolicy = LivenessPolicy()
    restart_ms: int = 60_000
    """The absence that this node announces when it stops. The manager only reports it."""
    """How the leader decides that nodes are suspect or down."""
    forget_ms: int = 0
    """After how much time dead workers are forgotten. 0 means never."""
    rebalance: bool = False
    """Whether tasks move by themselves to new or returned nodes."""
    is_witness: bool = False
    """Whether this manager hands leadership over as soon as it has it."""
    standby_by_default: bool = False
    """Whether this manager turns standbys on in a cluster that has not chosen its defaults."""
    proposal_timeout_s: float = 5.0
    """How long one attempt at a proposal or read may take."""
    min_free_bytes: int = 256 << 20
    """With less free disk space than this, the leader takes no writes."""
    reserved_log_bytes: int = 16 << 20
    """Disk space that the journal reserves when it opens, so that commits need not extend files."""
    max_pending_proposals: int = 10_000
    """How many proposals may wait for their commit. Further ones are refused."""
    max_tasks_on_loop: int = 300
    """With more tasks than this, entries are applied in a thread. One entry may write them all."""

    clock_step_ms: int = 300_000
    """How long a jump of the managers' clocks must last before the cluster's time follows it."""
    clock_settle_ms: int = 60_000
    """How long the managers' clocks must agree before the log's time is set back to theirs."""

    state_window: int = 1_024
    """The number of entries between two comparisons of the managers' results."""
    state_every_ms: int = 60_000
    """The log time between two comparisons of the managers' whole states. Each 10,000 tasks add
    this time again."""

    @property
    def tick_ms(self) -> int:
        """Raft's logical tick: half a heartbeat interval, which allows finer timeouts."""
        return max(5, self.heartbeat_ms // 2)

    @property
    def heartbeat_ticks(self) -> int:
        """The heartbeat interval in ticks."""
        return max(1, self.heartbeat_ms // self.tick_ms)

    @property
    def election_ticks(self) -> int:
        """The shortest election timeout in ticks."""
        return max(self.heartbeat_ticks + 1, self.election_timeout_ms // self.tick_ms)
