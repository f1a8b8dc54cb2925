"""A client with another processor than the nodes leaves its builds to a node."""

from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.actions.builds import builders, deploying
from meshswarm.cli.main import main
from meshswarm.errors import MeshswarmError
from meshswarm.model.node import NodeState
from tests.actions.registries.engines import with_engine
from tests.support.build_projects import write
from tests.support.fake_cluster import FakeClient, cluster_of

PLAIN = "services: {web: {build: .}}"
FOR_ARM = "services: {web: {build: ., platform: linux/arm64/v8}}"
FOR_BOTH = """services:
  web: {build: ., platform: linux/amd64}
  api: {build: {context: ., target: x}, platform: linux/arm64}
"""
WITH_SSH = "services: {web: {build: {context: ., ssh: [default]}}}"
WITH_NETWORK = "services: {web: {build: {context: ., network: host}}}"


@pytest.fixture
def deploy(tmp_path, monkeypatch, capsys):
    """Return a function that deploys from an Arm laptop, until the first build begins."""

    async def build(*_):
        raise MeshswarmError("it has begun")

    engine = SimpleNamespace(platform="linux/arm64", close=lambda: None)
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")
    monkeypatch.setattr(deploying, "ClientEngine", lambda: engine)
    monkeypatch.setattr(builders, "_is_installed", lambda: True)
    for builder in (builders.OnClient, builders.OnNode):
        monkeypatch.setattr(builder, "build", build)

    def run(compose, option="--build", state=NodeState.READY, **architectures):
        view = cluster_of(*architectures)
        for name, arch in architectures.items():
            node = with_engine(view, name).find_node(name)
            description = evolve(node.description, os="linux", arch=arch)
            node = evolve(node, description=description, state=state)
            view = evolve(view, nodes=view.nodes.set(node.id, node))
        write(tmp_path, {"compose.yml": compose, "Dockerfile": "FROM scratch AS x"})
        words = ["deploy", str(tmp_path), "-p", "shop", option, "--resolve-image", "never"]
        assert 1 == main(words, connect=FakeClient(view).connect)
        return " ".join(capsys.readouterr().err.split())

    return run


def test_a_node_builds_and_the_deploy_says_why(deploy):
    said = deploy(PLAIN, a="amd64")
    assert "this host's engine is linux/arm64, and the images are for linux/amd64" in said
    assert "so a builds; `--build-on local` builds here" in said
    assert "building shop-web on a " in said


def test_the_node_has_the_platform_that_the_service_names(deploy):
    compose = FOR_ARM.replace("arm64/v8", "amd64")
    assert "building shop-web on b," in deploy(compose, a="arm64", b="amd64", c="arm64")


@pytest.mark.parametrize("compose", [PLAIN, FOR_ARM])
def test_the_client_builds_silently_if_a_node_has_its_processor(deploy, compose):
    said = deploy(compose, a="amd64", b="arm64")
    assert ("on this host" in said, "engine is" in said) == (True, False)


def test_local_emulates_unless_a_node_has_that_name(deploy):
    assert "on this host, for linux/amd64" in deploy(PLAIN, "--build-on=local", a="amd64")
    assert "building shop-web on local " in deploy(PLAIN, "--build-on=local", local="amd64")


@pytest.mark.parametrize(
    ("compose", "state", "why"),
    [
        (WITH_SSH, NodeState.READY, "the build of web needs this host for ssh"),
        (WITH_NETWORK, NodeState.READY, "the build of web needs this host for network"),
        (FOR_BOTH, NodeState.READY, "no node can build all of them"),
        (PLAIN, NodeState.DOWN, "no node can build shop-web"),
    ],
)
def test_the_client_emulates_and_says_why_if_no_node_can_take_its_place(
    deploy, compose, state, why
):
    said = deploy(compose, state=state, a="amd64")
    assert f"It must emulate linux/amd64, since {why}" in said
    assert "on this host" in said
