"""Containers that run to their end before a task's own starts: `pre_start`."""

import asyncio

import pytest

from meshswarm.agent.runtimes.docker import background
from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.agent.task_record import HeldState
from meshswarm.errors import Invalid
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason
from tests.agent.assignments import assignment
from tests.agent.ground import SLEEP, T1, ended, until
from tests.compose.loading import service
from tests.docker.ground import SERVICE, DockerGround
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.docker

STEPS = """
environment: {WHO: service, KEPT: kept}
user: "0"
volumes: [/data]
pre_start:
  - command: [sh, -c, 'echo $$WHO $$KEPT $$(id -u) $$(pwd) | tee /data/said']
    user: "7"
    working_dir: /tmp
    environment: {WHO: step}
  - command: [sh, -c, 'cat /data/said; echo second >> /data/said; cat /proc/1/cmdline >/dev/null']
"""


def _runs(ground: DockerGround, shell: str, steps: str) -> TaskSpec:
    """The service of these lines, which runs a line of shell in the tests' image."""
    found = service(steps).task
    fields = ("environment", "user", "mounts", "options", "stop_grace_period_s")
    return ground.spec(shell, **{name: getattr(found, name) for name in fields})


async def _begun(runtime: Runtime, runs: TaskSpec, *, slot: int = 1) -> None:
    await runtime.prepare(assignment(runs=runs, service=SERVICE, slot=slot))
    await runtime.start(T1)


async def _started(runtime: Runtime, runs: TaskSpec) -> None:
    """Start as an agent does: again, once nothing is under way any more."""
    await _begun(runtime, runs)
    await until(runtime, T1, lambda held: held is not None and not held.before_start)
    await runtime.start(T1)


async def _lines(runtime: Runtime, tail: int | None = None) -> list[str]:
    groups = runtime.logs(T1, follow=False, tail=tail, since_ms=0)
    return [line.text async for group in groups for line in group]


def _left(ground: DockerGround) -> list[str]:
    """The names of this cluster's containers."""
    mine = {"label": f"io.meshswarm.cluster={ground.cluster}"}
    return [
        container["Names"][0] for container in ground.client.api.containers(all=True, filters=mine)
    ]


async def test_they_run_in_order_on_the_tasks_volumes(ground: DockerGround) -> None:
    steps = STEPS.replace('user: "7"', 'user: "0"')
    async with ground.running() as runtime:
        await _started(runtime, _runs(ground, "cat /data/said; exit 3", steps))
        assert (await ended(runtime)).exit is not None
        step = "step kept 0 /tmp"
        assert [step, step, step, "second"] == await _lines(runtime)
        assert ["second"] == await _lines(runtime, tail=1)
        assert len(_left(ground)) == 3
        await runtime.remove(T1)
        assert [] == _left(ground)


async def test_the_first_that_fails_is_the_tasks_failure(ground: DockerGround) -> None:
    steps = """
pre_start:
  - command: [sh, -c, "echo migrating; echo no such table >&2; exit 4"]
  - command: [sh, -c, "echo never"]
"""
    async with ground.running() as runtime:
        await _begun(runtime, _runs(ground, SLEEP, steps))
        end = (await ended(runtime)).exit
        assert end is not None
        assert end.failure is Reason.START_FAILED
        assert "failed with exit code 4, last lines: " in end.message
        assert {"migrating", "no such table"} == set(await _lines(runtime))
        for line in await _lines(runtime):
            assert line in end.message


async def test_what_cannot_run_is_told(ground: DockerGround) -> None:
    async with ground.running() as runtime:
        await _begun(runtime, _runs(ground, SLEEP, "pre_start: [{command: [/no/such]}]"))
        end = (await ended(runtime)).exit
        assert end is not None
        assert end.failure is Reason.COMMAND_NOT_FOUND


async def test_an_agent_that_was_restarted_goes_on_where_they_are(ground: DockerGround) -> None:
    steps = """
volumes: [/data]
pre_start:
  - command: [sh, -c, "echo one; until [ -e /data/go ]; do sleep 0.05; done"]
  - command: [echo, two]
"""
    async with ground.running() as runtime:
        await _begun(runtime, _runs(ground, "echo three; touch /data/go; exit 3", steps))
        held = await until(runtime, T1, lambda held: held is not None and held.before_start != "")
        assert held is not None
        assert held.state is HeldState.CREATED
        await ground.until(lambda: _running(ground))
    (first,) = _running(ground)
    async with ground.running() as runtime:
        await runtime.start(T1)
        ground.client.containers.get(first).exec_run(["touch", "/data/go"])
        await until(runtime, T1, lambda held: held is not None and not held.before_start)
        await runtime.start(T1)
        await ended(runtime)
        assert ["one", "two", "three"] == await _lines(runtime)


def _running(ground: DockerGround) -> list[str]:
    mine = {"label": f"io.meshswarm.cluster={ground.cluster}"}
    return [str(container.name) for container in ground.client.containers.list(filters=mine)]


async def test_who_follows_the_log_sees_them_and_then_the_task(ground: DockerGround) -> None:
    steps = """
pre_start:
  - command: [sh, -c, "echo one; sleep 0.5; echo two"]
  - command: [echo, three]
"""
    found: list[str] = []

    async def follow() -> None:
        async for lines in runtime.logs(T1, follow=True, tail=None, since_ms=0):
            found.extend(line.text for line in lines)

    async with (
        ground.running() as runtime,
        asyncio.timeout(PATIENCE_S),
        asyncio.TaskGroup() as group,
    ):
        await _begun(runtime, _runs(ground, "echo four; exit 3", steps))
        group.create_task(follow(), name="follow")
        await until(runtime, T1, lambda held: held is not None and not held.before_start)
        await runtime.start(T1)
    assert ["one", "two", "three", "four"] == found


async def test_a_log_that_is_followed_before_the_start_has_the_first_line(ground) -> None:
    async with ground.running() as runtime, asyncio.timeout(PATIENCE_S):
        await runtime.prepare(assignment(runs=_runs(ground, "echo first", "pre_start: []")))

        async def follow():
            groups = runtime.logs(T1, follow=True, tail=None, since_ms=0)
            return [line.text async for lines in groups for line in lines]

        async with asyncio.TaskGroup() as group:
            following = group.create_task(follow(), name="follow")
            await asyncio.wait([following], timeout=0.5)
            await runtime.start(T1)
    assert ["first"] == following.result()


async def test_a_stop_ends_them_within_the_grace_period(ground: DockerGround) -> None:
    steps = f"stop_grace_period: 1s\npre_start: [{{command: [sh, -c, '{SLEEP}']}}]"
    async with ground.running() as runtime:
        await _begun(runtime, _runs(ground, SLEEP, steps))
        await ground.until(lambda: _running(ground))
        async with asyncio.timeout(PATIENCE_S):
            await runtime.remove(T1)
        assert [] == _left(ground)


async def test_what_lost_its_task_is_removed(
    ground: DockerGround, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(background, "SWEEP_S", 0.1)
    steps = f"pre_start: [{{command: [sh, -c, '{SLEEP}']}}]"
    async with ground.running() as runtime:
        await _begun(runtime, _runs(ground, SLEEP, steps))
        await ground.until(lambda: _running(ground))
    held = runtime.board.look(T1)
    assert held is not None
    ground.client.containers.get(held.runtime_id).remove(force=True)
    async with ground.running():
        await ground.until(lambda: not _left(ground))


async def test_what_runs_once_does_so_for_the_first_slot(ground: DockerGround) -> None:
    steps = "pre_start: [{command: [echo, once]}, {command: [echo, each], per_replica: true}]"
    async with ground.running() as runtime:
        runs = _runs(ground, "exit 3", steps)
        await _begun(runtime, runs, slot=2)
        await until(runtime, T1, lambda held: held is not None and not held.before_start)
        assert ["each"] == await _lines(runtime)


@pytest.mark.parametrize(
    ("body", "words"),
    [
        ("pre_start: [{user: root}]", "needs a `command` or an `image`"),
        ("pre_start: [{command: a}]\nscale: 3", "cannot run once for 3 replicas yet: write `per_"),
        ("pre_start: [{command: a}]\ndeploy: {mode: global}", "for a task on every node yet"),
        ("pre_start: [{command: a, volumes: [b]}]", "mount it in the service"),
        ("pre_start: [{command: a, cap_add: [b]}]", "the container has what the service has"),
        (
            "pre_start: [{command: a}]\nx-meshswarm: {runtime: process}",
            "not in the process runtime: it is for containers",
        ),
    ],
)
def test_what_cannot_be_is_a_fault(body: str, words: str) -> None:
    with pytest.raises(Invalid) as fault:
        service(body)
    assert words in str(fault.value.details)
