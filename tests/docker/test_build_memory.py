"""The kernel holds the steps of both builders to a node's memory limit."""

import secrets
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.actions.builds.context import pack
from meshswarm.actions.stacks.project import load_stack
from meshswarm.agent.memory_watch import MemoryWatch
from meshswarm.errors import MeshswarmError
from meshswarm.features.builds.agent.engine_build import EngineBuild
from meshswarm.features.builds.agent.server import BuildMemory
from tests.support.build_projects import write
from tests.support.docker_engine import IMAGE

pytestmark = pytest.mark.docker


def has_word(group, word):
    """Return whether a process of the cgroup has this word in its command line."""
    with suppress(OSError):
        pids = Path(group, "cgroup.procs").read_text().split()
        return any(word in Path(f"/proc/{pid}/cmdline").read_text() for pid in pids)
    return False


@pytest.mark.parametrize("buildkit", ["1", "0"])
async def test_a_step_that_grows_beyond_the_limit_fails_the_build(
    ground, tmp_path, monkeypatch, buildkit
):
    monkeypatch.setenv("DOCKER_BUILDKIT", buildkit)
    word = secrets.token_hex(8)  # other tests build on this machine too
    step = f"x={word}; for n in $(seq 23); do x=$x$x; sleep 0.1; done; sleep 60"
    dockerfile = f"FROM {IMAGE}\nRUN {step}"
    compose = "services: {a: {build: {network: none, no_cache: true}}}"
    write(tmp_path, {"compose.yml": compose, "Dockerfile": dockerfile})
    [build] = load_stack(tmp_path, ground.cluster).builds
    watch, memory = MemoryWatch(dict, lambda: None), BuildMemory(32 << 20)
    own = set()  # a step stays one while its processes come and go

    def is_step(group):
        if watch.is_step(group) and has_word(group, word):
            own.add(group)
        return group in own

    memory.is_step = is_step

    async def run(context):
        recipe = evolve(build.recipe, dockerfile=pack(build, dockerfile, context))
        async with memory.limited():
            async for lines in EngineBuild(ground.client.api, recipe, context, {}).run():
                watch.note_build(lines)

    with (
        tempfile.TemporaryFile() as context,
        pytest.raises(MeshswarmError, match="builds on that node are limited to 32") as caught,
    ):
        await run(context)
    assert "137" in caught.value.details[-1]
