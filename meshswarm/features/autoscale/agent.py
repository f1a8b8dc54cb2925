"""Measure the load of the tasks that the leader names, for autoscaling. Nothing is stored."""

import asyncio
import time
from collections.abc import Callable
from contextlib import suppress

from meshswarm.agent.last_line import quotable
from meshswarm.agent.runtimes.interface import Runtime, RuntimeFailure
from meshswarm.agent.serving.requests import MAX_TOGETHER
from meshswarm.agent.task_record import HeldState
from meshswarm.cluster.agents.node_method import NodeMethod
from meshswarm.errors import Unavailable
from meshswarm.formats import codec
from meshswarm.ids import TaskId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.autoscale import (
    COMMAND_METHOD,
    NUMBER_S,
    USAGE_METHOD,
    USAGE_S,
    CommandAnswer,
    CommandRequest,
    Usage,
    UsageAnswer,
    UsageRequest,
)


class LoadServer:
    """Registers its methods on the endpoint. `runtime_of` returns the runtime that has a task."""

    def __init__(self, endpoint: Endpoint, runtime_of: Callable[[TaskId], Runtime | None]) -> None:
        self._runtime_of = runtime_of
        serve_call(endpoint, USAGE_METHOD, self._usage)
        serve_call(endpoint, COMMAND_METHOD, self._command)

    def _running(self, task_id: TaskId) -> Runtime | None:
        """Return the task's runtime; None if the task does not run."""
        runtime = self._runtime_of(task_id)
        held = runtime.board.look(task_id) if runtime else None
        return runtime if held and held.state is HeldState.RUNNING else None

    async def _usage(self, request: Request) -> Reply:
        waiting = map(TaskId, codec.structure(request.body, UsageRequest, lenient=True).tasks)
        found: dict[str, Usage] = {}

        async def measure() -> None:
            for task_id in waiting:
                if (runtime := self._running(task_id)) is not None:
                    with suppress(RuntimeFailure):  # the leader counts the task as not measured
                        used = await runtime.stats(task_id)
                        found[task_id] = Usage(
                            at_ns=time.monotonic_ns(),
                            cpu_ns=used.cpu_ns,
                            memory_bytes=used.memory_bytes,
                        )

        with suppress(TimeoutError):  # report what was measured
            async with asyncio.timeout(USAGE_S), asyncio.TaskGroup() as group:
                for _ in range(MAX_TOGETHER):
                    group.create_task(measure(), name="measure load")
        return Reply(codec.unstructure(UsageAnswer(tasks=found)))

    async def _command(self, request: Request) -> Reply:
        wanted = codec.structure(request.body, CommandRequest, lenient=True)
        task_id = TaskId(wanted.task)
        runtime = self._running(task_id)
        if runtime is None:
            raise Unavailable("the task does not run")
        done = await runtime.execute(task_id, wanted.argv, NUMBER_S)
        last_line = quotable(done.output.strip().rpartition("\n")[2])
        return Reply(codec.unstructure(CommandAnswer(code=done.code, last_line=last_line)))


# Only managers may ask agents for the load of tasks.
METHODS = {USAGE_METHOD: NodeMethod(), COMMAND_METHOD: NodeMethod()}
