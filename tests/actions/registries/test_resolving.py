"""Which digest a deploy stores, with nodes and a registry in memory."""

import asyncio
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.actions.registries import resolving
from meshswarm.agent.runtimes.docker.engine.errors import pull_failure, registry_refusal
from meshswarm.agent.runtimes.docker.images.registries import copy_of
from meshswarm.cli.main import main
from meshswarm.errors import Unavailable
from meshswarm.formats import codec
from meshswarm.mesh.requests import Chunk, Reply
from meshswarm.model.image import Blob, Image, ImageName, Manifest
from meshswarm.model.registry import (
    MAX_QUESTIONS,
    AnswerKind,
    EngineCopy,
    PrefetchReport,
    RegistryAnswer,
)
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason, TaskState
from tests.actions.registries.engines import with_engine
from tests.support.fake_cluster import FakeClient, cluster_of, with_task

OLD, NEW = (f"sha256:{digit * 64}" for digit in "12")
DOWN = RegistryAnswer(AnswerKind.NO_ANSWER, "connection refused")
BUILT = EngineCopy()


def pulled(digest, created_ms=0):
    return EngineCopy(digests=(digest,), is_pulled=True, created_ms=created_ms)


def has(digest):
    return RegistryAnswer(AnswerKind.ACCEPTED, digest=digest)


class Cluster(FakeClient):
    """`answer` is the registry's; with None it is silent. `copies` has `app:1` by node id."""

    def __init__(self):
        super().__init__(with_engine(with_engine(cluster_of("a", "b"), "a"), "b"))
        self.links, self.asked, self.answer = [self], [], has(OLD)
        self.copies = {"ida": None, "idb": None}

    async def call(self, lane, method, body, timeout_s):
        self.asked.append(body["image"])
        if self.answer is None:
            await asyncio.Event().wait()
        return Reply(codec.unstructure(self.answer))

    @asynccontextmanager
    async def stream(self, lane, method, body):
        async def reports():
            yield Chunk(codec.unstructure(PrefetchReport(is_done=True)))

        yield reports()

    async def reach(self, node_id):
        if node_id not in self.copies:
            raise Unavailable("no session")

        async def call(*_, timeout_s):
            copy = self.copies[node_id]
            return Reply(None, (codec.encode({"app:1": copy} if copy else {}),))

        return SimpleNamespace(call=call)

    def run(self, line):
        return main(line.split(), connect=self.connect)

    def deploy(self, web="image: 'app:1'", options="", others="", below=""):
        Path("compose.yml").write_text(f"name: t\nservices: {{web: {{{web}}}, {others}}}\n{below}")
        assert 0 == self.run(f"deploy --detach {options}")
        return self.state

    @property
    def state(self):
        service = self.view.find_service("t_web")
        return service.spec.task.image_digest, service.revision


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")
    return Cluster()


def test_a_tag_is_resolved_once_for_all_services_and_jobs(cluster):
    job = "jobs: {report: {image: 'app:1', triggers: {manual: true}}}"
    assert (OLD, 1) == cluster.deploy(others="api: {image: 'docker.io/library/app:1'}", below=job)
    assert ["app:1"] == cluster.asked
    assert OLD == cluster.view.find_service("t_api").spec.task.image_digest
    cluster.answer = DOWN
    cluster.deploy("image: other", below=job)
    assert OLD == cluster.view.job_named("t_report").spec.service.task.image_digest


@pytest.mark.parametrize(
    ("when", "same", "changed"), [("always", NEW, NEW), ("changed", OLD, NEW), ("never", OLD, "")]
)
def test_resolve_image_says_when_the_registry_is_asked(cluster, when, same, changed):
    cluster.deploy()
    cluster.answer = has(NEW)
    assert same == cluster.deploy(options=f"--resolve-image {when}")[0]
    assert changed == cluster.deploy("image: 'app:2'", f"--resolve-image {when}")[0]


def test_a_silent_registry_is_waited_for_once_and_drops_no_digest(cluster, monkeypatch, capsys):
    cluster.deploy()
    cluster.answer, cluster.asked = None, []
    monkeypatch.setattr(resolving, "ASK_S", 0.01)
    many = ", ".join(f"s{number}: {{image: i{number}}}" for number in range(30))
    assert (OLD, 1) == cluster.deploy(others=many)
    assert MAX_QUESTIONS == len(cluster.asked)
    assert f"using {OLD[:19]}" in capsys.readouterr().err


def test_nodes_that_do_not_answer_are_skipped_and_drop_no_digest(cluster, capsys):
    del cluster.copies["ida"]
    assert (OLD, 1) == cluster.deploy()
    cluster.copies.clear()
    assert (OLD, 1) == cluster.deploy()
    assert "a: no session" in capsys.readouterr().err


def test_without_the_registry_the_newest_pulled_image_runs(cluster):
    cluster.answer, cluster.copies = DOWN, {"ida": pulled(NEW, 1), "idb": pulled(OLD, 2)}
    assert (OLD, 1) == cluster.deploy()


@pytest.mark.parametrize(("other", "answer"), [(BUILT, has(NEW)), (None, DOWN)])
def test_an_image_of_the_hosts_runs_without_digest_or_warning(cluster, capsys, other, answer):
    cluster.answer, cluster.copies = answer, {"ida": BUILT, "idb": other}
    assert ("", 1) == cluster.deploy()
    assert "image" not in capsys.readouterr().err


@pytest.mark.parametrize("policy", ["always", "daily", "never"])
def test_a_pull_policy_leaves_the_choice_to_the_nodes(cluster, policy):
    cluster.deploy()
    assert ("", 2) == cluster.deploy(f"image: 'app:1', pull_policy: {policy}")
    assert 3 == cluster.run("service update t_web --pull --detach")


def test_a_written_digest_and_a_pushed_image_need_no_registry(cluster):
    assert (OLD, 1) == cluster.deploy(f"image: 'app:1@{OLD}'")
    manifest = Manifest(config=Blob(OLD, 1), layers=(), platform="linux/amd64")
    row = Image(digest=NEW, manifest=manifest, names=(ImageName(name="app:1"),))
    cluster.view = evolve(cluster.view, images=cluster.view.images.set(NEW, row))
    assert (NEW, 2) == cluster.deploy()
    assert [] == cluster.asked


@pytest.mark.parametrize("line", ["service update t_web --pull --detach", "deploy --detach"])
def test_a_service_can_return_from_a_pushed_image_to_the_registry(cluster, capsys, line):
    manifest = Manifest(config=Blob(OLD, 1), layers=(), platform="linux/amd64")
    row = Image(digest=NEW, manifest=manifest, names=(ImageName(name="app:1"),))
    cluster.view = evolve(cluster.view, images=cluster.view.images.set(NEW, row))
    cluster.copies = {"ida": BUILT, "idb": BUILT}
    assert (NEW, 1) == cluster.deploy()
    assert 0 == cluster.run("service update t_web --pull --detach")
    assert "`meshswarm image rm --force app:1`" in capsys.readouterr().err
    assert 6 == cluster.run("image rm app:1")
    assert 0 == cluster.run("image rm --force app:1")
    assert "untagged, and kept for t_web" in capsys.readouterr().out
    assert ((NEW, 1), [NEW]) == (cluster.state, list(cluster.view.images))
    assert 0 == cluster.run(line)
    assert (OLD, 2) == cluster.state


@pytest.mark.parametrize(("answer", "more"), [(has(NEW), ""), (has(OLD), "user: ada")])
def test_an_upgrade_alone_replaces_no_task(cluster, answer, more):
    cluster.copies = {"ida": pulled(OLD), "idb": None}
    assert ("", 1) == cluster.deploy(options="--resolve-image never")  # as release 0.2 stored it
    assert ("", 1) == cluster.deploy()
    cluster.answer = DOWN
    assert ("", 1) == cluster.deploy()
    cluster.answer = answer
    assert (answer.digest, 2) == cluster.deploy(f"image: 'app:1', {more}")


@pytest.mark.parametrize("answer", [has(OLD), DOWN])
@pytest.mark.parametrize("reason", [Reason.IMAGE_NOT_FOUND, Reason.PULL_FAILED])
def test_the_deploy_after_a_failed_pull_gives_the_digest(cluster, capsys, reason, answer):
    cluster.answer = RegistryAnswer(AnswerKind.DENIED, "no basic auth credentials")
    assert ("", 1) == cluster.deploy()
    cluster.answer, cluster.copies = has(OLD), {"ida": pulled(OLD), "idb": None}
    assert ("", 1) == cluster.deploy()
    assert "`meshswarm service update t_web --pull` gives it one" in capsys.readouterr().err
    cluster.view = with_task(cluster.view, "t_web", 1, "b", TaskState.REJECTED, reason=reason)
    cluster.answer = answer
    assert (OLD, 2) == cluster.deploy()


def test_a_job_gets_its_first_digest_with_the_next_deploy(cluster):
    job = "jobs: {report: {image: 'app:1', triggers: {manual: true}}}"
    cluster.answer = DOWN
    cluster.deploy(below=job)
    cluster.answer, cluster.copies = has(OLD), {"ida": pulled(OLD), "idb": None}
    cluster.deploy(below=job)
    assert OLD == cluster.view.job_named("t_report").spec.service.task.image_digest


@pytest.mark.parametrize(
    ("options", "state"),
    [
        ("--env-add A=1", (OLD, 2)),
        ("--force", (OLD, 2)),
        ("--pull --force", (NEW, 2)),
        ("--image app:1", (NEW, 2)),
        ("--image app:1 --resolve-image changed", (OLD, 1)),
        ("--image app:2 --resolve-image never", ("", 2)),
    ],
)
def test_an_update_resolves_only_on_request(cluster, options, state):
    cluster.deploy()
    cluster.answer = has(NEW)
    assert 0 == cluster.run(f"service update t_web --detach {options}")
    assert state == cluster.state


def test_the_entry_keeps_its_digest_until_its_image_is_named(cluster):
    for options, digest in (("", OLD), ("--http-port 81", OLD), ("--image traefik:v3.7", NEW)):
        assert 0 == cluster.run(f"entry enable --detach {options}")
        assert digest == cluster.view.find_service("meshswarm-entry").spec.task.image_digest
        cluster.answer = has(NEW)


def test_a_spec_with_another_image_loses_its_digest():
    task = codec.decode(codec.encode(TaskSpec(image="app:1").pinned(OLD)), TaskSpec)
    assert OLD == evolve(task, user="ada").image_digest
    assert TaskSpec(image="app:2") == evolve(task, image="app:2")


@pytest.mark.parametrize(
    ("described", "version", "copy"),
    [
        ({"Id": NEW}, "1.41", pulled(OLD)),
        ({"Id": NEW, "RepoDigests": [f"other@{OLD}"]}, "1.41", BUILT),
        ({"Id": OLD}, "1.50", EngineCopy(digests=(OLD,))),
        ({"Id": OLD}, "1.53", BUILT),
        ({"Id": OLD, "Identity": {"Pull": [{}]}}, "1.53", pulled(OLD)),
    ],
)
def test_an_engine_tells_where_an_image_came_from(described, version, copy):
    assert copy == copy_of("app:1", {"RepoDigests": [f"app@{OLD}"], **described}, version)


@pytest.mark.parametrize(
    "said",
    [
        "toomanyrequests: You have reached your pull rate limit. See: the page on limits",
        'Get "https://registry.test/v2/": toomanyrequests: retry-after: 5m1s, allowed: 4/hour',
        "unexpected status from HEAD request: 429 Too Many Requests",
    ],
)
def test_a_registry_that_limits_requests_is_asked_once(cluster, capsys, monkeypatch, said):
    monkeypatch.setattr(resolving, "MAX_QUESTIONS", 1)
    cluster.deploy()
    cluster.asked, cluster.answer = [], registry_refusal(said)
    assert (OLD, 1) == cluster.deploy(others="db: {image: 'db:1'}")
    assert 1 == len(cluster.asked)
    printed = capsys.readouterr().err
    assert "docker.io limits requests" in printed
    assert "meshswarm registry login docker.io" in printed
    assert "meshswarm registry login docker.io" in pull_failure("app:1", said).message


def test_a_plan_foresees_an_image_that_the_registry_lacks(cluster, capsys):
    cluster.deploy()
    Path("compose.yml").write_text("name: t\nservices: {web: {image: 'app:typo'}}")
    cluster.answer = DOWN
    assert 0 == cluster.run("plan")

    cluster.answer = RegistryAnswer(AnswerKind.UNKNOWN_IMAGE, "manifest unknown")

    assert [1, 0] == [cluster.run("plan"), cluster.run("plan --resolve-image never")]
    assert "no node can get the image app:typo" in capsys.readouterr().err
