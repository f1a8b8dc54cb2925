"""A new digest for the same image restarts nothing, is no news, and keeps no project out."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.actions.events import ignore
from meshswarm.actions.registries.updates import update_images
from meshswarm.features.compose_projects.messages import LOOK, OldContainer, Sight
from meshswarm.features.image_updates.decide import DAY_MS
from meshswarm.formats import codec
from meshswarm.mesh.requests import Chunk, Reply
from meshswarm.model.registry import Prefetch, PrefetchReport
from meshswarm.model.task import TaskState
from meshswarm.store.lookups.vitals import new_digest
from tests.actions.registries import test_resolving
from tests.actions.registries.engines import with_engine
from tests.actions.registries.test_resolving import NEW, OLD, has
from tests.support.fake_cluster import with_task

ASKS_FIRST, CONFLICT = 3, 6


class Cluster(test_resolving.Cluster):
    """`a` is amd64, and `b` is arm64. `NEW` has another image only for the `rebuilt` nodes."""

    def __init__(self):
        super().__init__()
        for name, arch in (("a", "amd64"), ("b", "arm64")):
            node = with_engine(self.view, name, "0.6.0").find_node(name)
            node = evolve(node, description=evolve(node.description, arch=arch))
            self.view = evolve(self.view, nodes=self.view.nodes.set(node.id, node))
        self.held, self.rebuilt, self.hashes, self.sight = {("a", OLD)}, "", True, Sight()

    @asynccontextmanager
    async def stream(self, lane, method, body):
        yield self._reports(codec.structure(body, Prefetch))

    async def _reports(self, asked):
        node, digest = asked.node_id[2:], asked.needed.digest
        if asked.needed.pull_policy != "never":
            self.held.add((node, digest))
        content = f"{node} {'new' if digest == NEW and node in self.rebuilt else 'old'}"
        done = PrefetchReport(is_done=True, content=content if self.hashes else "")
        report = done if (node, digest) in self.held else PrefetchReport(failure="not here")
        yield Chunk(codec.unstructure(report))

    async def reach(self, node_id):
        async def call(method, *_, timeout_s):
            sight = self.sight if node_id == "ida" else Sight()
            return Reply(None, (codec.encode(sight if method == LOOK else {}),))

        return SimpleNamespace(call=call)

    def move_the_tag(self, web="image: 'app:1'"):
        self.deploy(web)
        self.view = with_task(self.view, "t_web", 1, "a", TaskState.RUNNING)
        self.answer = has(NEW)


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")
    return Cluster()


@pytest.mark.parametrize(
    ("rebuilt", "constraint", "state"),
    [
        ("", "", (OLD, 1)),
        ("a", "", (NEW, 2)),
        ("b", "", (NEW, 2)),
        ("b", "node.hostname==a", (OLD, 1)),
    ],
)
def test_only_a_new_image_for_a_suitable_node_replaces_tasks(cluster, rebuilt, constraint, state):
    web = f"image: 'app:1', deploy: {{placement: {{constraints: [{constraint}]}}}}"
    cluster.move_the_tag(web)
    cluster.rebuilt = rebuilt
    assert state == cluster.deploy(web)


def test_an_image_is_new_if_the_agents_cannot_compare_it(cluster):
    cluster.move_the_tag()
    cluster.hashes = False
    assert (NEW, 2) == cluster.deploy()


def test_a_plan_pulls_nothing_and_uses_the_images_that_nodes_have(cluster):
    cluster.move_the_tag()
    assert 10 == cluster.run("plan --exit-code")
    assert {("a", OLD)} == cluster.held
    cluster.deploy()
    assert 0 == cluster.run("plan --exit-code")


@pytest.mark.parametrize(("rebuilt", "news"), [("", ""), ("a", NEW)])
def test_the_daily_check_finds_only_new_images_and_pulls_them_once(cluster, rebuilt, news):
    def check(day):
        asyncio.run(update_images(cluster, day * DAY_MS, ignore))
        return new_digest(cluster.view, cluster.view.find_service("t_web"))

    cluster.move_the_tag()
    cluster.rebuilt = rebuilt
    assert news == check(30_000)
    cluster.held.discard(("a", NEW))
    assert news == check(30_001)
    assert (not news) == (("a", NEW) in cluster.held)


@pytest.mark.parametrize(
    ("rebuilt", "is_outdated", "options", "code", "said"),
    [
        ("b", False, "", ASKS_FIRST, "the stack replaces t-db-1"),
        ("a", False, "", CONFLICT, "the registry has a newer app:1"),
        ("a", False, "--pull never", ASKS_FIRST, "the stack replaces t-db-1"),
        ("a", True, "", CONFLICT, "for good: update it under Compose first"),
        ("a", True, "--pull never", CONFLICT, "- a has a newer app:1"),
    ],
)
def test_data_moves_in_only_with_its_image(
    cluster, capsys, rebuilt, is_outdated, options, code, said
):
    old = OldContainer(id="1", name="t-db-1", service="db", written={"/data": ""}, digests=(OLD,))
    old = evolve(old, is_running=True, content="a old", is_outdated=is_outdated)
    cluster.sight, cluster.answer, cluster.rebuilt = Sight(containers=(old,)), has(NEW), rebuilt
    Path("compose.yml").write_text("name: t\nservices: {db: {image: 'app:1'}}")
    assert code == cluster.run(f"up -d {options}")
    assert said in capsys.readouterr().err
