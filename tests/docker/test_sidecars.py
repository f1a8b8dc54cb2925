"""A container that shares another one's namespaces has the new ones once that was replaced."""

import asyncio
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.agent.files.file_store import FileStore
from meshswarm.agent.saved.state_file import MemoryFile
from meshswarm.agent.supervisor import Supervisor
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.service import Dependency, RuntimeKind, Service
from meshswarm.model.task import Task, TaskStatus
from meshswarm.store.assignments import SentAssignments
from meshswarm.store.commands import Command, PutService, ReportTasks, TaskReport
from tests.agent.assignments import NODE
from tests.docker.ground import DockerGround
from tests.support.builders import commit, node, service, view
from tests.support.deciding import carried_out, decided
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.docker

SERVES = "mkdir /www; echo {} > /www/name; exec httpd -f -p 127.0.0.1:8080 -h /www"
ASKS = ("wget", "-q", "-O", "-", "http://127.0.0.1:8080/name")


class Cluster:
    """One node with a real engine, and controllers that decide for it."""

    def __init__(self, ground: DockerGround, folder: Path, *services: Service) -> None:
        self.runtime = ground.runtime()
        self._news: list[tuple[TaskId, TaskStatus]] = []
        memory = MemoryFile(folder / "state.cbor", ground.cluster, NODE)
        store = FileStore(ground.files_root, self._no_content)
        runtimes = {RuntimeKind.DOCKER: self.runtime}
        self._supervisor = Supervisor(runtimes, memory, self._say, store)
        self._view = view([evolve(node("n1"), id=NodeId(NODE))], services)
        self._sent = SentAssignments(NODE)

    @asynccontextmanager
    async def running(self) -> AsyncIterator[Cluster]:
        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(self._supervisor.run(), name="supervisor"),
                group.create_task(self._lead(), name="controllers"),
            ]
            yield self
            for task in tasks:
                task.cancel()

    def do(self, command: Command) -> None:
        self._view = commit(self._view, command).view

    def live(self, name: str) -> Task | None:
        """The service's task that runs."""
        rows = [task for task in self._view.tasks.values() if task.service_name == name]
        return next((task for task in rows if task.is_live and task.is_healthy), None)

    async def answers(self, name: str) -> str:
        """Wait until this answers the client at its own loopback address."""
        return await self.said(name, ASKS)

    async def said(self, name: str, argv: tuple[str, ...]) -> str:
        """Run a command in the client until its output begins with this; return the output."""
        said = ""
        async with asyncio.timeout(PATIENCE_S):
            while not said.startswith(name):
                await asyncio.sleep(0.1)
                client = self.live("client")
                if client is not None and self.runtime.board.look(client.id) is not None:
                    said = (await self.runtime.execute(client.id, argv, 5.0)).output.strip()
        return said

    async def _lead(self) -> None:
        self._supervisor.assign(self._sent.all(self._view))
        while True:
            news, self._news = tuple(self._news), []
            if news:
                reports = tuple(
                    TaskReport(task_id=task_id, status=status) for task_id, status in news
                )
                self.do(ReportTasks(node_id=NODE, reports=reports))
            decision = decided(self._view)
            if decision.commands:
                self._view = carried_out(self._view, decision)
            if (change := self._sent.next(self._view, None)) is not None:
                self._supervisor.assign(change)
            await asyncio.sleep(0.05)

    def _say(self, task_id: TaskId, status: TaskStatus) -> None:
        self._news.append((task_id, status))

    async def _no_content(self, *_: object) -> bytes:
        raise AssertionError("these tasks have no files")


@pytest.fixture
def ground() -> Iterator[DockerGround]:
    ground = DockerGround()
    yield ground
    ground.close()


def vpn(ground: DockerGround, name: str) -> Service:
    """A service that says this name at its loopback address only."""
    runs = ground.spec(SERVES.format(name), stop_grace_period_s=0.1)
    row = service("vpn")
    return evolve(row, spec=evolve(row.spec, task=runs))


def pair(ground: DockerGround) -> tuple[Service, Service]:
    """The one that has the network, and the client that shares it."""
    runs = ground.spec("exec sleep 1000", network_service="vpn", stop_grace_period_s=0.1)
    client = service("client", depends_on=(Dependency(service="vpn", restarts=True),))
    return vpn(ground, "first"), evolve(client, spec=evolve(client.spec, task=runs))


async def test_it_reaches_the_other_one_at_its_loopback_address_also_after_both_were_renewed(
    ground: DockerGround, tmp_path: Path
) -> None:
    async with Cluster(ground, tmp_path, *pair(ground)).running() as cluster:
        assert "first" == await cluster.answers("first")
        cluster.do(PutService(spec=vpn(ground, "second").spec))
        assert "second" == await cluster.answers("second")
        before, crashing = cluster.live("client"), cluster.live("vpn")
        assert before is not None
        assert crashing is not None
        ground.client.containers.get(crashing.name).kill()
        await ground.until(lambda: cluster.live("client") not in (None, before))
        assert "second" == await cluster.answers("second")


async def test_it_is_renewed_when_the_other_container_was_restarted_in_place(
    ground: DockerGround, tmp_path: Path
) -> None:
    """As by `docker restart`: the task goes on, but its container has a new network."""
    async with Cluster(ground, tmp_path, *pair(ground)).running() as cluster:
        assert "first" == await cluster.answers("first")
        main, before = cluster.live("vpn"), cluster.live("client")
        assert main is not None
        ground.client.containers.get(main.name).restart(timeout=0)
        await ground.until(lambda: cluster.live("client") not in (None, before))
        assert "first" == await cluster.answers("first")


async def test_it_sees_the_processes_and_the_memory_of_the_other_one(
    ground: DockerGround, tmp_path: Path
) -> None:
    """It is renewed with the other one, and has a network of its own."""
    holds = "echo {} > /dev/shm/name; exec sleep 1234"
    owner = service("vpn")
    runs = ground.spec(holds.format("first"), options={"ipc": "shareable"}, stop_grace_period_s=0.1)
    owner = evolve(owner, spec=evolve(owner.spec, task=runs))
    client = pair(ground)[1]
    task = evolve(client.spec.task, network_service=None, pid_service="vpn", ipc_service="vpn")
    client = evolve(client, spec=evolve(client.spec, task=task))
    seen = ("/bin/sh", "-c", "cat /dev/shm/name; ps | grep -c '[s]leep 1234'; hostname")
    async with Cluster(ground, tmp_path, owner, client).running() as cluster:
        assert ["first", "1"] == (await cluster.said("first", seen)).split()[:2]
        command = ("/bin/sh", "-c", holds.format("second"))
        renewed = evolve(owner.spec, task=evolve(runs, command=command))
        cluster.do(PutService(spec=renewed))
        said = (await cluster.said("second", seen)).split()
        assert "1" == said[1]
        main = cluster.live("vpn")
        assert main is not None
        assert not ground.client.containers.get(main.name).id.startswith(said[2])
