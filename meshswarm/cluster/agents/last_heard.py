"""Remember when each node was last heard. By this evidence, the leader declares nodes down.

Every manager notes what reaches it directly: heartbeats of the agents that it serves, and any
message of another manager. In each heartbeat interval, it reports the ages of these messages to the
other managers. So a node counts as silent only if *no* manager hears it, and a new leader knows at
once what the old one knew. Managers never pass on the reports of others, so an age cannot become
younger by travelling in circles.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Mapping

from attrs import Factory, frozen

from meshswarm.control.nodes.liveness import Liveness
from meshswarm.formats.codec import stored_as
from meshswarm.ids import NodeId

MAX_NODES = 20_000
"""How many nodes are tracked. Reports of further ones are ignored."""

LEFT_S = 1.0
"""A manager that has been silent for this long counts as lost, with the sessions that it served."""

MOVING_S = 2.0
"""How long the nodes of a lost manager have to notice the loss and find another manager. Their
silence counts from then on."""


@stored_as(has_space="has_room")
@frozen(kw_only=True)
class HeardReport:
    """The report of one manager to the others about the nodes that it hears."""

    ages_ms: Mapping[NodeId, int]
    """The time since this manager last heard each node directly."""
    sessions: Mapping[NodeId, int]
    """The nodes that have their session with this manager, with their incarnations."""
    has_space: bool = True
    """Whether the manager's disk has space for more of the log."""
    doubts_ms: Mapping[NodeId, int] = Factory(dict)
    """For each node to which a connection broke, the time since then."""
    sequence: int = 0
    """The number by which the leader acknowledges this report (`HeartbeatVouching`)."""
    wall_ms: int | None = None
    """The time of the manager's own clock; None before release 0.6."""


class LastHeard:
    """The evidence of one manager. Times are seconds of a monotonic clock given by the caller."""

    def __init__(self, me: NodeId, now: float) -> None:
        self._me = me
        self._since = now
        self._direct: dict[NodeId, float] = {}
        self._indirect: dict[NodeId, float] = {}
        self._served_by: dict[NodeId, NodeId] = {}
        self._incarnations: dict[NodeId, int] = {}
        self._with_space: set[NodeId] = set()
        self._doubts: dict[NodeId, float] = {}

    def note(self, node_id: NodeId, now: float) -> None:
        """Note a message from this node itself."""
        if node_id in self._direct or len(self._direct) < MAX_NODES:
            self._direct[node_id] = now

    def doubt(self, node_id: NodeId, now: float) -> None:
        """Note that a connection to this node broke, which is a reason to ask about it."""
        if node_id in self._doubts or len(self._doubts) < MAX_NODES:
            self._doubts[node_id] = now

    def report(
        self,
        sessions: Mapping[NodeId, int],
        now: float,
        *,
        has_space: bool = True,
        sequence: int = 0,
        wall_ms: int | None = None,
    ) -> HeardReport:
        """Return the report for the other managers."""
        self._incarnations.update(sessions)
        return HeardReport(
            ages_ms={
                node_id: int(1_000 * (now - at)) for node_id, at in sorted(self._direct.items())
            },
            sessions=dict(sessions),
            has_space=has_space,
            doubts_ms={n: int(1_000 * (now - at)) for n, at in sorted(self._doubts.items())},
            sequence=sequence,
            wall_ms=wall_ms,
        )

    def merge(self, manager: NodeId, report: HeardReport, now: float) -> None:
        """Add another manager's report."""
        for node_id, age_ms in list(report.ages_ms.items())[:MAX_NODES]:
            at = now - max(0, age_ms) / 1_000
            self._indirect[node_id] = max(at, self._indirect.get(node_id, at))
        for node_id, age_ms in list(report.doubts_ms.items())[:MAX_NODES]:
            at = now - max(0, age_ms) / 1_000
            self._doubts[node_id] = max(at, self._doubts.get(node_id, at))
        if report.has_space:
            self._with_space.add(manager)
        else:
            self._with_space.discard(manager)
        served = {n: m for n, m in self._served_by.items() if m != manager}
        sessions = dict(list(report.sessions.items())[:MAX_NODES])
        self._served_by = served | dict.fromkeys(sessions, manager)
        for node_id, incarnation in sessions.items():
            self._incarnations[node_id] = max(incarnation, self._incarnations.get(node_id, 0))

    def has_space(self, manager: NodeId) -> bool:
        """Return whether the other manager's disk had space at its last report."""
        return manager in self._with_space

    def server_of(self, node_id: NodeId) -> NodeId | None:
        """Return the other manager that serves this node's session, by its last report."""
        return self._served_by.get(node_id)

    def forget(self, keep: Iterable[NodeId]) -> None:
        """Drop the evidence about all nodes but these."""
        kept = set(keep)
        for table in (self._direct, self._indirect, self._incarnations, self._doubts):
            for node_id in table.keys() - kept:
                del table[node_id]

    def liveness(self, now: float, leading_since: float | None = None) -> Liveness:
        """Return the evidence for the controllers. This node itself is never silent."""
        latest = dict(self._indirect)
        for node_id, at in self._direct.items():
            latest[node_id] = max(at, latest.get(node_id, at))
        latest[self._me] = now
        for node_id, manager in self._served_by.items():
            heard_at = latest.get(manager, now)
            if now - heard_at >= LEFT_S and node_id != manager and node_id in latest:
                latest[node_id] = max(latest[node_id], min(now, heard_at + MOVING_S))
        return Liveness(
            silent_ms={node_id: max(0, int(1_000 * (now - at))) for node_id, at in latest.items()},
            observing_ms=int(1_000 * (now - self._since)),
            incarnations=dict(self._incarnations),
            doubted=frozenset(n for n, at in self._doubts.items() if at >= latest.get(n, now)),
            leading_ms=0 if leading_since is None else int(1_000 * (now - leading_since)),
        )


# --- a clock that stops while this process cannot run ---------------------------------------------
# A manager whose event loop was stuck, or that was stopped for a while, finds all heartbeats of
# that time unread in its sockets. By a normal clock, every node would have been silent, and the
# manager would give them all up. (This is the idea of "local health" in Lifeguard, HashiCorp 2017.)


TICK_S = 0.1

LATE_S = 0.25
"""How late a tick may come. Time beyond that does not count, because the process was not awake."""


class AwakeClock:
    """A clock in seconds that never goes back. Call `ticked` every `TICK_S`."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._ticked_at = clock()
        self._asleep_s = 0.0

    def now(self) -> float:
        """Return the seconds of a monotonic clock, without the time when this process was not
        awake."""
        return min(self._clock(), self._ticked_at + TICK_S + LATE_S) - self._asleep_s

    def ticked(self) -> None:
        """Note that the process is awake."""
        now = self._clock()
        self._asleep_s += max(0.0, now - self._ticked_at - TICK_S - LATE_S)
        self._ticked_at = now

    async def run(self) -> None:
        """Tick until cancelled."""
        while True:
            self.ticked()
            await asyncio.sleep(TICK_S)


# --- the heartbeats that a manager may confirm ----------------------------------------------------
# An agent stops tasks with `stop_after` when no manager has confirmed its heartbeats for some time.
# The leader replaces these tasks after a longer time without news of the node. Both times must
# start at the same heartbeat. So a manager does not confirm the last heartbeat that it heard, but
# the last one that the leader knows of. That is the last heartbeat before a report that the leader
# has acknowledged. Otherwise a task might run twice if messages between two managers arrive in one
# direction only.
#
# `HeartbeatVouching` is pure. Its times are milliseconds of the caller's monotonic clock.


MAX_REPORTS = 64
"""How many reports may wait for the leader's acknowledgement. Older ones count as lost."""

MAX_BEATS = 32
"""How many recent heartbeats are kept of each agent."""


class HeartbeatVouching:
    """Tracks the reports of one manager, and the heartbeats that it has heard."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._sequence = 0
        self._reports: deque[tuple[int, int]] = deque(maxlen=MAX_REPORTS)
        self._known: dict[NodeId, int] = {}
        """For each other manager, the time of the last report that it has acknowledged."""
        self._heartbeats: dict[NodeId, deque[tuple[int, int]]] = {}

    def reporting(self, now_ms: int) -> int:
        """Note a new report of everything heard until now. Returns its number."""
        self._sequence += 1
        self._reports.append((self._sequence, now_ms))
        return self._sequence

    def confirmed(self, leader: NodeId, sequence: int) -> None:
        """Note that a leader has this report."""
        for number, at_ms in self._reports:
            if number == sequence:
                self._known[leader] = max(at_ms, self._known.get(leader, at_ms))

    def heard(self, node_id: NodeId, heartbeat: int, now_ms: int) -> None:
        """Note a heartbeat with this number."""
        if node_id in self._heartbeats or len(self._heartbeats) < MAX_NODES:
            heartbeats = self._heartbeats.setdefault(node_id, deque(maxlen=MAX_BEATS))
            heartbeats.append((heartbeat, now_ms))

    def forget(self, node_id: NodeId) -> None:
        """Forget a node whose session has ended. A new process of the node numbers its heartbeats
        anew."""
        self._heartbeats.pop(node_id, None)

    def vouched(self, node_id: NodeId, leader: NodeId | None) -> int:
        """Return the agent's newest heartbeat that the present leader knows of; 0 if there is
        none."""
        if leader is None:
            return 0
        until_ms = None if leader == self._me else self._known.get(leader, -1)
        heartbeats = self._heartbeats.get(node_id, ())
        return max(
            (n for n, at_ms in heartbeats if until_ms is None or at_ms <= until_ms), default=0
        )
