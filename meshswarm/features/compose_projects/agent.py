"""Hand a project of Compose over to the cluster, or give it back.

*Invariant:* only containers with the labels of the named project are touched, and none of them is
started while this node knows a task of the stack.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Iterable
from contextlib import closing, suppress
from pathlib import Path

from attrs import evolve

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.errors import Conflict, MeshswarmError, Unavailable, first_of
from meshswarm.features.compose_projects.engine import ProjectEngine, Writer
from meshswarm.features.compose_projects.messages import (
    HALT,
    LOOK,
    REMOVE,
    RESUME,
    Handover,
    OldContainer,
    Question,
)
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call, serve_stream
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.node import NodeDescription

log = logging.getLogger(__name__)

LATE_S = 5.0
"""How long a deploy may still arrive here after its client has gone."""

LOOK_S = 1.0
"""How long a description of the node waits for the engine's list of containers."""

RESUME_TRIES = 40
PAUSE_S = 0.5
"""The stack's tasks and ports leave the node a moment after its removal."""

MAX_WRITERS = 16
"""How many containers of Compose each list of a node's description has at most."""

MAX_HANDOVERS = 16
"""How many projects may move in at once."""


class Projects:
    """Answers the calls of `messages`. `has_stack` says whether the cluster runs a stack, or
    returns None until the node knows. `file` keeps the handovers for the next agent."""

    def __init__(
        self,
        engine: ProjectEngine,
        has_stack: Callable[[str], bool | None],
        file: Path,
        files_obstacle: Callable[[], str],
    ) -> None:
        self._engine, self._has_stack, self._file = engine, has_stack, file
        self._files_obstacle = files_obstacle
        self._calls = Calls("compose", MAX_HANDOVERS)
        self._looks = Calls("second writers", 1)  # a mount that hangs must not block handovers
        self._writers: list[Writer] = []
        self._halted: dict[str, Handover] = {}
        """The projects whose client has neither resumed nor removed the containers."""
        self._abandoned: asyncio.Queue[Handover] = asyncio.Queue(MAX_HANDOVERS)
        with suppress(FileNotFoundError, codec.Undecodable):
            for handover in codec.decode(file.read_bytes(), list[Handover], lenient=True):
                self._halted[handover.project] = handover
                self._abandoned.put_nowait(handover)

    def serve(self, endpoint: Endpoint) -> None:
        """Answer the managers on this endpoint."""
        serve_call(endpoint, LOOK, self._look)
        serve_stream(endpoint, HALT, self._halt)
        serve_call(endpoint, RESUME, self._answer_resume)
        serve_call(endpoint, REMOVE, self._remove)

    async def described(self, facts: NodeDescription) -> NodeDescription:
        """Return the description with the containers in which Compose runs a stack's services."""
        if not facts.engine_version:
            return facts
        with suppress(TimeoutError, MeshswarmError):  # the last answer holds until the next look
            async with asyncio.timeout(LOOK_S):
                self._writers = await self._looks.run(self._engine.writers)
        second = [writer for writer in self._writers if writer.is_second]
        others = (x for x in self._writers if not x.is_second and x.project not in self._halted)
        doubles = [writer for writer in others if self._has_stack(writer.project)]
        return evolve(
            facts,
            second_writers={writer.name: writer.service for writer in second[:MAX_WRITERS]},
            compose_doubles={writer.name: writer.service for writer in doubles[:MAX_WRITERS]},
        )

    async def run(self) -> None:
        """Until cancelled, restart each halted project whose client left before deploying."""
        with closing(self._engine):
            while True:
                handover = await self._abandoned.get()
                await asyncio.sleep(LATE_S)
                if self._halted.get(handover.project) is handover:
                    await self._give_back(handover)

    async def _give_back(self, handover: Handover) -> None:
        while self._has_stack(handover.project) is None:  # noqa: ASYNC110 - no event tells of it
            await asyncio.sleep(PAUSE_S)
        try:
            if not self._has_stack(handover.project):
                await self._resume(handover)
        except MeshswarmError as error:
            log.error("project=%s does not start again: %s", handover.project, error.message)
        self._forget(handover)

    def _forget(self, handover: Handover) -> None:
        if self._halted.pop(handover.project, None) is not None:
            self._save()

    def _save(self) -> None:
        if self._halted:
            replace_file(self._file, codec.encode(list(self._halted.values())))
        else:
            self._file.unlink(missing_ok=True)

    async def _look(self, request: Request) -> Reply:
        question = codec.structure(request.body, Question, lenient=True)
        sight = await self._calls.run(self._engine.sight, question)
        if question.project:
            sight = evolve(sight, files_obstacle=await self._calls.run(self._files_obstacle))
        return Reply(None, (codec.encode(sight),))

    async def _halt(self, request: Request) -> AsyncIterator[Chunk]:
        handover = await self._checked(request)
        if len(self._halted) >= MAX_HANDOVERS:
            raise Unavailable(f"{MAX_HANDOVERS} projects are moving in", hint="try again later")
        if handover.project in self._halted:
            raise Conflict(f"another `up` is moving {handover.project} in", hint="wait for its end")
        self._halted[handover.project] = handover
        try:
            self._save()
            for wave in reversed(handover.waves):
                await self._each(self._engine.halt, wave)
            yield Chunk()
            await asyncio.Event().wait()
        finally:
            if not any(container.is_running for wave in handover.waves for container in wave):
                self._forget(handover)
            if self._halted.get(handover.project) is handover:
                self._abandoned.put_nowait(handover)

    async def _answer_resume(self, request: Request) -> Reply:
        handover = await self._checked(request)
        await self._resume(handover)
        self._forget(handover)
        return Reply(None)

    async def _resume(self, handover: Handover) -> None:
        for tries_left in reversed(range(RESUME_TRIES)):
            try:
                if self._has_stack(handover.project):
                    raise Conflict(f"the stack {handover.project} still runs")
                for wave in handover.waves:
                    await self._each(self._engine.resume, wave)
                return
            except MeshswarmError:
                if not tries_left:
                    raise
            await asyncio.sleep(PAUSE_S)

    async def _remove(self, request: Request) -> Reply:
        handover = await self._checked(request)
        self._forget(handover)
        await self._each(
            self._engine.discard, [container for wave in handover.waves for container in wave]
        )
        return Reply(None)

    async def _checked(self, request: Request) -> Handover:
        """Return the request. Raises `Conflict` unless it names the project's containers."""
        handover: Handover = codec.structure(request.body, Handover, lenient=True)
        present = await self._calls.run(self._engine.of_project, handover.project)
        if {container.id for container in present} != {
            container.id for wave in handover.waves for container in wave
        }:
            raise Conflict(f"the containers of the project {handover.project} have changed")
        return handover

    async def _each(
        self, work: Callable[[OldContainer], None], wave: Iterable[OldContainer]
    ) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                for container in wave:
                    group.create_task(
                        self._calls.finish(work, container), name=f"move {container.name}"
                    )
        except ExceptionGroup as errors:
            raise first_of(errors) from errors
