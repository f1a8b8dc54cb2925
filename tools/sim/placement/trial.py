"""Let time pass, and try out on a copy of the cluster what a loss or a remedy would lead to."""

from collections.abc import Callable

from meshswarm.reports.problems.problem import Problem
from tools.sim.checkers.problems import judged_problems
from tools.sim.placement.agents import Agents
from tools.sim.placement.cluster import Cluster
from tools.sim.placement.user import User

TICK_MS = 1_000
"""How long agents take to answer."""

QUIET_MS = 660_000
"""The cluster is at rest if nothing has changed for this long. It outlasts the leader's pauses."""


def advance(cluster: Cluster, agents: Agents, changed_ms: int, end_ms: int) -> bool:
    """Commit the agents' reports and return True, or else skip to the time of the next work."""
    if reports := agents.reports():
        cluster.now_ms += TICK_MS
        for report in reports:
            cluster.commit(report)
        return True
    # The leader asks for a pass every two seconds. Longer gaps save time.
    idle_ms = cluster.now_ms - max(cluster.view.clock_ms, changed_ms)
    wake_ms = max(cluster.wake_at_ms or end_ms, cluster.now_ms + 2 * idle_ms)
    cluster.now_ms = max(cluster.now_ms + TICK_MS, min(wake_ms, agents.due_ms or end_ms, end_ms))
    return False


class Trial:
    """A copy of a cluster at rest. Nothing that happens to it changes the story."""

    def __init__(self, cluster: Cluster, copy_s: int) -> None:
        self.cluster = cluster.copy()
        self._agents = Agents(self.cluster, copy_s)
        self.user = User(self.cluster, self._agents)

    def problems(self) -> list[Problem]:
        """Return the copy's present problems."""
        return judged_problems(self.cluster.view, self.cluster.now_ms)

    def reaches(self, goal: Callable[[], bool]) -> bool:
        """Let the cluster work until the goal holds. Return False if that takes `QUIET_MS`."""
        cluster, began_ms = self.cluster, self.cluster.now_ms
        while True:
            for _ in cluster.passes():
                pass
            if goal():
                return True
            if cluster.now_ms >= began_ms + QUIET_MS:
                return False
            advance(cluster, self._agents, began_ms, began_ms + QUIET_MS)
