"""Run the containers of `meshswarm run`. Each exists only while its pipe is open.

*Invariant:* they have none of the labels of a task, so none of them is mistaken for one.
"""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.containers.one_off_spec import config_of, further_networks
from meshswarm.agent.runtimes.docker.containers.pipes import CODE_UNKNOWN, CommandPipe
from meshswarm.agent.runtimes.docker.containers.spec import PREFIX, links_of
from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.interface import Pipe, RuntimeFailure
from meshswarm.agent.task_record import Held
from meshswarm.ids import ClusterId, NodeId
from meshswarm.model.pipe import PipeRequest, WindowSize
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason

NAME_LABEL = f"{PREFIX}one_off"

END_POLL_S = 0.1
"""The pause between two looks at a container whose output has ended."""


class OneOffs:
    """This node's one-off containers in one engine."""

    def __init__(
        self, engine: Engine, changes: Calls, streams: Calls, cluster_id: ClusterId, node_id: NodeId
    ) -> None:
        self._engine, self._changes, self._streams = engine, changes, streams
        self._ours = {f"{PREFIX}cluster": cluster_id, f"{PREFIX}one_off_on": node_id}
        self._open: set[str] = set()

    @asynccontextmanager
    async def opened(
        self, held: Held, spec: TaskSpec | None, request: PipeRequest
    ) -> AsyncIterator[Pipe]:
        """Start a container like that of the task, and remove it when the block is left."""
        engine, change = self._engine, self._changes.finish
        task = await change(engine.inspect, held.runtime_id)
        if task is None:
            raise RuntimeFailure(Reason.START_FAILED, f"task {held.task_id} has no container here")
        name = f"{task['Name'].lstrip('/')}.run.{os.urandom(4).hex()}"
        is_fenced = (spec or held).stop_after_s is not None
        config = config_of(task, request, self._ours | {NAME_LABEL: name}, is_fenced=is_fenced)
        self._open.add(name)
        try:
            await change(engine.create, name, config, None)
            for network in further_networks(task, config):
                await change(engine.connect, network, name, {"Aliases": []})
            if spec is not None and (links := links_of(spec)):
                await change(engine.link, name, links)
            connection = await change(engine.attach, name, request)
            with ContainerPipe(engine, self._streams, name, connection) as pipe:
                await change(engine.start, name)
                if request.window is not None:
                    await pipe.resize(request.window)
                yield pipe
        finally:
            self._open.discard(name)
            await change(engine.remove, name, True)

    async def sweep(self) -> None:
        """Remove containers without a pipe, such as those of an agent that was killed."""
        ours = {"label": [f"{name}={text}" for name, text in self._ours.items()]}
        for container in await self._changes.run(self._engine.containers, ours):
            if container["Labels"][NAME_LABEL] not in self._open:
                await self._changes.run(self._engine.remove, container["Id"], True)


class ContainerPipe(CommandPipe):
    """A pipe to the first process of a container."""

    async def resize(self, window: WindowSize) -> None:
        """Resize the terminal; the engine tells the command."""
        await self._pool.run(self._engine.resize, self._made, window)

    async def end(self) -> int:
        """Wait for the container's end, and return its exit code."""
        while found := await self._pool.run(self._engine.inspect, self._made):
            if not found["State"]["Running"]:
                return int(found["State"]["ExitCode"])
            await asyncio.sleep(END_POLL_S)
        return CODE_UNKNOWN
