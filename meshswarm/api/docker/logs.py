"""Stream the output of a service's tasks, or of one task, in Docker's frames."""

import asyncio
import re
from collections.abc import Callable, Iterable
from contextlib import aclosing

from starlette.requests import Request
from starlette.responses import Response, StreamingResponse
from starlette.types import Send

from meshswarm.answers import TaskLines
from meshswarm.api.access import LOOKING
from meshswarm.api.docker.bodies import time_text
from meshswarm.api.docker.endpoint import client_for, endpoint, flag, instant_ms, state_for
from meshswarm.api.docker.services import named_service
from meshswarm.api.docker.tasks import named_task
from meshswarm.api.exchange import Unclassified, backend_of
from meshswarm.errors import Invalid, MeshswarmError, NotFound
from meshswarm.ids import TaskId
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Task
from meshswarm.reports.tasks import may_have_written
from meshswarm.store.view import Table, View

MAX_FOLLOWED = 48
"""How many tasks one request follows at a time. It is below a node's limit of streams to a peer."""

READ_TOGETHER = 8
"""How many further tasks are read at a time: those that have ended, or all without `follow`."""

LOOK_S = 0.25
"""The least time between two looks for new tasks."""

_STREAMS = {"stdout": 1, "stderr": 2}
_DAEMON = 3
"""The stream whose first frame ends the client with that error."""

Choice = Callable[[View], Iterable[TaskId] | None]
"""Returns the tasks to read; None once no further task can come."""


async def service_logs(request: Request) -> Response:
    """Answer with the output of all tasks of a service."""
    view = await state_for(request)
    service = named_service(request, view, to_act=False)

    def choice(newer: View) -> Iterable[TaskId] | None:
        return newer.tasks_by_service.get(service.id, ()) if service.id in newer.services else None

    return _Logs(request, service.spec.task, choice)


async def task_logs(request: Request) -> Response:
    """Answer with the output of one task."""
    view = await state_for(request)
    task = named_task(view, request.path_params["id"])
    return _Logs(request, view.spec_of(task).task, lambda _: [task.id], is_single=True)


class _Logs(StreamingResponse):
    """Sends lines as they come. As in Swarm, only the lines of one task are in order."""

    def __init__(
        self, request: Request, spec: TaskSpec, choice: Choice, *, is_single: bool = False
    ) -> None:
        self._request, self._choice, self._is_single = request, choice, is_single
        self._client = client_for(request, LOOKING)
        self._streams = [name for name in _STREAMS if flag(request, name)]
        if not self._streams:
            raise Invalid("Bad parameters: you must choose at least one stream")
        tail = request.query_params.get("tail") or "all"
        if not re.fullmatch(r"all|[0-9]{1,18}", tail):
            raise Unclassified('tail value must be a positive integer or "all"')
        self._tail = int(tail) if tail.isdecimal() else None
        self._since_ms = instant_ms(request, "since")
        self._follows, self._is_raw = flag(request, "follow"), bool(spec.options.get("tty"))
        self._following = asyncio.Semaphore(MAX_FOLLOWED)
        self._reading = asyncio.Semaphore(READ_TOGETHER)
        self._missing: list[str] = []
        kind = "raw" if self._is_raw else "multiplexed"
        super().__init__((), media_type=f"application/vnd.docker.{kind}-stream")

    async def stream_response(self, send: Send) -> None:
        """Read all tasks. Starlette cancels this when the client hangs up."""
        self._send = send
        await send({"type": "http.response.start", "status": 200, "headers": self.raw_headers})
        async with asyncio.TaskGroup() as readers:
            await self._start(readers)
        if self._missing:
            reasons = "; ".join(list(dict.fromkeys(self._missing))[:10])
            await self._write(self._frame(_DAEMON, f"incomplete log stream: {reasons}\n"))
        await send({"type": "http.response.body", "body": b""})

    async def _start(self, readers: asyncio.TaskGroup) -> None:
        """Start a reader for each task that has begun; with `follow`, also for later ones."""
        begun: set[TaskId] = set()
        tables = frozenset({Table.TASKS, Table.SERVICES})
        with backend_of(self._request).feed.watching(tables) as watch:
            while (chosen := self._choice(view := watch.take()[0])) is not None:
                tasks = [view.tasks[task_id] for task_id in chosen if task_id in view.tasks]
                begun &= {task.id for task in tasks}
                fresh = [task for task in tasks if may_have_written(task) and task.id not in begun]
                for task in sorted(fresh, key=lambda task: (task.is_live, task.created_at_ms)):
                    begun.add(task.id)
                    await self._start_one(readers, view, task)
                is_over = self._is_single and (begun or not any(task.is_live for task in tasks))
                if not self._follows or is_over:
                    return
                await asyncio.sleep(LOOK_S)
                await watch.wait()

    async def _start_one(self, readers: asyncio.TaskGroup, view: View, task: Task) -> None:
        if task.node_id is None:
            return  # its container is gone with its node
        follows = self._follows and not task.status.state.is_terminal
        permits = self._following if follows else self._reading
        if follows and permits.locked():
            await self._tell(task, f"{MAX_FOLLOWED} tasks are followed, the limit")
            return
        await permits.acquire()
        node = view.nodes.get(task.node_id)
        reader = readers.create_task(self._read(node, task, follows), name=f"logs of {task.id}")
        reader.add_done_callback(lambda _: permits.release())

    async def _read(self, node: Node | None, task: Task, follows: bool) -> None:
        lines = self._client.task_logs(
            task.id, follow=follows, tail=self._tail, since_ms=self._since_ms
        )
        try:
            if node is None or node.state is NodeState.DOWN:
                await self._tell(task, f"node {node.name if node else task.node_id} is down")
                return
            async with aclosing(lines) as chunks:
                async for chunk in chunks:
                    if chunk.stream in self._streams:
                        await self._write(self._frames(task, chunk))
        except MeshswarmError as error:
            if task.is_live or not isinstance(error, NotFound):  # old containers are removed
                await self._tell(task, error.message)

    async def _tell(self, task: Task, why: str) -> None:
        """Tell the client of missing output: at once with `follow`, otherwise at the end."""
        if not self._follows:
            self._missing.append(why)
            return
        line = TaskLines(stream="stderr", lines=(f"meshswarm: no log of this task: {why}",))
        await self._write(self._frames(task, line))

    def _frames(self, task: Task, chunk: TaskLines) -> bytes:
        """Return one frame for each line, which Docker's command line relies on."""
        details = ""
        if flag(self._request, "details"):
            ids = {"node": task.node_id, "service": task.service_id, "task": task.id}
            details = (
                ",".join(f"com.docker.swarm.{key}.id={value}" for key, value in ids.items()) + " "
            )
        has_times, frames = flag(self._request, "timestamps"), []
        times = chunk.times or (chunk.at_ms,) * len(chunk.lines)
        for at_ms, line in zip(times, chunk.lines, strict=True):
            if at_ms is None or at_ms >= (self._since_ms or 0):
                at = f"{time_text(at_ms or task.status.since_ms)} " if has_times else ""
                frames.append(self._frame(_STREAMS[chunk.stream], f"{at}{details}{line}\n"))
        return b"".join(frames)

    def _frame(self, stream: int, text: str) -> bytes:
        data = text.encode(errors="replace")
        return data if self._is_raw else bytes((stream, 0, 0, 0)) + len(data).to_bytes(4) + data

    async def _write(self, data: bytes) -> None:
        await self._send({"type": "http.response.body", "body": data, "more_body": True})


ROUTES = (
    endpoint("GET", "/services/{id}/logs", service_logs),
    endpoint("GET", "/tasks/{id}/logs", task_logs),
)
