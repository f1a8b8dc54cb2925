"""Run health checks at their `start_interval` for engines that do not support it (before version
25).

Such an engine checks for the first time after a full `interval`. Until then, and within the start
period, the agent runs the same command. Once it succeeds the container is healthy, and the engine
continues the checks. After a restart of the agent, only the engine checks.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from meshswarm.agent.probes import verdicts as probes
from meshswarm.agent.runtimes.docker.background import Background, outcome_of
from meshswarm.agent.runtimes.docker.engine.connection import Traits
from meshswarm.agent.runtimes.docker.watch import Watch
from meshswarm.agent.runtimes.interface import Board, Executed
from meshswarm.agent.task_record import Held, HeldState
from meshswarm.ids import TaskId
from meshswarm.model.probe import CommandCheck, Probe
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Health

Execute = Callable[[TaskId, Sequence[str], float], Awaitable[Executed]]


class EarlyChecks:
    """Runs the early checks. `execute` runs a command beside a task."""

    def __init__(
        self, board: Board, watch: Watch, execute: Execute, background: Background
    ) -> None:
        self._board, self._watch, self.execute = board, watch, execute
        self._background = background
        self._wanted: dict[TaskId, Probe] = {}

    def want(self, task_id: TaskId, spec: TaskSpec, traits: Traits) -> None:
        """Note a task that is being prepared, if its engine does not support its start interval."""
        check = probes.check_of(spec)
        if check is None or traits.knows_start_interval:
            return
        if check.start_period_s and check.start_interval_s < check.interval_s:
            self._wanted[task_id] = probes.probe_of(check)

    def begin(self, held: Held) -> None:
        """Check a container that was just started, if its task was noted."""
        probe = self._wanted.pop(held.task_id, None)
        if probe is not None:
            self._background.begin(f"early {held.task_id}", self._check, held, probe)

    def forget(self, task_id: TaskId) -> None:
        """Forget a task that was removed, maybe without ever having been started."""
        self._wanted.pop(task_id, None)

    async def _check(self, begun: Held, probe: Probe) -> None:
        now_s = asyncio.get_running_loop().time
        state = probes.first(now_s())
        assert isinstance(probe.check, CommandCheck)
        while now_s() < state.started_s + probe.start_period_s:
            await asyncio.sleep(max(0.0, probes.due_s(probe, state) - now_s()))
            held = self._board.look(begun.task_id)
            if held is None or held.runtime_id != begun.runtime_id:
                return
            if held.state is not HeldState.RUNNING or held.health is not Health.STARTING:
                return
            done = await outcome_of(self.execute(held.task_id, probe.check.argv, probe.timeout_s))
            state = probes.after_check(
                probe, state, is_well=done.code == 0, output=done.output, now_s=now_s()
            )
            if state.health is Health.HEALTHY:
                self._watch.note_well(held.task_id, held.runtime_id)
                return
