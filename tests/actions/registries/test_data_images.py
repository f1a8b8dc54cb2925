"""A service with data keeps its image, and no PostgreSQL changes its glibc in passing."""

from pathlib import Path
from types import SimpleNamespace

import pytest

from meshswarm.mesh.requests import Reply
from meshswarm.model.postgres import EXAMINE
from tests.actions.checks import test_databases
from tests.actions.checks.test_databases import ANYWAY, HOME, REFUSED
from tests.actions.registries.engines import with_engine
from tests.actions.registries.test_resolving import DOWN, NEW, OLD, has

KEEPS = "has moved, but a service with data keeps its image"
CHANGE = "glibc 2.36 to glibc 2.41"


class Cluster(test_databases.Cluster):
    """`change` is what a node finds if it compares the C libraries of two images."""

    change = ""

    async def reach(self, node_id):
        node = await super().reach(node_id)

        async def call(method, *body, timeout_s):
            if method == EXAMINE:
                assert body[0]["only_library"]
                return Reply(self.change)
            return await node.call(method, *body, timeout_s=timeout_s)

        return SimpleNamespace(call=call)

    def digest(self, name="db"):
        return self.view.find_service(f"t_{name}").spec.task.image_digest


@pytest.fixture
def cluster(tmp_path, monkeypatch, capsys):
    """Return a cluster with a database whose tag has moved."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")
    made = Cluster(capsys)
    made.view = with_engine(with_engine(made.view, "a", "0.7.0"), "b", "0.7.0")
    made.start()
    made.answer, made.rebuilt = has(NEW), "ab"
    return made


@pytest.mark.parametrize("line", ["up --no-wait", "deploy -d", "plan --exit-code"])
def test_a_moved_tag_changes_no_service_with_data(cluster, line):
    assert (0, OLD) == (cluster.ask(line), cluster.digest()), cluster.said
    assert 1 == cluster.said.count(KEEPS)


@pytest.mark.parametrize("answer", [has(NEW), DOWN])
def test_the_image_outlasts_the_service(cluster, answer):
    assert 0 == cluster.ask("stack rm -d t")
    cluster.answer = answer
    assert (0, OLD) == (cluster.ask(), cluster.digest()), cluster.said


@pytest.mark.parametrize(
    "lines",
    [
        ["pull", "up --no-wait"],
        ["pull", "stack rm -d t", "up --no-wait"],
        ["up --no-wait --pull always"],
        ["service update -d t_db --pull", "up --no-wait"],
    ],
)
def test_a_pull_updates_it(cluster, lines):
    for line in lines:
        assert 0 == cluster.ask(line), cluster.said
    assert (NEW, False) == (cluster.digest(), KEEPS in cluster.said)


def test_another_line_in_the_file_updates_it(cluster):
    cluster.write(image="postgres:17.6")
    assert (0, NEW) == (cluster.ask(), cluster.digest())


def test_services_with_the_same_tag_stay_together_and_others_follow_their_tags(cluster):
    file = Path("compose.yml")
    more = "services: {dump: {image: 'postgres:17'}, web: {image: 'app:1'}, "
    file.write_text(file.read_text().replace("services: {", more))
    for answer in (OLD, NEW):
        cluster.answer = has(answer)
        assert 0 == cluster.ask(), cluster.said
    assert [OLD, OLD, NEW] == [cluster.digest(name) for name in ("db", "dump", "web")]


@pytest.mark.parametrize("is_removed", [False, True])
def test_another_glibc_is_refused_for_a_database_without_a_standby(cluster, is_removed):
    cluster.change = CHANGE
    assert not is_removed or 0 == cluster.ask("stack rm -d t")
    cluster.write(image="postgres:17.6")
    assert REFUSED == cluster.ask()
    assert f"t_db changes from {CHANGE}" in cluster.said
    assert (0, NEW) == (cluster.ask(f"up --no-wait {ANYWAY}"), cluster.digest())


def test_a_pull_does_not_change_glibc(cluster):
    cluster.change = CHANGE
    assert (0, OLD) == (cluster.ask("up --no-wait --pull always"), cluster.digest())
    assert f"t_db keeps its image, since postgres:17 has moved from {CHANGE}" in cluster.said


def test_a_new_volume_may_have_any_glibc_and_a_new_major_version_is_named_first(cluster):
    cluster.change = CHANGE
    cluster.write(image="postgres:18")
    assert (REFUSED, True) == (cluster.ask(), "PostgreSQL 18 cannot open" in cluster.said)
    cluster.write(image="postgres:18", at=f"other:{HOME}")
    assert 0 == cluster.ask(), cluster.said
