"""What a task costs the engine: each call is a tenth of what an engine can do in a second."""

from pathlib import Path

import pytest

from meshswarm.agent.runtimes.docker import runtime
from meshswarm.model.task import DesiredState, Reason, TaskState
from tests.agent.assignments import upsert
from tests.agent.engine_node import NAME, T1, T2, Node, desiring, docker_task, wanted
from tests.support.fake_engine import FakeEngine

pytestmark = [
    pytest.mark.filterwarnings("ignore:unclosed <socket:ResourceWarning"),
]


async def test_an_image_that_is_there_is_asked_for_nowhere(
    engine: FakeEngine, tmp_path: Path
) -> None:
    async with Node(engine, tmp_path).running(wanted()) as node:
        await node.says(TaskState.RUNNING)
    assert 0 == engine.count("POST /images/create")
    assert 1 == engine.count("GET /images/.*"), "which volumes does it declare?"


async def test_what_we_do_is_not_looked_up_again_because_an_event_tells_it(
    engine: FakeEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runtime, "RELIST_S", 1_000.0)
    async with Node(engine, tmp_path).running() as node:
        await node.until(lambda: node.runtime.watch.listed == 2)
        node.supervisor.assign(upsert(wanted()))
        await node.says(TaskState.RUNNING)
        assert 1 == engine.count("GET /containers/.*/json")
        engine.containers[NAME].end(3)
        status = await node.says(TaskState.FAILED, Reason.EXITED)
        assert 3 == status.exit_code
        assert 3 == engine.count("GET /containers/.*/json"), "for its end, and for its log's path"


async def test_a_replica_costs_the_engine_five_calls_besides_one_for_its_image(
    engine: FakeEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runtime, "RELIST_S", 1_000.0)
    node = Node(engine, tmp_path)
    await node.runtime.version()  # or several threads connect at once, and one may do so late
    async with node.running():
        await node.until(lambda: node.runtime.watch.listed == 2)
        before = len(engine.asked)
        task = wanted(runs=docker_task(stop_grace_period_s=1_000.0))
        node.supervisor.assign(upsert(task))
        await node.says(TaskState.RUNNING)
        node.supervisor.assign(upsert(desiring(task, DesiredState.REMOVE)))
        await node.until(lambda: {} == engine.containers)
    calls = [
        request for request in engine.asked[before:] if request != "GET /_ping"
    ]  # sent by a timer
    verbs = [call.replace(f"{1:064x}", "ID") for call in calls]
    assert [
        "GET /images/image:1/json",  # once a minute for all its replicas
        "POST /containers/create",
        "POST /containers/ID/start",
        "GET /containers/ID/json",
        "POST /containers/ID/kill",
        "DELETE /containers/ID",
    ] == verbs


async def test_the_end_of_a_container_that_we_removed_is_no_news_however_late_it_is_told(
    engine: FakeEngine, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(runtime, "RELIST_S", 1_000.0)
    async with Node(engine, tmp_path).running() as node:
        await node.until(lambda: node.runtime.watch.listed == 2)
        node.supervisor.assign(upsert(wanted()))
        await node.says(TaskState.RUNNING)
        first = engine.containers[NAME]
        node.supervisor.assign(upsert(desiring(wanted(), DesiredState.REMOVE)))
        await node.until(lambda: node.runtime.board.look(T1) is None)
        engine.tell("destroy", first)
        node.supervisor.assign(upsert(wanted("t2")))
        await node.says(TaskState.RUNNING, task_id=T2)
    assert 1 == engine.count(f"GET /containers/{first.id}/json"), "once, when it ran"
