"""A stack keeps its own build, and a deploy notices changed sources and images built again."""

import shutil
from pathlib import Path
from types import SimpleNamespace

import pytest

from meshswarm.actions.builds import builders, context, deploying
from meshswarm.actions.images import engine_check, push
from meshswarm.actions.stacks import prefetch
from meshswarm.actions.stacks.project import load_stack
from meshswarm.cli.main import main
from meshswarm.features.builds.agent.dockerfile import copied_by
from meshswarm.formats import codec
from meshswarm.mesh.requests import Reply
from meshswarm.model.image import Blob, Manifest
from meshswarm.model.registry import AnswerKind, EngineCopy, RegistryAnswer
from meshswarm.model.task import TaskState
from meshswarm.store.topics.images import NameImage, PutImage
from tests.actions.registries.engines import with_engine
from tests.support.build_projects import write
from tests.support.fake_cluster import FakeClient, cluster_of, then, with_task

LATER_MS = 1 << 50
PROJECT = {
    "compose.yml": "services: {web: {build: ., image: myapp}}",
    "Dockerfile": "FROM scratch\nCOPY version src /",
    "version": "1",
    "src/main": "",
    ".dockerignore": "src/*.log",
}
PLAIN = {"compose.yml": "services: {web: {image: myapp}}"}
UNKNOWN = RegistryAnswer(AnswerKind.UNKNOWN_IMAGE, "not found")
KNOWN = RegistryAnswer(AnswerKind.ACCEPTED, digest=f"sha256:{'5' * 64}")


def id_of(version):
    return f"sha256:{str(version) * 64}"


def manifest_of(image_id):
    return Manifest(config=Blob(image_id, 1), layers=(), platform="linux/amd64")


class Cluster(FakeClient):
    """A build's image depends on the file `version`. `copy` is `myapp` on the node a."""

    def __init__(self, capsys):
        super().__init__(with_engine(cluster_of("a"), "a"))
        self.copy, self.own, self._capsys = None, {}, capsys
        self.links, self.answer, self.builds = [self], UNKNOWN, 0

    async def call(self, lane, method, body, timeout_s):
        return Reply(codec.unstructure(self.answer))

    async def reach(self, node_id):
        async def call(*_, timeout_s):
            copy = self.copy if node_id == "ida" else None
            return Reply(None, (codec.encode({"myapp:latest": copy} if copy else {}),))

        return SimpleNamespace(call=call)

    def run(self, line, code=0):
        if line.startswith(("deploy", "plan")):
            line += " --resolve-image never" + " --detach" * line.startswith("deploy")
        assert code == main(line.split(), connect=self.connect)
        return "".join(self._capsys.readouterr())

    def push(self, version):
        manifest = manifest_of(id_of(version))
        naming = NameImage(digest=manifest.digest, name="myapp", source_id=id_of(version))
        self.view = then(self.view, PutImage(manifest=manifest, nodes=()), naming)

    def version(self, stack):
        digest = self.view.find_service(f"{stack}_web").spec.task.image_digest
        return self.view.images[digest].manifest.config.digest[-1]


async def _nothing(*_):
    return None


class Local:
    def __init__(self, engine, name, tell, source):
        self._id = source or id_of(9)

    def close(self):
        pass

    async def inspect(self):
        return SimpleNamespace(id=self._id, platform="linux/amd64")

    async def manifest(self):
        return manifest_of(self._id)


@pytest.fixture
def cluster(tmp_path, monkeypatch, capsys):
    async def build(*_):
        made.builds += 1
        return id_of(version_here())

    made = Cluster(capsys)
    engine = SimpleNamespace(platform="linux/amd64", close=lambda: None, tag=lambda *_: None)
    engine.holder_of = lambda _: None
    delivery = SimpleNamespace(targets=[], begin=_nothing, wait=_nothing)
    write(tmp_path / "app", PROJECT)
    monkeypatch.chdir(tmp_path / "app")
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")
    monkeypatch.setattr(deploying, "ClientEngine", lambda: engine)
    monkeypatch.setattr(builders.OnClient, "build", build)
    monkeypatch.setattr(push, "LocalImage", Local)
    monkeypatch.setattr(push, "Delivery", lambda *_: delivery)
    monkeypatch.setattr(push, "chain_of", lambda *_: ({}, []))
    monkeypatch.setattr(prefetch, "searches_for", lambda *_: [])
    monkeypatch.setattr(engine_check, "own_copies", lambda _: made.own)
    return made


def version_here():
    return Path("version").read_text()


def edit(files):
    write(Path(), files)


def test_a_build_for_staging_does_not_reach_production(cluster):
    cluster.run("deploy -p prod --build")
    edit({"version": "2"})
    cluster.run("deploy -p stage --build")
    cluster.run("deploy -p prod")
    assert ("1", "2") == (cluster.version("prod"), cluster.version("stage"))


def test_a_name_for_all_stacks_stays_when_one_stack_builds(cluster):
    cluster.push(7)
    cluster.run("deploy -p prod")
    cluster.run("deploy -p stage --build")
    assert "warning" not in cluster.run("deploy -p prod")
    assert ("7", "1") == (cluster.version("prod"), cluster.version("stage"))


def test_a_change_to_another_stacks_image_of_release_0_3_is_announced(cluster):
    for stack, version in ("prod", 7), ("stage", 8):
        cluster.push(version)
        cluster.run(f"deploy -p {stack}")
    assert "prod_web changes to the myapp that stage runs" in cluster.run("plan -p prod")


def test_a_stack_without_build_is_told_how_to_get_anothers_image(cluster):
    cluster.run("deploy -p prod --build")
    edit(PLAIN)
    pinned = f"myapp@{manifest_of(id_of(1)).digest}"
    assert f"`image: {pinned}`" in cluster.run("plan -p jobs")
    edit({"compose.yml": f"services: {{web: {{image: '{pinned}'}}}}"})
    assert "warning" not in cluster.run("deploy -p jobs")
    assert "1" == cluster.version("jobs")


def test_the_default_name_of_a_build_holds_for_all_stacks(cluster):
    edit({"compose.yml": "services: {web: {build: .}}"})
    cluster.run("deploy -p prod")
    edit({"compose.yml": "services: {web: {image: prod-web}}"})
    cluster.run("deploy -p jobs")
    assert "1" == cluster.version("jobs")


def test_another_stacks_build_in_a_nodes_engine_is_not_run(cluster):
    cluster.run("deploy -p stage --build")
    cluster.copy = EngineCopy(id=id_of(1))
    assert "was built for the stack stage" in cluster.run("deploy -p prod --no-build", 6)
    assert "would build myapp" in cluster.run("plan -p prod")
    edit({"version": "2"})
    cluster.run("deploy -p prod")
    assert "2" == cluster.version("prod")


def test_a_missing_image_is_built_once_for_all_services_that_name_it(cluster):
    app = "{build: ., image: myapp}"
    edit({"compose.yml": f"services: {{web: {app}, worker: {app}, cron: {{image: myapp:latest}}}}"})
    assert "does not have it (not found), so it needs a build" in cluster.run("deploy -p prod")
    cluster.run("deploy -p prod")
    digests = {service.spec.task.image_digest for service in cluster.view.services.values()}
    assert (1, set(cluster.view.images)) == (cluster.builds, digests)


def test_a_plan_does_not_warn_of_the_tag_that_a_build_will_supply(cluster, capsys):
    assert 0 == main(["plan"], connect=cluster.connect)
    said = "".join(capsys.readouterr())
    assert ("would build myapp" in said, "warning" in said) == (True, False)


@pytest.mark.parametrize(
    ("policy", "option", "answer", "copy", "builds"),
    [
        ("missing", "", KNOWN, None, 0),
        ("always", "", KNOWN, None, 0),
        ("never", "", KNOWN, None, 1),
        ("build", "", KNOWN, EngineCopy(), 1),
        ("missing", "--build", KNOWN, EngineCopy(), 1),
        ("missing", "--no-build", UNKNOWN, None, 0),
        ("missing", "", RegistryAnswer(AnswerKind.DENIED), None, 1),
        ("always", "", RegistryAnswer(AnswerKind.NO_ANSWER), None, 1),
        ("missing", "", UNKNOWN, EngineCopy(), 0),
        ("never", "", UNKNOWN, EngineCopy(), 0),
    ],
)
def test_an_engines_or_registrys_image_spares_the_build(
    cluster, policy, option, answer, copy, builds
):
    edit({"compose.yml": f"services: {{web: {{build: ., image: myapp, pull_policy: {policy}}}}}"})
    cluster.answer, cluster.copy = answer, copy
    cluster.run(f"deploy -p prod {option}")
    assert builds == cluster.builds


def test_an_image_on_some_nodes_is_built_only_for_a_new_service(cluster):
    cluster.view = with_engine(with_engine(cluster_of("a", "b"), "a"), "b")
    cluster.copy = EngineCopy()
    cluster.run("deploy -p old --no-build")
    cluster.run("deploy -p old")
    assert 0 == cluster.builds
    cluster.run("deploy -p new")
    assert 1 == cluster.builds


def test_a_service_that_never_got_its_image_is_built_by_the_next_deploy(cluster):
    cluster.run("deploy -p prod --no-build")
    cluster.run("deploy -p prod")
    assert "1" == cluster.version("prod")


def test_push_and_rm_know_the_names_of_stacks(cluster):
    cluster.run("deploy -p prod --build")
    assert "warning" not in cluster.run("image push myapp --stack stage")
    assert "stack prod, stack stage" in cluster.run("image rm myapp", 5)
    cluster.run("image rm myapp --stack stage")
    assert "is used by prod_web" in cluster.run("image rm myapp", 6)
    assert "the one that was built for prod" in cluster.run("image push myapp")


def test_changed_sources_are_announced_and_built_only_on_request(cluster):
    cluster.run("deploy -p prod --build")
    cluster.view = with_task(cluster.view, "prod_web", 1, "a", TaskState.RUNNING)
    assert "sources" not in cluster.run("plan -p prod --build --exit-code")
    edit({"version": "2"})
    for line in "plan -p prod --exit-code", "deploy -p prod":
        assert "warning: the sources of myapp have changed" in cluster.run(line)
    assert "sources" not in cluster.run("deploy -p prod --no-build")
    said = cluster.run("plan -p prod --build --exit-code", 10)
    assert "change prod_web\n  sources of the image changed\n  replaces 1 task" in said
    assert "1" == cluster.version("prod")
    cluster.run("deploy -p prod --build")
    assert "warning" not in cluster.run("deploy -p prod")
    Path("Dockerfile").unlink()
    assert "go unnoticed" in cluster.run("deploy -p prod")


@pytest.mark.parametrize(
    ("copy", "warns"),
    [
        (EngineCopy(id=id_of(2), created_ms=LATER_MS), True),
        (EngineCopy(id=id_of(1), created_ms=LATER_MS), False),
        (EngineCopy(id=id_of(2), created_ms=0), False),
    ],
)
def test_a_pushed_image_that_was_built_again_is_announced(cluster, copy, warns):
    edit(PLAIN)
    cluster.push(1)
    cluster.copy = copy
    assert warns == ("`meshswarm image push myapp --from a`" in cluster.run("deploy -p prod"))
    cluster.own = {"myapp:latest": copy}
    assert warns == ("built again on this host" in cluster.run("plan -p prod"))


@pytest.mark.parametrize(
    ("copy", "warns"),
    [
        (EngineCopy(id=id_of(2)), True),
        (EngineCopy(id=id_of(2), containers=("abc",)), False),
    ],
)
def test_an_image_that_was_built_again_on_a_tasks_node_is_announced(cluster, copy, warns):
    edit(PLAIN)
    cluster.run("deploy -p prod")
    cluster.view = with_task(cluster.view, "prod_web", 1, "a", TaskState.RUNNING, runtime_id="abcd")
    cluster.copy = copy
    for line in "plan -p prod", "deploy -p prod":
        assert warns == ("warning: myapp was built again on a" in cluster.run(line))


def digest_in(folder):
    builds = load_stack(folder, "s").builds
    return context.sources_of(builds[-1], builds)


@pytest.mark.parametrize(
    ("files", "differs"),
    [
        ({"version": "2"}, True),
        ({"src/new": ""}, True),
        ({"Dockerfile": "FROM scratch\nCOPY version src /app"}, True),
        ({"compose.yml": "services: {web: {build: {args: [A=1]}}}"}, True),
        ({"compose.yml": "services: {web: {build: ., user: ada}}"}, False),
        ({"src/debug.log": "", "README": ""}, False),
    ],
)
def test_only_what_a_build_reads_counts_as_its_sources(tmp_path, files, differs):
    write(tmp_path / "one", PROJECT)
    write(shutil.copytree(tmp_path / "one", tmp_path / "other"), files)
    assert differs == (digest_in(tmp_path / "one") != digest_in(tmp_path / "other"))


def test_the_sources_of_a_base_count_and_untouched_files_are_read_once(tmp_path, monkeypatch):
    web = "web: {build: {dockerfile_inline: FROM os}}"
    write(tmp_path, PROJECT | {"compose.yml": f"services: {{os: {{build: ., image: os}}, {web}}}"})
    monkeypatch.setattr(context, "SETTLED_S", -1)
    first = digest_in(tmp_path)
    with monkeypatch.context() as patch:
        patch.delattr(context, "_content")
        assert first == digest_in(tmp_path)
    write(tmp_path, {"version": "22"})
    assert first != digest_in(tmp_path)


@pytest.mark.parametrize(
    ("line", "patterns"),
    [
        ("COPY --chown=1 ./a/ /b*.txt /to", ["a", "b*.txt"]),
        ('ADD ["a b", "/to"]', ["a b"]),
        ("COPY --from=other a /to", []),
        ("COPY $WHAT /to", ["."]),
        (
            "RUN --mount=target=/a --mount=type=cache,target=/b --mount=src=c,dst=/c make",
            [".", "c"],
        ),
    ],
)
def test_the_paths_that_a_dockerfile_reads(line, patterns):
    assert patterns == copied_by(f"FROM scratch\n{line}")
