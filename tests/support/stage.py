"""A real manager and HTTP server whose dashboard shows an invented cluster."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.answers import TaskLines
from meshswarm.api import app
from meshswarm.api.backend import Backend
from meshswarm.api.dashboard import live
from meshswarm.api.dashboard.models.survey import Quorum
from meshswarm.api.dashboard.models.usage import Usage
from meshswarm.errors import Unavailable
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.view import View
from tests.support.clusters_shown import LED, Sketch, usage_of
from tests.support.http_api import serving
from tests.support.managers import Manager, managers
from tests.support.shop_shown import SURVIVES


class Stage:
    """Stands for the manager's view, its quorum, its agents and the verdicts."""

    def __init__(self, manager: Manager, backend: Backend) -> None:
        self.manager, self.backend, self.feed = manager, backend, backend.feed
        self.settings = backend.settings
        self.view, self.quorum, self.usage = View(), LED, Usage()
        self.written: list[str] = []
        """The lines that each task has written."""
        self.following = 0
        self.dashboard = live.Dashboard(self)
        self.dashboard.measurer = self.dashboard.judge = self
        self.verdicts = {}

    def show(self, sketch: Sketch, quorum: Quorum = LED, rounds: int = 2) -> None:
        self.view, self.quorum = sketch.view(), quorum
        self.usage = usage_of(self.view, rounds)
        self.verdicts = SURVIVES if self.view.volume_sets else {}

    def note(self, subject: object) -> None:
        """As the measurer: the measurements are given."""

    async def run(self) -> None:
        await asyncio.Event().wait()

    def client_of(self, caller: object) -> Stage:
        return self

    async def reach(self, node_id: str) -> object:
        raise Unavailable(f"no session with {node_id}")

    async def task_logs(self, task_id: str, **_: object) -> AsyncIterator[TaskLines]:
        self.following += 1
        try:
            first_ms = now_ms() - 5_000 + sum(task_id.encode()) * 37 % 900
            times = tuple(first_ms + 1_013 * number for number in range(len(self.written)))
            if self.view.tasks[task_id].is_live:
                yield TaskLines(stream="stdout", times=times, lines=tuple(self.written))
                await asyncio.Event().wait()
        finally:
            self.following -= 1


@asynccontextmanager
async def staged(tmp_path: Path, **http: object) -> AsyncIterator[Stage]:
    async with (
        managers(tmp_path, count=1) as cluster,
        serving(cluster.members[0], **http) as backend,
    ):
        own = backend.settings
        backend.settings = evolve(own, cluster=evolve(own.cluster, name="home"))
        stage = Stage(cluster.members[0], backend)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(app, "Dashboard", lambda _: stage.dashboard)
            patch.setattr(live, "quorum_of", lambda _: stage.quorum)
            patch.setattr(live, "LOOK_S", 0.02)
            patch.setattr(live, "REST_AFTER_NEWS", 0)
            patch.setattr(live, "REST_AFTER_TIME", 0)
            yield stage
