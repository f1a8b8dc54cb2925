"""Ask the agents for their use of processors and memory, while people look at the dashboard."""

import asyncio
import time
from collections.abc import Callable, Collection
from contextlib import suppress

from attrs import evolve

from meshswarm.actions.standby.takeovers import copy_statuses
from meshswarm.actions.vitals import requests_now
from meshswarm.answers import NodeStats, leader_of
from meshswarm.api.backend import LOCAL_ADMIN, Backend
from meshswarm.api.dashboard.drawing import (
    Kind,
    Subject,
)
from meshswarm.api.dashboard.lists.choice import LISTS
from meshswarm.api.dashboard.models.usage import KEPT_MS, Usage, Week, week_of, with_round
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError
from meshswarm.formats import codec
from meshswarm.ids import NodeId, ServiceId
from meshswarm.mesh.peers import Lane
from meshswarm.model.node import NodeState
from meshswarm.model.vitals import WEEK, Point
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.view import View

LEAST_PAUSE_S = 1.0
OPEN_PAUSE_S = 5.0
CLOSED_PAUSE_S = 30.0
"""The pauses between rounds: for a new page, while pages are open, and for an hour after that."""

NODES_PER_S = 10
TASKS_PER_S = 500
"""The pace of a round. It keeps the cost for the manager the same at any size."""

ANSWER_S = 4.0

MAX_REMEMBERED = 256
"""How many services and hosts are measured task by task: those that were looked at last."""


class Measurer:
    """Measures all hosts, and the tasks of the services and hosts whose pages were opened."""

    def __init__(self, backend: Backend, subjects: Callable[[], Collection[Subject]]) -> None:
        self.usage = Usage()
        self._backend = backend
        self._subjects = subjects
        self._seen: dict[tuple[Kind, str], float] = {}
        """When each page was last open, the latest last."""
        self._hurried = 0
        """The number of rounds that follow after the least pause. Processor time takes two."""
        self._woken = asyncio.Event()

    def note(self, subject: Subject) -> None:
        """Note that a page is open."""
        if subject.kind is Kind.TOP or subject.kind.value in LISTS:
            return
        if self._seen.pop((subject.kind, subject.name), None) is None:
            self._hurried = 2
            self._woken.set()
        self._seen[subject.kind, subject.name] = time.monotonic()
        if len(self._seen) > MAX_REMEMBERED:
            del self._seen[next(iter(self._seen))]

    async def run(self) -> None:
        """Measure until cancelled."""
        while True:
            self._woken.clear()
            oldest = time.monotonic() - KEPT_MS / 1_000
            self._seen = {page: at for page, at in self._seen.items() if at >= oldest}
            if not self._seen:
                self.usage = Usage()
                await self._woken.wait()
                continue
            self._hurried = max(0, self._hurried - 1)
            await self._round()
            await self._pause()
            for subject in self._subjects():
                if (subject.kind, subject.name) in self._seen:
                    self.note(subject)

    async def _pause(self) -> None:
        paused_s = 0.0
        while paused_s < (OPEN_PAUSE_S if self._subjects() else CLOSED_PAUSE_S):
            await asyncio.sleep(LEAST_PAUSE_S)
            paused_s += LEAST_PAUSE_S
            if self._hurried:
                return

    async def _round(self) -> None:
        view, client = self._backend.view, self._backend.client_of(LOCAL_ADMIN)
        services, detailed = await asyncio.to_thread(targets, view, list(self._seen))
        answers: dict[NodeId, NodeStats] = {}

        async def ask(node_id: NodeId) -> None:
            with suppress(MeshswarmError, TimeoutError):  # the pages show a dash for this host
                async with asyncio.timeout(ANSWER_S):
                    answers[node_id] = await client.stats(node_id, tasks=node_id in detailed)

        async with asyncio.TaskGroup() as calls:
            for node in view.nodes.values():
                if node.state in (NodeState.READY, NodeState.UNSTABLE):
                    calls.create_task(ask(node.id), name=f"measure {node.name}")
                    tasks = len(view.tasks_by_node.get(node.id, ())) if node.id in detailed else 0
                    await asyncio.sleep(1 / NODES_PER_S + tasks / TASKS_PER_S)
        usage = await asyncio.to_thread(with_round, self.usage, view, answers, services, now_ms())
        copies = await copy_statuses(client, view) if services else {}
        requests, weeks = await requests_now(client, view), await self._weeks(client)
        managers = await client.statuses()
        usage = evolve(usage, answers=managers if leader_of(managers) else ())
        self.usage = evolve(usage, copies=copies, requests=requests, weeks=weeks)

    async def _weeks(self, client: Client) -> dict[str, Week]:
        """Return the week of each open page that has points."""
        weeks, kinds = {}, {Kind.SERVICE: "service", Kind.HOST: "node"}
        for subject in {f"{kinds[x.kind]}/{x.name}" for x in self._subjects() if x.kind in kinds}:
            data = b"".join((await client.call(Lane.DATA, WEEK, subject)).payloads)
            if points := await asyncio.to_thread(codec.decode, data, list[Point]):
                weeks[subject] = await asyncio.to_thread(week_of, points)
        return weeks


def targets(view: View, pages: Collection[tuple[Kind, str]]) -> tuple[set[ServiceId], set[NodeId]]:
    """Return the services of these pages, and the nodes whose tasks they show."""
    services = {view.service_ids.get(name) for kind, name in pages if kind is Kind.SERVICE}
    nodes = {view.node_ids.get(name) for kind, name in pages if kind is Kind.HOST}
    for service_id in filter(None, services):
        tasks = (view.tasks[task_id] for task_id in view.tasks_by_service.get(service_id, ()))
        nodes.update(task.node_id for task in tasks if task.is_live)
    return set(filter(None, services)), set(filter(None, nodes))
