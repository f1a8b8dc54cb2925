"""A name or a slot is not taken for the beginning of another object's id."""

import pytest
from attrs import evolve

from meshswarm.actions.logs.choice import chosen_tasks
from meshswarm.actions.task_selector import running_task
from meshswarm.api.docker.nodes import node_named
from meshswarm.cli.main import main
from meshswarm.errors import NotFound
from meshswarm.model.member import Member, MemberRole
from meshswarm.store.persistent_map import Map
from meshswarm.store.view import Table
from tests.support.builders import node, service, task, view
from tests.support.fake_cluster import FakeClient, cluster_of


class SparingClient(FakeClient):
    """Like a manager, it sends the tables with former names only on request."""

    async def read(self, *tables):
        unasked = {Table.MEMBERS, Table.STACK_REVISIONS} - set(tables or Table)
        return evolve(self.view, **{table.name.lower(): Map() for table in unasked})


def after_the_removal_of_i(role=MemberRole.WORKER):
    """The id of the remaining node is `idn1`."""
    gone = Member(id="gone", name="i", role=role, public_key=b"k" * 40, removed_at_ms=1)
    return evolve(cluster_of("n1"), members=Map({gone.id: gone}))


@pytest.mark.parametrize(
    "command",
    [
        "node rm --force -d i",
        "node demote -d i",
        "node drain -d i",
        "node update --label-add a=b i",
        "node inspect i",
        "node ps i",
        "cluster elect i",
        "volume rm data --node i",
        "volume prune --node i",
        "volume forget data --node i",
        "volume move data --to i",
        "volume backup data data.tar --node i",
    ],
)
def test_the_name_of_a_removed_node_means_no_other(command, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    client = SparingClient(after_the_removal_of_i())
    assert main(command.split(), client.connect) != 0
    assert "there is no node 'i'" in capsys.readouterr().err
    assert client.proposed == []


def test_the_name_of_a_removed_node_means_no_other_in_dockers_api():
    assert node_named(after_the_removal_of_i(), "id").name == "n1"
    with pytest.raises(NotFound, match="node i not found"):
        node_named(after_the_removal_of_i(), "i")


@pytest.mark.parametrize("command", ["ps", "why"])
def test_the_id_of_a_node_means_what_its_name_does(command, capsys):
    client, said = FakeClient(cluster_of("n1")), []
    for text in "n1", "idn1":
        assert main([command, text, "-o", "json"], client.connect) == 0
        said.append(capsys.readouterr().out)
    assert said[0] == said[1]


def test_any_other_beginning_of_a_nodes_id_works():
    assert after_the_removal_of_i().find_node("id").name == "n1"
    assert after_the_removal_of_i(MemberRole.CLIENT).find_node("i").name == "n1"


@pytest.mark.parametrize("find", [running_task, lambda view, text: chosen_tasks(view, [text])[0]])
def test_the_slot_of_an_unknown_service_is_no_id(find):
    n1, db = node("n1"), service("shop_db")
    tasks = [task(db, 1, n1, id="2abcdefg"), task(db, 2, n1, id="node3abc")]
    cluster = view([n1], [db], tasks)
    for mistyped in (
        "wbe.2",
        "shop_wbe.2",
        "wbe.v1.2",
        "agnet.n",
        "agnet.host.no",
        "db.2.2",
        "web.1.2a",
    ):
        with pytest.raises(NotFound, match="there is no service"):
            find(cluster, mistyped)
    for text in "2", "2a", "db.1.2", "shop_db.1@n1", "shop_db.1.2abcdefg", "db.1.2abcd@n1":
        assert find(cluster, text).id == "2abcdefg"


@pytest.fixture
def shop(tmp_path, monkeypatch):
    """Return a client, and the name of a removed service with which the id of `web` begins."""
    client, file = SparingClient(cluster_of("n1")), tmp_path / "shop" / "compose.yaml"
    file.parent.mkdir()
    monkeypatch.chdir(file.parent)
    file.write_text("services:\n  web: {image: 'web:1'}\n")
    assert main(["deploy", "-d"], client.connect) == 0
    name = client.view.find_service("shop_web").id[:2]
    file.write_text(f"{file.read_text()}  '{name}': {{image: 'db:1'}}\n")
    assert main(["deploy", "-d"], client.connect) == 0
    assert main(["service", "rm", "-d", name], client.connect) == 0
    client.proposed.clear()
    return client, name


@pytest.mark.parametrize("folder", [".", ".."])
@pytest.mark.parametrize(
    "command", ["service rm -d {}", "scale -d {}=0", "stop -d {}", "job history {}"]
)
def test_the_name_of_a_removed_service_means_no_other(shop, folder, command, monkeypatch, capsys):
    client, name = shop
    monkeypatch.chdir(folder)
    assert main(command.format(name).split(), client.connect) != 0
    assert "is not deployed" in capsys.readouterr().err
    assert client.proposed == []


def test_any_other_beginning_of_a_services_id_works(shop):
    client, _ = shop
    prefix = client.view.find_service("shop_web").id[:3]
    assert main(["service", "rm", "-d", prefix], client.connect) == 0
    assert not client.view.services


def test_in_a_project_the_former_names_of_other_stacks_do_not_count(shop, tmp_path):
    client, _ = shop
    prefix, file = client.view.find_service("shop_web").id[:3], tmp_path / "blog.yaml"
    file.write_text(f"services:\n  web: {{image: 'web:1'}}\n  '{prefix}': {{image: 'db:1'}}\n")
    assert main(["deploy", "-d", "-p", "blog", str(file)], client.connect) == 0
    assert main(["service", "rm", "-d", f"blog_{prefix}"], client.connect) == 0
    assert main(["scale", "-d", f"{prefix}=2"], client.connect) == 0
    assert client.view.find_service("shop_web").spec.replicas == 2
