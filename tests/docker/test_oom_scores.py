"""The kernel kills builds first, then tasks, then the entry."""

import asyncio
import tempfile

import pytest
from attrs import evolve

from meshswarm.actions.builds.context import pack
from meshswarm.actions.stacks.project import load_stack
from meshswarm.agent.memory_watch import MemoryWatch
from meshswarm.agent.task_record import TaskRecord
from meshswarm.features.builds.agent.engine_build import EngineBuild
from meshswarm.model.entry import ENTRY
from tests.agent.assignments import assignment
from tests.agent.ground import SLEEP, T1
from tests.docker.ground import SERVICE, started
from tests.support.build_projects import write
from tests.support.docker_engine import IMAGE
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.docker


async def scores(runtime):
    """Return the scores of the task's first process, and of a command beside it."""
    argv = ("cat", "/proc/1/oom_score_adj", "/proc/self/oom_score_adj")
    return (await runtime.execute(T1, argv, PATIENCE_S)).output.split()


@pytest.mark.parametrize(
    ("service", "score"), [(SERVICE, "500"), (ENTRY, "0")], ids=["app", "entry"]
)
async def test_a_task_and_its_commands_start_with_their_score(ground, service, score):
    async with ground.running() as runtime:
        made = assignment(runs=ground.spec(SLEEP), service=SERVICE)
        await runtime.prepare(evolve(made, task=evolve(made.task, service_name=service)))
        await runtime.start(T1)
        assert [score, score] == await scores(runtime)


@pytest.mark.parametrize(("options", "score"), [({}, "500"), ({"oom_score_adj": 0}, "0")])
async def test_a_container_of_an_earlier_release_gets_its_score_while_it_runs(
    ground, options, score
):
    async with ground.running() as runtime:
        await started(runtime, ground.spec(SLEEP, options={"oom_score_adj": 0}))
        wanted = assignment(runs=ground.spec(SLEEP, options=options), service=SERVICE)
        record = TaskRecord(task_id=T1, assignment=wanted, held=runtime.board.look(T1))
        await MemoryWatch(lambda: {T1: record}, lambda: None).look(0)
        assert score == (await scores(runtime))[0]


@pytest.mark.parametrize("buildkit", ["1", "0"])
async def test_the_steps_of_both_builders_are_killed_first(ground, tmp_path, monkeypatch, buildkit):
    monkeypatch.setenv("DOCKER_BUILDKIT", buildkit)
    step = "until grep -q 1000 /proc/self/oom_score_adj; do sleep 0.1; done; echo is $((999 + 1))"
    dockerfile = f"FROM {IMAGE}\nRUN {step}"
    compose = "services: {a: {build: {network: none, no_cache: true}}}"
    write(tmp_path, {"compose.yml": compose, "Dockerfile": dockerfile})
    [build] = load_stack(tmp_path, ground.cluster).builds
    watch, output = MemoryWatch(dict, lambda: None), []
    with tempfile.TemporaryFile() as context:
        recipe = evolve(build.recipe, dockerfile=pack(build, dockerfile, context))
        work = EngineBuild(ground.client.api, recipe, context, {})
        async with asyncio.timeout(PATIENCE_S), asyncio.TaskGroup() as group:
            watching = group.create_task(watch.run())
            async for lines in work.run():
                watch.note_build(lines)
                output += lines
            watching.cancel()
    ground.client.api.remove_image(work.image_id, force=True)
    assert any("is 1000" in line for line in output), output
