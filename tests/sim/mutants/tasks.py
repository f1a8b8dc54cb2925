"""Mistakes of agents and of the control loop; they show in whole worlds only."""

from typing import Any

import pytest

from meshswarm.agent.supervisor import Supervisor
from meshswarm.cluster import log_clock
from meshswarm.cluster.agents.sessions import AgentSessions
from meshswarm.cluster.consensus.proposals import Proposals
from meshswarm.cluster.log_clock import LogClock
from meshswarm.control.services.slots import Slot
from meshswarm.ids import Index, TaskId
from meshswarm.model.service import RuntimeKind
from meshswarm.store.assignments import AssignmentChange
from meshswarm.store.view import View


class _Hasty:
    """Proposals for sessions, which are opened without a look at what is committed."""

    def __init__(self, right: Proposals) -> None:
        self._driver, self.propose = right._driver, right.propose
        self.host_time_ms = right.host_time_ms

    async def read(self) -> View:
        return self._driver.feed.view


def believes_a_stale_manager(patch: pytest.MonkeyPatch) -> None:
    """A manager that lags tells an old full set, and the agent ignores what is newer."""
    begin, take = AgentSessions.__init__, Supervisor.assign

    def begin_hastily(sessions: AgentSessions, *arguments: Any) -> None:
        begin(sessions, *arguments)
        sessions._proposals = _Hasty(sessions._proposals)  # type: ignore[assignment]

    def assign(agent: Supervisor, change: AssignmentChange) -> None:
        agent._heard = Index(0)
        take(agent, change)

    patch.setattr(AgentSessions, "__init__", begin_hastily)
    patch.setattr(Supervisor, "assign", assign)


def forgets_what_it_finds(patch: pytest.MonkeyPatch) -> None:
    """An agent whose runtime answers late waits for a word on what it finds, for ever."""
    right = Supervisor._look

    def look(agent: Supervisor, kind: RuntimeKind, task_id: TaskId) -> None:
        index, agent._index = agent._index, Index(0)
        right(agent, kind, task_id)
        agent._index = index

    patch.setattr(Supervisor, "_look", look)


def lets_time_stand(patch: pytest.MonkeyPatch) -> None:
    """Log time waits for the managers' clocks where they were ahead earlier."""

    def now_ms(clock: LogClock) -> int:
        return max(clock._driver.feed.view.clock_ms, clock.agreed.now_ms())

    patch.setattr(LogClock, "now_ms", now_ms)


def believes_its_own_clock(patch: pytest.MonkeyPatch) -> None:
    """A manager does not compare its clock with those of the others."""
    patch.setattr(log_clock, "_nearest", lambda present, own, offsets: own)


def keeps_a_wrong_time(patch: pytest.MonkeyPatch) -> None:
    """The log's time stays ahead after the clocks are right again."""
    patch.setattr(log_clock, "correction", lambda *_, **__: None)


def starts_successors_at_once(patch: pytest.MonkeyPatch) -> None:
    """Nobody waits for a slot's last task to stop."""
    patch.setattr(Slot, "stopping", property(lambda slot: ()))
