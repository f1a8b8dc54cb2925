"""The engine's two builders do what the attributes of `build` say."""

import secrets
import tempfile
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.actions.builds.context import pack
from meshswarm.actions.stacks.project import load_stack
from meshswarm.errors import MeshswarmError
from meshswarm.features.builds.agent.client_engine import ClientEngine
from meshswarm.features.builds.agent.engine_build import EngineBuild
from tests.support.build_projects import write
from tests.support.docker_engine import IMAGE

pytestmark = pytest.mark.docker

STACK = f"build{secrets.token_hex(4)}"


@pytest.fixture
def docker() -> Iterator[ClientEngine]:
    with closing(ClientEngine()) as engine:
        yield engine
        for image_id in engine.api.images(f"{STACK}-a", quiet=True):
            engine.api.remove_image(image_id, force=True)


async def output_of(docker: ClientEngine, folder: Path, step: str, attributes: str = "") -> str:
    how = f"{{network: none, no_cache: true, {attributes}}}"
    dockerfile = f"FROM {IMAGE}\nARG WORD\nRUN {step}"
    write(folder, {"compose.yml": f"services: {{a: {{build: {how}}}}}", "Dockerfile": dockerfile})
    [build] = load_stack(folder, STACK).builds
    with tempfile.TemporaryFile() as context:
        recipe = evolve(build.recipe, dockerfile=pack(build, dockerfile, context))
        work = EngineBuild(docker.api, recipe, context, {})
        return "\n".join([line async for lines in work.run() for line in lines])


async def test_arguments_hosts_labels_and_tags_are_applied(docker, tmp_path):
    given = f"args: [WORD=a&b], extra_hosts: [db=127.0.0.9], labels: [k=v], tags: ['{STACK}-a:2']"
    output = await output_of(docker, tmp_path, "env; cat /etc/hosts /proc/net/dev", given)
    assert "WORD=a&b" in output
    assert "127.0.0.9\tdb" in output
    assert "eth0" not in output
    assert docker.api.inspect_image(f"{STACK}-a:2")["Config"]["Labels"] == {"k": "v"}


async def test_an_image_gets_back_its_only_name_after_a_build_took_it(docker, tmp_path):
    await output_of(docker, tmp_path, "echo old")
    old = docker.id_of(name := f"{STACK}-a:latest")
    with docker.giving_back(old, name):
        await output_of(docker, tmp_path, "echo new")
        assert docker.id_of(name) != old
    assert docker.api.inspect_image(old)["RepoTags"] == [name]


async def test_limits_are_applied_by_a_builder_that_knows_them(docker, tmp_path):
    step = "grep shm /proc/mounts; echo files=$(ulimit -n)"
    output = await output_of(docker, tmp_path, step, "shm_size: 7m, ulimits: {nofile: 321}")
    assert "size=7168k" in output
    assert "files=321" in output


async def test_the_classic_builder_names_the_failing_step(docker, tmp_path, monkeypatch):
    monkeypatch.setenv("DOCKER_BUILDKIT", "0")
    with pytest.raises(MeshswarmError, match="code: 7") as caught:
        await output_of(docker, tmp_path, "seq 99; exit 7")
    assert caught.value.details[0] == "Step 3/3 : RUN seq 99; exit 7"
    assert "99" in caught.value.details
