"""What a node says about the image of a container of Compose."""

from contextlib import closing

import pytest

from meshswarm.agent.runtimes.docker.engine.connection import Traits
from meshswarm.agent.runtimes.docker.engine.descriptions import content_of
from meshswarm.features.compose_projects.agent import ProjectEngine

OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")
CONTAINER = {
    "Id": "1",
    "Name": "/t-db-1",
    "Image": OLD,
    "Config": {"Image": "db:1", "Labels": {}},
    "HostConfig": {"RestartPolicy": {"Name": "", "MaximumRetryCount": 0}},
    "State": {"Running": True},
    "Mounts": [],
}


def image(digest, layer="a", **more):
    facts = {"Id": digest, "Os": "linux", "Architecture": "amd64", "RootFS": {"Layers": [layer]}}
    return facts | {"RepoDigests": [f"db@{digest}"], "Config": {}} | more


@pytest.mark.parametrize(
    ("has_containerd", "named", "digests", "is_outdated"),
    [
        (True, image(NEW, "b"), (OLD,), True),
        (True, image(NEW), (OLD,), False),
        (False, image(NEW, "b", RepoDigests=[]), (), False),
    ],
)
def test_an_image_that_has_lost_its_tag(tmp_path, has_containerd, named, digests, is_outdated):
    with closing(ProjectEngine(f"unix://{tmp_path}/none", "n", print)) as engine:
        engine.containers = lambda _: [{"Id": "1", "Labels": {}}]
        engine.inspect = lambda _: CONTAINER
        engine.image = {OLD: image(OLD, RepoDigests=[]), "db:1": named}.get
        engine.traits = lambda: Traits(has_containerd_store=has_containerd)
        (old,) = engine.of_project("t")
    assert (digests, is_outdated) == (old.digests, old.is_outdated)
    assert content_of(image(OLD)) == old.content


def test_the_content_covers_the_settings_and_is_unknown_for_another_platform():
    assert content_of(image(OLD)) != content_of(image(OLD, Config={"Env": ["A=1"]}))
    assert ["", ""] == [content_of(image(OLD), "linux/arm64"), content_of({})]
