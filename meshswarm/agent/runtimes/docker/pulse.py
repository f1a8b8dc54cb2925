"""Notice an engine that is stopped, hangs or keeps crashing, and do without it.

Containers are processes of this host. So the node can see whether they live, and can stop them,
even if their engine does not answer. That is what lets a database leave such a host without a loss.
"""

import asyncio
import os
from collections import deque
from collections.abc import Sequence
from contextlib import suppress

from attrs import evolve

from meshswarm.agent.fence.processes import Finder
from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.interface import Board, RuntimeFailure
from meshswarm.agent.runtimes.procfs import Mark
from meshswarm.agent.task_record import Exit, Held, HeldState
from meshswarm.model.node_condition import ConditionKind, NodeCondition
from meshswarm.model.task import Reason

TICK_S = 1.0
"""Times are counted in ticks, so that a pause of this process is not blamed on the engine."""

ASK_TICKS, TRAITS_TICKS = 2, 30
UNHEALTHY_TICKS = 10
"""An engine is unhealthy after this many ticks without an answer. A restart takes fewer."""

CRASHES, CRASH_TICKS = 3, 60
"""It is also unhealthy while it has ended this often within this many ticks."""

SILENT = NodeCondition(ConditionKind.ENGINE, "its engine does not answer")
CRASHING = NodeCondition(ConditionKind.ENGINE, "its engine keeps restarting")

_GONE = Exit(code=None, message="it ended while its engine did not answer")


class Pulse:
    """Keeps the `condition` of the board, and the state of its tasks while the engine is silent."""

    def __init__(self, engine: Engine, board: Board) -> None:
        self._is_doubted = False
        """Whether a call has hung. The next question is then one that needs containerd too."""
        self._engine, self._board = engine, board
        self._questions, self._looks = Calls("docker-pulse", 1), Calls("docker-processes", 1)
        self._version = ""
        """The answer to the last call of `version`; "" if that got none."""
        self._tick = 0
        self._asked_at: int | None = None
        """The tick of the first question since the engine's last answer."""
        self._crashes: deque[int] = deque(maxlen=CRASHES)
        self._signalled: set[str] = set()
        self._sought = ""
        """The last container whose processes were sought, to learn whether any can be seen."""

    async def run(self) -> None:
        """Watch the engine until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_asking(), name="docker pulse")
            while True:
                await asyncio.sleep(TICK_S)
                self._tick += 1
                await self._judge()

    def note_restart(self) -> None:
        """Note that the engine has ended its stream of events, as it does when it ends."""
        self._crashes.append(self._tick)

    async def version(self, calls: Calls, timeout_s: float) -> str:
        """Ask for the engine's version. Raises `RuntimeFailure`, which withdraws the runtime.

        A busy or restarting engine may miss one question, as long as it is not unhealthy.
        """
        known, self._version = self._version, ""
        try:
            self._version = await self._ask_version(calls, timeout_s)
        except RuntimeFailure:
            if not known or self._symptom():
                raise
        return self._version or known

    async def _ask_version(self, calls: Calls, timeout_s: float) -> str:
        try:
            async with asyncio.timeout(timeout_s):
                return await calls.run(self._engine.version)
        except TimeoutError:
            self._is_doubted = True
            message = f"the Docker engine did not answer within {timeout_s:g} s"
            raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, message) from None

    async def _keep_asking(self) -> None:
        read_at = 0
        while True:
            self._asked_at = self._tick if self._asked_at is None else self._asked_at
            is_thorough = self._is_doubted
            with suppress(RuntimeFailure):  # the silence goes on
                await self._questions.run(
                    self._engine.version if is_thorough else self._engine.ping
                )
                self._asked_at = None
                self._is_doubted &= not is_thorough
                if self._tick - read_at >= TRAITS_TICKS:
                    read_at = self._asked_at = self._tick
                    await self._questions.run(self._engine.read_traits)
                    self._asked_at = None
            await asyncio.sleep(TICK_S * (ASK_TICKS if self._asked_at is None else 1))

    async def _judge(self) -> None:
        board, symptom = self._board, self._symptom()
        if board.sees_tasks and not (symptom or board.silence or board.condition):
            return
        running = [held for held in board.all() if held.state is HeldState.RUNNING]
        if not board.sees_tasks and running and running[0].runtime_id != self._sought:
            self._sought = running[0].runtime_id
            board.sees_tasks = os.geteuid() == 0 and any((await self._find(running)).values())
        if symptom is SILENT:
            board.note_silence("the Docker engine does not answer")
        gone = await self._gone(running) if symptom or board.silence else []
        if symptom is None or board.condition or gone or not self._is_harmless(running):
            board.condition = symptom
        for held in gone if board.silence else ():
            # An engine that only restarts will tell the exit code.
            if board.condition or held.runtime_id in self._signalled:
                board.put(evolve(held, state=HeldState.EXITED, exit=_GONE))
        self._signalled &= {held.runtime_id for held in running}

    def _symptom(self) -> NodeCondition | None:
        if self._asked_at is not None and self._tick - self._asked_at >= UNHEALTHY_TICKS:
            return SILENT
        is_often = len(self._crashes) == CRASHES and self._tick - self._crashes[0] < CRASH_TICKS
        return CRASHING if is_often else None

    def _is_harmless(self, running: Sequence[Held]) -> bool:
        """Return whether the engine has left its containers running, and none waits to start."""
        wanted = {task_id for tasks in (self._board.places() or {}).values() for task_id in tasks}
        is_whole = bool(running) and not any(
            held.state is not HeldState.RUNNING for held in map(self._board.look, wanted) if held
        )
        return self._engine.restores_live and self._board.sees_tasks and is_whole

    async def _gone(self, running: Sequence[Held]) -> list[Held]:
        found = await self._find(running) if self._board.sees_tasks else None
        return [held for held in running if found is not None and not found[held.runtime_id]]

    async def _find(self, tasks: Sequence[Held]) -> dict[str, list[Mark]]:
        return await self._looks.run(Finder().find, {held.runtime_id for held in tasks}, 0)

    async def signal(self, held: Held, name: str) -> None:
        """Send a signal to the container's first process, without the engine."""
        self._signalled.add(held.runtime_id)
        try:
            for mark in (await self._find([held]))[held.runtime_id][:1]:
                procfs.send(mark, procfs.signal_number(name))
        except OSError as error:
            raise RuntimeFailure(Reason.STOP_FAILED, f"it cannot be signalled: {error}") from error
