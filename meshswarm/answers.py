"""The values that managers answer to clients: their status, lines of logs, and who was elected."""

from collections.abc import Iterable, Mapping

from attrs import Factory, frozen

from meshswarm.errors import MeshswarmError
from meshswarm.ids import Index, NodeId, Term

LOCKED = "Locked"
"""The `raft_state` of a manager that waits for its unlock key."""


@frozen(kw_only=True)
class PeerProgress:
    """The progress of one peer in the log, as the leader sees it."""

    name: str
    match: Index
    next: Index
    lag: int
    """The number of entries that the peer lacks."""
    state: str
    active: bool


@frozen(kw_only=True)
class ManagerMetrics:
    """The counts and times that one manager has measured since its start.

    Times are those of the last 1,000 events, and None before the first event.
    """

    fsync_p50_ms: float | None = None
    fsync_p99_ms: float | None = None
    """The time to write and sync one group of log entries to this manager's disk."""
    commit_p50_ms: float | None = None
    commit_p99_ms: float | None = None
    """The time from appending a command, as leader, until it was committed and applied."""
    loop_lag_p99_ms: float | None = None
    loop_lag_max_ms: float = 0.0
    """The delay of the event loop's ticks, behind which all other work waits."""
    elections: int = 0
    """The number of terms in which this manager ran for leader."""
    leader_changes: int = 0
    """The number of times that this manager found a new leader."""
    snapshot_index: Index = Index(0)
    journal_bytes: int = 0
    free_bytes: int = 0
    """The free space on the disk of the data directory."""
    dropped: Mapping[str, int] = Factory(dict)
    """The messages that were not sent or not accepted, by cause."""


@frozen(kw_only=True)
class ManagerStatus:
    """The status that one manager reports, with or without a quorum."""

    name: str
    id: NodeId
    raft_state: str
    leader: str | None = None
    leader_id: NodeId | None = None
    term: Term
    last_index: Index
    commit_index: Index
    applied_index: Index
    heartbeat_ms: int
    election_timeout_ms: int
    liveness: Mapping[str, int] = Factory(dict)
    """The manager's settings under `[liveness]`, by name. The leader judges nodes by them."""
    peers: tuple[PeerProgress, ...] = ()
    """The progress of the other managers. Only the leader reports it."""
    sessions: int = 0
    """The number of agents that are connected to this manager."""
    brake: str = ""
    """The reason why the tasks of silent nodes are not replaced, as far as this manager knows.

    Empty if they are replaced.
    """
    version: str = ""
    mesh: Mapping[str, int] = Factory(dict)
    """The messages that were received, sent and dropped, the last ones by cause."""
    unfit_because: str | None = None
    """The reason why this manager would not lead now, or None if it could lead."""
    recovering: bool = False
    """Whether this manager lost part of its log.

    It is part of no majority until it has the log again.
    """
    voters: Mapping[NodeId, str] = Factory(dict)
    """The names of the managers whose votes count, by id."""
    differing: Mapping[str, Index] = Factory(dict)
    """The managers whose state differs from this one's, and up to which entry."""
    metrics: ManagerMetrics = ManagerMetrics()
    unlock_key: str | None = None
    """The id of the unlock key that this manager needs after a restart, or None if it needs none.
    """
    clock_ms: int | None = None
    """The time of this manager's clock when it answered."""
    unreached: Mapping[str, str] = Factory(dict)
    """The other managers to which this one has no connection, with the reasons."""
    git_programs: Mapping[str, bool] = Factory(dict)
    """The programs that the git sources need, and whether this manager's host has each."""
    fenced: tuple[str, ...] = ()
    """The services that this node has stopped because their leases ran out."""


@frozen(kw_only=True)
class Answer:
    """The answer of one manager to a request for its status: either `status` or `error` is set."""

    name: str
    address: str
    status: ManagerStatus | None = None
    error: MeshswarmError | None = None
    relayed_because: str = ""
    """Why the client did not reach this manager, if another manager has passed the status on."""
    asked_ms: float = 0.0
    """The time of the client's clock when it asked."""
    answered_ms: float = 0.0
    """The time of the client's clock when the answer arrived."""


@frozen(kw_only=True)
class LogLine:
    """One entry of the replicated log, in words."""

    index: Index
    term: Term
    at_ms: int | None
    """The log time, or None for an entry without a command."""
    by: str
    words: str


@frozen(kw_only=True)
class Elected:
    """The leader after a transfer of leadership, and its term."""

    leader: str
    term: Term


@frozen(kw_only=True)
class FileRow:
    """A config or secret as listings show it, without its content."""

    name: str
    bytes: int | None
    """The size of the content, or None for a secret."""
    labels: Mapping[str, str] = Factory(dict)
    version: int
    created_at_ms: int
    updated_at_ms: int
    users: tuple[str, ...] = ()
    """The names of the services that use the config or secret."""
    kept: int = 0
    """The number of older contents that are kept because revisions use them."""


@frozen(kw_only=True)
class TaskLines:
    """Some lines of a task's output."""

    stream: str
    """`stdout` or `stderr`."""
    at_ms: int | None = None
    """The time at which the first line was written, or None if that is not known."""
    times: tuple[int | None, ...] = ()
    """The time at which each line was written, if the runtime records it."""
    lines: tuple[str, ...]
    gap: str = ""
    """Why the log may lack lines. A chunk that says so has no lines itself."""

    def timed(self) -> list[tuple[int | None, str]]:
        """Return the time and the text of each line."""
        return list(zip(self.times or (self.at_ms,) * len(self.lines), self.lines, strict=True))


@frozen(kw_only=True)
class TaskStats:
    """The resources that a running task uses."""

    cpu_ns: int
    """The processor time since the task started."""
    memory_bytes: int
    pids: int


@frozen(kw_only=True)
class NodeStats:
    """The resources that a node and its running tasks use, measured by its agent on request."""

    at_ns: int
    """The node's monotonic clock. Two measurements give the share of the processor between them."""
    cpus: int
    busy_ns: int
    """The processor time of everything on the host since it booted."""
    memory_bytes: int
    memory_used_bytes: int
    """The memory in use. Caches that could be freed do not count."""
    clock_ms: int | None = None
    """The time of the node's clock."""
    free_bytes: int | None = None
    """The free space on the disk of the data directory."""
    runtimes: tuple[str, ...] | None = None
    """The runtimes in the node's settings, whether they answer or not."""
    tasks: Mapping[str, TaskStats] = Factory(dict)
    """The tasks by id, without those that ended meanwhile or do not answer."""


LEADER = "Leader"
"""The name that a manager reports for its state when it leads."""


def leader_of(answers: Iterable[Answer]) -> ManagerStatus | None:
    """Return the leader: the manager with the highest term of those that claim to lead."""
    said = [answer.status for answer in answers if answer.status is not None]
    leading = [status for status in said if status.raft_state == LEADER]
    return max(leading, key=lambda status: status.term, default=None)
