"""The sources cpu, memory, command and prometheus, with agents and a server on loopback."""

import asyncio
import json
from contextlib import asynccontextmanager
from urllib.parse import parse_qs, urlsplit

import pytest
from attrs import evolve

from meshswarm.agent.runtimes.fake import FakeRuntime
from meshswarm.agent.runtimes.interface import Executed
from meshswarm.errors import Unavailable
from meshswarm.features.autoscale.agent import LoadServer
from meshswarm.features.autoscale.decide.needs import History, supply_of
from meshswarm.features.autoscale.decide.rule import decide
from meshswarm.features.autoscale.leader import sources
from meshswarm.features.autoscale.leader import sources as amounts
from meshswarm.features.autoscale.leader.sources import CommandSource, PrometheusSource, UsageSource
from meshswarm.ids import TaskId
from meshswarm.mesh.node_links import ON_AGENT
from meshswarm.mesh.peers import Lane, PeerRole
from meshswarm.model.autoscale import Autoscale, Metric, Reading, Scaling, Target
from meshswarm.model.resources import Resources
from meshswarm.model.task import Health, Reason
from tests.agent.assignments import assignment
from tests.mesh.meeting import meet
from tests.support.builders import node, service, task, view
from tests.support.patience import PATIENCE_S
from tests.support.ports import free_port

N1, N2 = node("n1"), node("n2")
CPU, MEMORY = Target(metric=Metric.CPU, value=50), Target(metric=Metric.MEMORY, value=50)
COMMAND = Target(metric=Metric.COMMAND, value=1, command=("42",))


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(sources, "ROUND_S", PATIENCE_S)
    monkeypatch.setattr(amounts, "NUMBER_S", PATIENCE_S)
    monkeypatch.setattr("meshswarm.features.autoscale.leader.sources.ANSWER_S", PATIENCE_S)


def web(*targets: Target, replicas: int = 2):
    row = service("web", replicas=replicas, reservations=Resources(memory_bytes=100))
    return evolve(row, spec=evolve(row.spec, autoscale=Autoscale(max=9, targets=targets)))


class Agent:
    """The agent of n1, which runs three tasks. No other node has a session."""

    def __init__(self, link, fake: FakeRuntime) -> None:
        self.link, self.fake = link, fake

    async def reach(self, node_id):
        if node_id != N1.id:
            raise Unavailable("no session")
        return self

    async def call(self, method, body, *, timeout_s):
        return await self.link.call(Lane.BULK, ON_AGENT + method, body, timeout_s=timeout_s)

    def asked(self, verb: str) -> list[str]:
        return [task_id for called, task_id in self.fake.calls if called == verb]


@asynccontextmanager
async def agent():
    fake = FakeRuntime(lambda: 1_000)
    for name in ("web-1", "web-2", "other-1"):
        await fake.prepare(assignment(name))
        await fake.start(TaskId(name))
    async with meet(role=PeerRole.MANAGER) as meeting:
        LoadServer(meeting.server, lambda task_id: fake if fake.board.look(task_id) else None)
        yield Agent(meeting.link, fake)


async def readings(source, row, *tasks):
    measured = await source.measure(view([N1, N2], [row], tasks), [row])
    return measured[row.id].readings


async def test_agents_measure_only_the_serving_tasks_of_services_with_such_a_target():
    row, other = web(CPU, MEMORY), service("other")
    tasks = [task(row, 1, N1), task(row, 2, N1, health=Health.STARTING), task(other, 1, N1)]
    state = view([N1], [row, other], tasks)
    async with agent() as n1:
        source = UsageSource(n1.reach)
        assert await source.measure(state, [web(COMMAND)]) == {}
        first, second = [await source.measure(state, [row]) for _ in range(2)]
        assert n1.asked("stats") == ["web-1", "web-1"]
        source.forget()
        assert await source.measure(state, [row]) == first
    idle = Reading(value=0, tasks=1)
    assert first[row.id].readings[Metric.CPU] == Reading(missing="a task needs two measurements")
    assert second[row.id].readings == {Metric.CPU: idle, Metric.MEMORY: idle}


@pytest.mark.parametrize(
    ("second", "waits"),
    [
        ({"on": N1}, ""),
        ({"on": N2}, "1 of 2 tasks are not measured: n2: no session"),
        ({"on": N1, "id": "ended"}, "1 of 2 tasks are not measured"),
        ({"on": N1, "health": Health.STARTING}, "1 of 2 replicas serve"),
    ],
)
@pytest.mark.parametrize("target", [CPU, MEMORY])
async def test_an_idle_service_steps_down_only_if_all_tasks_are_measured(target, second, waits):
    row = web(target)
    state = view([N1, N2], [row], [task(row, 1, N1), task(row, 2, **second)])
    async with agent() as n1:
        source = UsageSource(n1.reach)
        await source.measure(state, [row])
        measures = (await source.measure(state, [row]))[row.id]
    history, supply, scaling = History(), supply_of(state, row), Scaling(service_id=row.id)
    for now_ms in range(10_000, 900_000, 10_000):
        verdict, history = decide(row.spec.autoscale, scaling, supply, measures, history, now_ms)
    assert (verdict.step is None) == bool(waits)
    assert waits in verdict.waits


async def test_a_command_runs_in_one_task_and_in_the_next_after_a_failure():
    row = web(COMMAND)
    tasks = task(row, 1, N1), task(row, 2, N1)
    async with agent() as n1:
        source = CommandSource(n1.reach)
        found = [await readings(source, row, *tasks)]
        n1.fake.fail("execute", Reason.RUNTIME_UNAVAILABLE, "no engine")
        found += [await readings(source, row, *tasks) for _ in range(3)]
        assert n1.asked("execute") == ["web-1", "web-1", "web-2", "web-2"]
        found.append(await readings(source, row))
    assert [path[Metric.COMMAND] for path in found] == [
        Reading(value=42),
        Reading(missing="web.1: no engine"),
        Reading(value=42),
        Reading(value=42),
        Reading(missing="no task serves, so none can run the command"),
    ]


async def test_the_last_line_of_a_command_must_be_a_number(monkeypatch):
    row, not_a_number = web(COMMAND), "the last line of the command is not a number of 0 or more"
    cases = [
        (0, "a warning\n 1.5e2\r\n\n", 150, ""),
        (0, "0", 0, ""),
        (0, "\n", None, "the command printed nothing"),
        (0, "-1", None, not_a_number),
        (0, "inf", None, not_a_number),
        (0, "\x1b[31m7 jobs", None, not_a_number),
        (1, "redis://:secret@db", None, "the command exited with code 1; try it with `exec`"),
    ]
    async with agent() as n1:
        for code, output, value, why in cases:

            async def execute(*_, done=Executed(code=code, output=output)):  # noqa: B008
                return done

            monkeypatch.setattr(n1.fake, "execute", execute)
            found = await readings(CommandSource(n1.reach), row, task(row, 1, N1))
            missing = why and f"web.1: {why}"
            assert found == {Metric.COMMAND: Reading(value=value, missing=missing)}


async def test_questions_are_bounded_and_those_left_out_come_first_next_time(monkeypatch):
    monkeypatch.setattr(sources, "MAX_QUESTIONS", 2)
    monkeypatch.setattr(sources, "ROUND_S", 0.01)
    asked = []

    async def silent(key):
        asked.append(key)
        await asyncio.Event().wait()

    _, failures = await sources.FanOut(PATIENCE_S).ask(range(5), silent)
    assert (asked, sorted(failures)) == ([0, 1], [0, 1, 2, 3, 4])

    async def only_first(key):
        return await silent(key) if key else asked.append(key)

    asking = sources.FanOut(PATIENCE_S)
    await asking.ask(range(3), only_first)
    asked.clear()
    await asking.ask(range(3), only_first)
    assert asked == [1, 2]


def answer(body: object, status: int = 200, more: str = "") -> bytes:
    data = body if isinstance(body, bytes) else json.dumps(body).encode()
    return f"HTTP/1.1 {status} X\r\n{more}Content-Length: {len(data)}\r\n\r\n".encode() + data


def result(kind: str, found: object) -> bytes:
    return answer({"status": "success", "data": {"resultType": kind, "result": found}})


def vector(*values: str) -> bytes:
    return result("vector", [{"metric": {}, "value": [1.5, value]} for value in values])


async def queried(said: bytes | None, path: str = "", query: str = "up"):
    """Return the reading from a server that gives this answer, and the requests that it got."""
    requests, writers = [], []

    async def serve(reader, writer):
        writers.append(writer)
        requests.append((await reader.readuntil(b"\r\n\r\n")).decode().split()[1])
        if said is not None:
            writer.write(said)
            writer.close()

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    url = f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}{path}"
    try:
        row = web(Target(metric=Metric.PROMETHEUS, value=1, url=url, query=query))
        return (await readings(PrometheusSource(), row))[Metric.PROMETHEUS], requests
    finally:
        server.close()
        for writer in writers:
            writer.transport.abort()
        await asyncio.sleep(0)


@pytest.mark.parametrize("path", ["/prom", "/prom/", "/prom/api/v1/query"])
@pytest.mark.parametrize("said", [vector("12.5"), result("scalar", [1.5, "12.5"])])
async def test_a_query_stays_text_and_gives_one_number_without_any_task(said, path):
    query = 'sum(a{b=~"é+&c=#%41"})\r\n / 2'
    reading, [request] = await queried(said, path, query)
    assert reading == Reading(value=12.5)
    assert urlsplit(request).path == "/prom/api/v1/query"
    assert parse_qs(urlsplit(request).query) == {"query": [query], "timeout": ["3s"]}


REFUSALS = {
    "matches no series": vector(),
    "gives 3 series": vector("1", "2", "3"),
    "gave 'NaN', which is not a number": vector("NaN"),
    "a range, a text or a histogram": result("matrix", []),
    "refused the query: bad": answer({"status": "error", "errorType": "x", "error": "b\nad"}, 400),
    "302, and redirects are not followed": answer(b"", 302, "Location: /elsewhere\r\n"),
    "answered 401, and not as Prometheus does": answer({"error": "private"}, 401),
    "answered 200, and not as Prometheus does": answer(b"[" * 60_000),
    "larger than 64 KiB": answer(b" " * 70_000),
    "did not answer with HTTP": b"private\r\n\r\n",
    "not answer with HTTP": vector("1")[:-5],
}


@pytest.mark.parametrize("why", REFUSALS)
async def test_any_other_answer_is_a_missing_measure_with_its_reason(why):
    reading, requests = await queried(REFUSALS[why])
    assert (reading.value, len(requests)) == (None, 1)
    assert why in reading.missing
    assert "private" not in reading.missing


async def test_a_silent_or_absent_server_is_a_missing_measure(monkeypatch):
    url = f"http://127.0.0.1:{free_port()}"
    row = web(Target(metric=Metric.PROMETHEUS, value=1, url=url, query="up"))
    refused = Reading(missing="the leader cannot reach Prometheus: Connection refused")
    assert await readings(PrometheusSource(), row) == {Metric.PROMETHEUS: refused}
    monkeypatch.setattr(amounts, "NUMBER_S", 0.2)
    assert (await queried(None))[0] == Reading(missing="no answer within 0.2 s")
