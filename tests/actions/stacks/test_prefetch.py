"""Nodes get images before a deploy or a move touches a task, and a push wakes waiting tasks."""

import asyncio
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock

import pytest
from attrs import evolve

from meshswarm.actions.events import ignore
from meshswarm.actions.services import verbs
from meshswarm.actions.stacks import prefetch
from meshswarm.actions.stacks.deploy import deploy
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.rollback import plan_rollback, roll_back
from meshswarm.actions.stacks.waiting_tasks import wake_users
from meshswarm.errors import Denied, MeshswarmError, Unavailable, WaitTimedOut
from meshswarm.features.images.leader import check_needs
from meshswarm.formats import codec
from meshswarm.mesh.requests import Chunk
from meshswarm.model.image import Blob, Manifest
from meshswarm.model.registry import NeededImage, Prefetch, PrefetchReport, images_needed
from meshswarm.model.resolve import Resolve
from meshswarm.model.rollout import RolloutPhase, RolloutReason
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import DesiredState, Reason, TaskState
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_transfer import TransferKind
from meshswarm.store.commands import RetryService
from meshswarm.store.lookups.images import pulls_from
from meshswarm.store.topics.images import NameImage, PutImage
from meshswarm.store.topics.volumes import BeginTransfer, CancelTransfer
from tests.actions.registries.engines import with_engine
from tests.compose.loading import loaded
from tests.support.fake_cluster import FakeClient, cluster_of, running, with_task

HOST = "127.0.0.1:1"
OLD, NEW = f"image: '{HOST}/app:1'", f"image: '{HOST}/app:2'"
DATA = "volumes: ['data:/data']"
MANIFEST = Manifest(config=Blob(digest=f"sha256:{'1' * 64}", size=1), layers=(), platform="linux/x")


class Cluster(FakeClient):
    """Manager `a`, and the workers `b` and `c`. A node without an entry in `answers` succeeds."""

    def __init__(self):
        view = cluster_of("a", "b", "c")
        for name in "abc":
            view = with_engine(view, name, is_worker=name != "a")
        super().__init__(view)
        self.links, self.asked, self.answers, self.said = [self], [], {}, []

    @asynccontextmanager
    async def stream(self, lane, method, body):
        asked = codec.structure(body, Prefetch)
        self.asked.append(asked.node_id[2:])
        yield self._reports(self.answers.get(asked.node_id[2:]))

    async def _reports(self, answer):
        while answer == "slow":
            yield Chunk(codec.unstructure(PrefetchReport()))
            await asyncio.sleep(0)
        if answer == "away":
            raise Unavailable("no session")
        yield Chunk(codec.unstructure(PrefetchReport(is_done=not answer, failure=answer or "")))

    async def deploy(self, wait_s=None, **services):
        lines = [f"  {name}: {{{body}}}" for name, body in services.items()]
        text = "\n".join(["services:", *lines, "volumes: {data: {}}"])
        self.asked, self.proposed, self.said = [], [], []
        choices = Choices(resolve=Resolve.NEVER)
        await deploy(self, loaded(text, name="t"), choices, wait_s=wait_s, tell=self.said.append)

    async def run_on_b(self, body=OLD):
        await self.deploy(web=body)
        self.view = with_task(self.view, "t_web", 1, "b", TaskState.RUNNING)
        return self

    async def push(self):
        await self.propose(PutImage(manifest=MANIFEST, nodes=("ida", "idb")))
        await self.propose(NameImage(digest=MANIFEST.digest, name="app:1"))


async def test_a_first_and_an_unchanged_deploy_ask_nobody():
    cluster = await Cluster().run_on_b()
    assert [] == cluster.asked
    await cluster.deploy(web=f"{OLD}, deploy: {{replicas: 2}}", off=f"{NEW}, scale: 0")
    assert [] == cluster.asked


@pytest.mark.parametrize(
    ("services", "asked"), [({"web": NEW}, ["b"]), ({"web": OLD, "new": NEW}, ["a"])]
)
async def test_the_present_nodes_are_asked_or_else_one_node(services, asked):
    cluster = await Cluster().run_on_b()
    await cluster.deploy(**services)
    assert asked == cluster.asked


@pytest.mark.parametrize("of_c", ["no such tag", "away"])
async def test_an_image_that_no_node_gets_changes_nothing(of_c):
    cluster = await Cluster().run_on_b()
    cluster.answers = {"a": "no such tag", "b": "no such tag", "c": of_c}
    with pytest.raises(MeshswarmError, match="app:2 for t_web; nothing was changed") as raised:
        await cluster.deploy(web=NEW)
    nodes = "a and b" if of_c == "away" else "a, b and c"
    assert [f"on {nodes}: no such tag"] == list(raised.value.details)
    assert (1, []) == (raised.value.exit_code, cluster.proposed)


async def test_a_node_that_fails_is_a_warning_if_another_one_has_the_image():
    cluster = await Cluster().run_on_b()
    cluster.answers = {"b": "disk full"}
    await cluster.deploy(web=NEW)
    assert "warning: t_web may not start on b: disk full" in map(str, cluster.said)


async def test_only_the_node_with_the_data_counts():
    cluster = await Cluster().run_on_b(f"{OLD}, {DATA}")
    cluster.view, cluster.answers = running(cluster.view), {"b": "disk full"}
    with pytest.raises(MeshswarmError, match="nothing was changed"):
        await cluster.deploy(web=f"{NEW}, {DATA}")
    assert ["b"] == cluster.asked


async def test_a_node_of_the_service_that_cannot_answer_blocks_nothing():
    cluster = await Cluster().run_on_b()
    cluster.answers = {"a": "no such tag", "b": "away", "c": "no such tag"}
    await cluster.deploy(web=NEW)
    assert f"{HOST}/app:2" == cluster.view.service_named("t_web").spec.task.image


async def test_a_fetch_that_outlasts_the_timeout_changes_nothing(monkeypatch):
    monkeypatch.setattr(prefetch, "LEAST_S", 0.0)
    cluster = await Cluster().run_on_b()
    cluster.answers = {"b": "slow"}
    with pytest.raises(WaitTimedOut, match="no node got"):
        await cluster.deploy(wait_s=0.05, web=NEW)
    assert [] == cluster.proposed


async def test_a_worker_that_joined_after_a_push_may_read_the_image():
    cluster = await Cluster().run_on_b()
    await cluster.push()
    on_c = "deploy: {placement: {constraints: [node.hostname == c]}}"
    await cluster.deploy(web=f"image: 'app:1', {on_c}")
    assert ("ida", "idb", "idc") == cluster.view.images[MANIFEST.digest].nodes


def test_steps_and_mounts_need_their_images_too():
    steps = {"pre_start": [{"command": ["true"]}, {"image": "tool"}]}
    mounts = (Mount(kind=MountKind.IMAGE, source="files", target="/x"),)
    task = TaskSpec(image="app", pull_policy="never", options=steps, mounts=mounts).pinned("d")
    assert images_needed(task) == [
        NeededImage(image="app", digest="d", pull_policy="never"),
        NeededImage(image="tool", pull_policy="never"),
        NeededImage(image="files"),
    ]


async def test_the_target_of_a_move_gets_image_and_login_only_while_the_move_lasts():
    digest = MANIFEST.digest
    cluster = await Cluster().run_on_b(f"image: '{HOST}/app@{digest}', {DATA}")
    move = TransferKind.MOVE
    await cluster.propose(
        BeginTransfer(id="m", kind=move, names=("t_data",), source="idb", target="idc")
    )
    check_needs(cluster.view, "idc", digest)
    assert pulls_from(cluster.view, "idc", HOST)
    await cluster.propose(CancelTransfer(id="m"))
    assert not pulls_from(cluster.view, "idc", HOST)
    with pytest.raises(Denied):
        check_needs(cluster.view, "idc", digest)


@pytest.mark.parametrize(
    ("image", "reason", "is_woken"),
    [
        ("app:1", Reason.PULL_FAILED, True),
        ("app:1", Reason.START_FAILED, False),
        ("other:1", Reason.IMAGE_NOT_FOUND, False),
    ],
)
@pytest.mark.parametrize("is_pinned", [True, False])
async def test_a_push_wakes_the_tasks_that_lacked_its_image(image, reason, is_woken, is_pinned):
    cluster, arrived = Cluster(), AsyncMock()
    if is_pinned:
        await cluster.push()
    await cluster.deploy(web=f"image: '{image}'")
    view = with_task(cluster.view, "t_web", 1, "b", TaskState.REJECTED, reason=reason)
    view = with_task(view, "t_web", 1, "b", TaskState.READY)
    task = view.tasks[f"t{view.index - 1}"]
    task = evolve(task, desired=DesiredState.READY, not_before_ms=view.clock_ms + 256_000)
    cluster.view, cluster.proposed = evolve(view, tasks=view.tasks.set(task.id, task)), []
    await wake_users(cluster, "app:1", MANIFEST.digest, arrived, ignore)
    assert [RetryService(service_id=task.service_id)] * is_woken == cluster.proposed
    assert (is_woken and not is_pinned) == arrived.called


async def test_a_push_resumes_a_rollout_that_was_paused_for_lack_of_its_image():
    cluster = await Cluster().run_on_b()
    await cluster.deploy(web="image: 'app:1'")
    view = with_task(cluster.view, "t_web", 1, "b", TaskState.REJECTED, reason=Reason.PULL_FAILED)
    [rollout] = view.rollouts.values()
    paused = evolve(
        rollout, phase=RolloutPhase.PAUSED, reason=RolloutReason.TASKS_FAILED, started_at_ms=0
    )
    cluster.view = evolve(view, rollouts=view.rollouts.set(rollout.service_id, paused))
    await wake_users(cluster, "app:1", MANIFEST.digest, AsyncMock(), ignore)
    assert cluster.view.rollouts[rollout.service_id].phase is RolloutPhase.UPDATING


async def test_a_rollback_to_an_image_that_is_gone_stops_nothing():
    cluster = await Cluster().run_on_b()
    await cluster.deploy(web=NEW)
    cluster.answers, cluster.proposed = dict.fromkeys("abc", "no such tag"), []

    with pytest.raises(MeshswarmError, match="no node can get"):
        await roll_back(cluster, await plan_rollback(cluster, "t", 1), wait_s=None)
    with pytest.raises(MeshswarmError, match="no node can get"):
        await verbs.rollback(cluster, "t_web", wait_s=None)

    assert [] == cluster.proposed
