"""What each kind of change does if the node finds another glibc in a database's new image."""

import asyncio
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.actions.events import Recorder, ignore
from meshswarm.actions.registries.pins import pinned
from meshswarm.actions.registries.updates import update_images
from meshswarm.actions.standby import examination
from meshswarm.errors import Conflict
from meshswarm.features.image_updates import decide
from meshswarm.mesh.requests import Reply
from meshswarm.model.postgres import EXAMINE
from meshswarm.store.lookups.vitals import image_problem
from tests.actions.registries.test_resolving import NEW, OLD, has
from tests.actions.stacks import test_same_images
from tests.support.standby_world import pooled

CHANGE = "glibc 2.36 to glibc 2.41"
KEPT = f"t_db keeps its image, since postgres:17 has moved from {CHANGE}"
CHANGED = f"t_db changes from {CHANGE}"
AUTO = "image: {update: auto, window: '* * * * *'}"


class Cluster(test_same_images.Cluster):
    """`finding` is the node's answer to an examination, or the error that it raises."""

    def __init__(self):
        super().__init__()
        self.finding, pool = "", pooled("a").description.volume_pool
        for node in self.view.sorted_nodes():
            able = evolve(node, description=evolve(node.description, volume_pool=pool))
            self.view = evolve(self.view, nodes=self.view.nodes.set(node.id, able))

    async def reach(self, node_id):
        node = await super().reach(node_id)

        async def call(method, *body, timeout_s):
            if method != EXAMINE:
                return await node.call(method, *body, timeout_s=timeout_s)
            if isinstance(self.finding, Conflict):
                raise self.finding
            return Reply(self.finding)

        return SimpleNamespace(call=call)

    def up(self, image="postgres:17", options="--resolve-image always"):
        db = f"image: '{image}', volumes: ['data:/var/lib/postgresql/data']"
        db += f", x-meshswarm: {{{AUTO}, volumes: {{standby: postgres}}}}"
        web = f"image: 'app:1', x-meshswarm: {{{AUTO}}}"
        self.deploy(web, options, others=f"db: {{{db}}}", below="volumes: {data: {}}")
        return self.digests

    @property
    def digests(self):
        return {
            service.spec.name: service.spec.task.image_digest
            for service in self.view.services.values()
        }


@pytest.fixture
def cluster(tmp_path, monkeypatch):
    """Return a cluster in which the tags of `web` and `db` have moved since their deploy."""
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    monkeypatch.setenv("DOCKER_HOST", f"unix://{tmp_path}/none")
    monkeypatch.setattr(examination, "_places", lambda *_: [("t_data", "ida", True)])
    made = Cluster()
    made.up()
    made.answer, made.rebuilt, made.finding = has(NEW), "ab", CHANGE
    return made


def test_up_deploys_the_rest_and_keeps_the_database_as_the_plan_foretells(cluster, capsys):
    assert 0 == cluster.run("plan --resolve-image always")
    assert "t_db keeps its image if the new one has another glibc" in capsys.readouterr().err
    assert {"t_web": NEW, "t_db": OLD} == cluster.up()
    assert KEPT in capsys.readouterr().err


@pytest.mark.parametrize("finding", ["", None], ids=["the same glibc", "a node of release 0.5"])
def test_a_moved_tag_passes_unless_the_node_names_a_change(cluster, finding):
    cluster.finding = finding
    assert NEW == cluster.up()["t_db"]


def test_another_name_is_refused_until_the_change_is_accepted(cluster, capsys):
    line = "service update -d t_db --image postgres:17-trixie"
    assert (test_same_images.CONFLICT, OLD) == (cluster.run(line), cluster.digests["t_db"])
    assert CHANGED in capsys.readouterr().err
    assert NEW == cluster.up("postgres:17-trixie", "--accept-database-changes")["t_db"]
    assert CHANGED in capsys.readouterr().err


def test_a_build_is_refused_and_a_rollback_only_warns(cluster):
    view, record = cluster.view, Recorder(ignore)
    cluster.view = evolve(view, images=view.images.set(NEW, object()))
    specs = [pinned(view.find_service("t_db").spec, NEW)]
    with pytest.raises(Conflict):
        asyncio.run(examination.examine_databases(cluster, view, specs))
    call = examination.examine_databases(cluster, view, specs, record, is_accepted=True)
    assert {} == asyncio.run(call)
    (warning,) = record.result.warnings
    assert CHANGED in warning


def test_a_pull_of_the_database_alone_is_refused(cluster, capsys):
    assert test_same_images.CONFLICT == cluster.run("service update t_db --pull --detach")
    assert KEPT in capsys.readouterr().err
    assert OLD == cluster.digests["t_db"]


@pytest.mark.parametrize(("finding", "said"), [(CHANGE, KEPT), (Conflict("too new"), "too new")])
def test_an_automatic_update_releases_the_rest(cluster, monkeypatch, finding, said):
    monkeypatch.setattr(decide, "_is_calm", lambda *_: True)
    cluster.finding = finding
    asyncio.run(update_images(cluster, 30_000 * decide.DAY_MS, ignore))
    web, db = (image_problem(cluster.view, cluster.view.find_service(x)) for x in ("t_web", "t_db"))
    assert {"t_web": NEW, "t_db": OLD} == cluster.digests
    assert "" == web
    assert said in db
