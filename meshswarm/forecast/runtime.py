"""The runtime of a simulated host. Each operation takes time, and checkers are told of it."""

import random
from collections.abc import Callable
from functools import partial
from typing import Any, TypeVar

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.fake import FakeRuntime
from meshswarm.agent.task_record import Held, Prepare, Remove, Start, Stop
from meshswarm.forecast.clock import EventLoop
from meshswarm.forecast.hosts import Host
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.service import RuntimeKind
from meshswarm.store.assignments import Assignment

T = TypeVar("T")

ANSWERS_MS = 500
"""The longest time that a runtime takes to list its containers."""

Verb = Prepare | Start | Stop | Remove
"""The steps that a runtime carries out."""

Watcher = Callable[[NodeId, TaskId, Verb], None]
"""Called for each step at the moment when it takes effect."""


class SimCalls(Calls):
    """Runs blocking calls in virtual time instead of in threads."""

    def __init__(self, loop: EventLoop, name: str, width: int) -> None:
        self._loop = loop

    async def finish(self, work: Callable[..., T], *arguments: Any) -> T:
        """Return the result of `work`."""
        result: T = await self._loop.run_in_executor(None, work, *arguments)
        return result

    run = finish


class SimRuntime(FakeRuntime):
    """The runtime of one agent process. The tasks belong to the host, and outlive this process."""

    def __init__(
        self,
        host: Host,
        loop: EventLoop,
        rng: random.Random,
        watcher: Watcher,
        kind: RuntimeKind = RuntimeKind.PROCESS,
    ) -> None:
        super().__init__(host.wall_ms, kind)
        self._host, self._loop, self._rng, self._watcher = host, loop, rng, watcher
        host.runtime.board.listen(lambda task_id: self._loop.run(partial(self._see, task_id)))

    def _see(self, task_id: TaskId) -> None:
        held = self._host.runtime.board.look(task_id)
        if held is None:
            self.board.drop(task_id)
        elif held.runtime is self.kind:
            self.board.put(held)

    async def refresh(self) -> None:
        """Read which tasks the host has."""
        await self._loop.sleep(self._rng.randrange(ANSWERS_MS))
        for held in self._host.runtime.board.all():
            self._see(held.task_id)

    async def _take_half(self) -> None:
        """Wait for half the duration of an operation. Operations take effect halfway."""
        low, high = self._host.verb_ms
        await self._loop.sleep(self._rng.randrange(low, high + 1) // 2)

    async def _return(self) -> None:
        if not self._host.returns_at_once:
            await self._take_half()

    async def fetch(self, assignment: Assignment) -> None:
        """Get the task's image."""
        await self._take_half()
        await self._host.runtime.fetch(assignment)
        await self._return()

    async def prepare(self, assignment: Assignment) -> Held:
        """Create the task's container."""
        await self._take_half()
        self._watcher(self._host.id, assignment.task.id, Prepare(assignment=assignment))
        self._host.specs[assignment.task.id] = assignment.spec
        held = await self._host.runtime.prepare(assignment)
        await self._return()
        return held

    async def start(self, task_id: TaskId) -> Held:
        """Start the task's container."""
        await self._take_half()
        self._watcher(self._host.id, task_id, Start())
        held = await self._host.runtime.start(task_id)
        self._host.work(task_id)
        await self._return()
        return held

    async def stop(self, task_id: TaskId, *, kill: bool) -> None:
        """Stop the task. A stubborn task stops only with `kill`."""
        await self._take_half()
        self._watcher(self._host.id, task_id, Stop(kill=kill))
        await self._host.runtime.stop(task_id, kill=kill)
        await self._return()

    async def remove(self, task_id: TaskId) -> None:
        """Remove the task's container."""
        await self._take_half()
        self._watcher(self._host.id, task_id, Remove())
        await self._host.runtime.remove(task_id)
        await self._return()
