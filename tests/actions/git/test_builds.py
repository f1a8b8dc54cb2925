"""A commit builds only missing images. `tests/rig/test_build.py` does that with real engines."""

import hashlib
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.actions.builds import builders
from meshswarm.actions.events import ignore
from meshswarm.actions.git import deploying
from meshswarm.actions.stacks.deploy import with_images
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.errors import Invalid, MeshswarmError, Unavailable
from meshswarm.features.images.holders import Holders
from meshswarm.model.image import Blob, Manifest
from meshswarm.model.node import NodeState
from meshswarm.model.volume import HeldVolumes
from meshswarm.model.volume_group import Standby, VolumeGroup
from meshswarm.store.lookups.images import image_named
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.images import NameImage, PutImage
from tests.actions.git.checkouts import checkout, load, web
from tests.actions.registries.engines import with_engine
from tests.support.fake_cluster import FakeClient, cluster_of, then

FILES = {
    "app/compose.yml": """
        services: {web: {build: web, image: "shop:1"}, api: {build: api}}
        jobs: {mail: {image: "shop:1", triggers: {manual: true}}}
    """,
    "app/web/Dockerfile": "FROM one",
    "app/api/Dockerfile": "FROM one",
}
CHANGED = {"app/web/Dockerfile": "FROM two"}


class Cluster(FakeClient):
    """Each build gives a new image. `holders` are the nodes that have all images."""

    def __init__(self, root: Path):
        super().__init__(cluster_of(*"abc"))
        for name in "ab":
            self.view = with_engine(self.view, name)
            self.describe(name, os="linux", arch="amd64")
        self.root, self.built, self.places, self.holders, self.error = root, [], [], ["a"], None

    def change(self, name, **fields):
        node = evolve(self.view.find_node(name), **fields)
        self.view = evolve(self.view, nodes=self.view.nodes.set(node.id, node))

    def describe(self, name, **fields):
        self.change(name, description=evolve(self.view.find_node(name).description, **fields))

    async def commit(self, changes=(), node=None):
        loaded = load(checkout(self.root, FILES | dict(changes)))
        spec = (await deploying.with_current_images(self, loaded, node, ignore)).spec
        specs = (*spec.services, *(job.service for job in spec.jobs))
        return {service.name: service.task.image_digest for service in specs}


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    made = Cluster(tmp_path)

    async def build(builder, build, show):
        show("output")
        if made.error:
            raise made.error
        made.built.append(build.service)
        made.places.append(builder.place)
        return f"sha256:{hashlib.sha256(bytes(len(made.built))).hexdigest()}"

    async def push(client, node_id, name, *, source, stack, sources, **_):
        manifest = Manifest(config=Blob(source, 1), layers=(), platform="linux/amd64")
        naming = NameImage(digest=manifest.digest, name=name, stack=stack, sources=sources)
        made.view = then(made.view, PutImage(manifest=manifest, nodes=()), naming)
        return made.view.images[manifest.digest]

    async def holders(view, reach):
        return Holders(dict.fromkeys(view.images, made.holders), is_complete=True)

    monkeypatch.setattr(builders.OnNode, "build", build)
    monkeypatch.setattr(builders, "push_from_node", push)
    monkeypatch.setattr(deploying, "find_holders", holders)
    return made


async def test_only_changed_images_are_built_and_all_are_pinned(cluster):
    first = await cluster.commit()
    assert set(cluster.view.images) == set(first.values())
    assert first == await cluster.commit()
    second = await cluster.commit(CHANGED)
    assert first["app_api"] == second["app_api"]
    assert first["app_web"] != second["app_web"] == second["app_mail"]
    assert (["api", "web", "web"], 1) == (cluster.built, len(set(cluster.places)))
    assert [] == cluster.proposed
    assert image_named(cluster.view, "app-api", "other") is None


async def test_a_reverted_commit_gets_its_earlier_image_back(cluster):
    first = await cluster.commit()
    await cluster.commit(CHANGED)
    assert first == await cluster.commit()
    assert first["app_web"] == image_named(cluster.view, "shop:1", "app").digest


async def test_an_image_that_no_node_has_or_can_run_is_built_again(cluster):
    await cluster.commit()
    cluster.holders = []
    await cluster.commit()
    cluster.holders = ["a"]
    for name in "ab":
        cluster.describe(name, arch="arm64")
    await cluster.commit()
    assert ["api", "web"] * 3 == cluster.built


@pytest.mark.parametrize("name", "ab")
async def test_the_builder_has_the_platform_of_the_image(cluster, name):
    files = web("build: web, platform: linux/arm64/v8")
    with pytest.raises(Unavailable, match="no node can build i"):
        await cluster.commit(files)
    cluster.describe(name, arch="arm64")
    await cluster.commit(files)
    assert [name] == cluster.places


@pytest.mark.parametrize("node", [None, *"abc"])
async def test_a_commit_waits_for_a_node_that_can_build(cluster, node):
    cluster.change("a", state=NodeState.DOWN)
    cluster.describe("b", low_disk="full")
    with pytest.raises(Unavailable):
        await cluster.commit(node=node)


@pytest.mark.parametrize(
    ("error", "kind"),
    [
        (MeshswarmError("unknown instruction"), MeshswarmError),
        (MeshswarmError("the Docker engine stopped answering: reset"), Unavailable),
        (MeshswarmError("its Docker engine does not answer: refused"), Unavailable),
    ],
)
async def test_only_a_lost_engine_is_a_reason_to_try_again(cluster, error, kind):
    cluster.error = error
    with pytest.raises(MeshswarmError) as caught:
        await cluster.commit()
    assert (kind, "api | output") == (caught.type, caught.value.details[-1])


async def test_an_error_does_not_name_the_place_of_the_checkout(cluster):
    cluster.error = Invalid("too large", hint=f"edit {cluster.root}/app/api/.dockerignore")
    with pytest.raises(Invalid, match=r"edit \./\.dockerignore"):
        await cluster.commit()


@pytest.mark.parametrize(("busy", "free"), ["ab", "ba"])
@pytest.mark.parametrize("held", ["volume", "primary", "copy"])
async def test_a_build_prefers_a_node_without_data_and_then_one_with_a_copy(
    cluster, busy, free, held
):
    volume = HeldVolumes(service="db", slot="1", node_id=f"id{busy}", names=("data",))
    primary, standby = (busy, free) if held == "primary" else ("c", busy)
    standbys = (Standby(node_id=f"id{standby}"),)
    group = VolumeGroup(id="g", names=("data",), primary=f"id{primary}", standbys=standbys)
    if held == "volume":
        cluster.view = evolve(cluster.view, held_volumes=Map({volume.key: volume}))
    else:
        cluster.view = evolve(cluster.view, volume_sets=Map({group.id: group}))
    await cluster.commit()
    loaded = load(checkout(cluster.root, FILES))
    await with_images(cluster, loaded, Choices(rebuild=True, build_on="auto"), ignore)
    assert [free] * 4 == cluster.places
