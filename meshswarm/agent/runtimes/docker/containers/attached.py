"""Let a task of `meshswarm run` live only while its client is attached.

*Invariant:* such a task never starts without a client, so its command runs at most once.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.containers.one_off import ContainerPipe
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.interface import Board, Pipe, RuntimeFailure
from meshswarm.agent.task_record import Held, HeldState
from meshswarm.ids import TaskId
from meshswarm.model.pipe import PipeRequest
from meshswarm.model.task import Reason

CLIENT_S = 30.0
"""How long a prepared task waits for its client."""

LOOK_S = 0.02


class AttachedTasks:
    """This node's tasks with `is_one_off`."""

    def __init__(self, engine: Engine, changes: Calls, streams: Calls, board: Board) -> None:
        self._engine, self._changes, self._streams, self._board = engine, changes, streams, board
        self._attached: set[TaskId] = set()

    def has(self, task_id: TaskId) -> bool:
        """Return whether this is a task of `run`."""
        spec = self._board.spec_of(task_id)
        return spec is not None and spec.is_one_off

    async def await_client(self, task_id: TaskId) -> None:
        """Return once the task may start. Raises `RuntimeFailure` if its client does not come."""
        if not self.has(task_id):
            return
        for _ in range(round(CLIENT_S / LOOK_S)):
            if task_id in self._attached:
                return
            await asyncio.sleep(LOOK_S)
        raise RuntimeFailure(Reason.START_FAILED, "the client of `run` has gone")

    @asynccontextmanager
    async def opened(self, held: Held, request: PipeRequest) -> AsyncIterator[Pipe]:
        """Attach to the task's container, and kill it when the block is left."""
        engine, change, container = self._engine, self._changes.finish, held.runtime_id
        if held.state is not HeldState.CREATED or held.task_id in self._attached:
            raise RuntimeFailure(Reason.START_FAILED, "this task belongs to another `run`")
        connection = await change(engine.attach, container, request)
        self._attached.add(held.task_id)
        try:
            with ContainerPipe(engine, self._streams, container, connection) as pipe:
                if await self._board.started(held.task_id) is None:
                    raise RuntimeFailure(Reason.START_FAILED, "its container has not started")
                if request.window is not None:
                    await pipe.resize(request.window)
                yield pipe
        finally:
            self._attached.discard(held.task_id)
            await change(engine.signal, container, "SIGKILL")

    async def sweep(self) -> None:
        """Kill the tasks that run without a client, as after a restart of the agent."""
        for held in (held for held in self._board.all() if held.state is HeldState.RUNNING):
            if self.has(held.task_id) and held.task_id not in self._attached:
                await self._changes.run(self._engine.signal, held.runtime_id, "SIGKILL")
