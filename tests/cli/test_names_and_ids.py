"""A name or a slot is not taken for the beginning of another object's id."""

import pytest
from attrs import evolve

from meshswarm.actions.logs.choice import chosen_tasks
from meshswarm.actions.task_selector import running_task
from meshswarm.cli.main import main
from meshswarm.errors import NotFound
from meshswarm.model.member import Member, MemberRole
from meshswarm.model.node import NodeRole
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.members import PutJoinToken
from meshswarm.store.view import Table
from tests.support.builders import node, service, task, view
from tests.support.fake_cluster import FakeClient, cluster_of, then


class SparingClient(FakeClient):
    """Like a manager, it sends the table with former names only on request."""

    async def read(self, *tables):
        return self.view if Table.MEMBERS in (tables or Table) else evolve(self.view, members=Map())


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
        "cluster elect i",
        "volume rm data --node i",
        "volume prune --node i",
        "volume forget data --node i",
        "volume move data --to i",
        "volume backup data data.tar --node i",
    ],
)
def test_a_short_word_changes_no_node(command, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    client = FakeClient(cluster_of("n1"))
    assert main(command.split(), client.connect) != 0
    assert "there is no node 'i'" in capsys.readouterr().err
    assert client.proposed == []


@pytest.mark.parametrize("command", ["inspect", "ps"])
def test_the_name_of_a_removed_node_shows_no_other(command, capsys):
    assert main(["node", command, "i"], SparingClient(after_the_removal_of_i()).connect) != 0
    assert "there is no node 'i'" in capsys.readouterr().err


@pytest.mark.parametrize("command", ["ps", "why"])
def test_the_id_of_a_node_means_what_its_name_does(command, capsys):
    client, said = FakeClient(cluster_of("n1")), []
    for text in "n1", "idn1":
        assert main([command, text, "-o", "json"], client.connect) == 0
        said.append(capsys.readouterr().out)
    assert said[0] == said[1]


def test_an_empty_word_is_not_the_beginning_of_the_only_join_token():
    token = PutJoinToken(token_id="abcdef", role=NodeRole.WORKER, digest=b"d" * 32)
    client = FakeClient(then(cluster_of("n1"), token))
    assert main(["cluster", "token", "revoke", ""], client.connect) == 5
    assert list(client.view.join_tokens) == ["abcdef"]


def test_any_other_beginning_of_a_nodes_id_works():
    assert after_the_removal_of_i().find_node("id").name == "n1"
    assert after_the_removal_of_i(MemberRole.CLIENT).find_node("i").name == "n1"


@pytest.mark.parametrize("find", [running_task, lambda view, text: chosen_tasks(view, [text])[0]])
def test_the_slot_of_an_unknown_service_is_no_id(find):
    n1, db = node("n1"), service("shop_db")
    tasks = [task(db, 1, n1, id="2abcdefg"), task(db, 2, n1, id="node3abc")]
    cluster = view([n1], [db], tasks)
    for mistyped in (
        ".2",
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
    for text in "2abc", "db.1.2", "shop_db.1@n1", "shop_db.1.2abcdefg", "db.1.2abcd@n1":
        assert find(cluster, text).id == "2abcdefg"


@pytest.mark.parametrize("text", ["a", "ap", "api"])
def test_a_short_word_shows_a_task_but_enters_none(text):
    n1, db = node("n1"), service("shop_db")
    cluster = view([n1], [db], [task(db, 1, n1, id="apiabcde")])
    assert [task.id for task in chosen_tasks(cluster, [text])] == ["apiabcde"]
    with pytest.raises(NotFound, match="there is no service, slot or task"):
        running_task(cluster, text)


def test_the_id_of_a_service_enters_one_of_its_tasks():
    n1, db = node("n1"), service("shop_db")
    cluster = view([n1], [db], [task(db, 1, n1, id="apiabcde")])
    assert [running_task(cluster, text).id for text in (db.id, db.id[:4])] == ["apiabcde"] * 2
    with pytest.raises(NotFound):
        running_task(cluster, db.id[:3])


SHOP = """
services:
  web: {image: 'web:1', ports: ['8080:80']}
jobs:
  mail: {image: 'mail:1', triggers: {schedule: [{cron: '0 3 * * *'}]}}
"""


@pytest.fixture
def shop(tmp_path, monkeypatch):
    client, file = FakeClient(cluster_of("n1")), tmp_path / "shop" / "compose.yaml"
    file.parent.mkdir()
    monkeypatch.chdir(file.parent)
    file.write_text(SHOP)
    assert main(["deploy", "-d"], client.connect) == 0
    client.proposed.clear()
    return client


def by_id(client, command, length):
    """Run the command with this many characters of the id of the job, or else of the service."""
    ids = client.view.jobs if command.startswith("job") else client.view.services
    (key,) = ids
    return main(command.format(key[:length]).split(), client.connect)


def test_a_removed_job_of_the_file_comes_back_with_the_hint(shop, capsys):
    assert [main(["job", "rm", "-d", "mail"], shop.connect) for _ in range(2)] == [0, 5]
    error, _, hint = capsys.readouterr().err.partition("hint: meshswarm ")
    assert "mail is in this project's file, but is not deployed" in error
    assert main(hint.split(), shop.connect) == 0
    assert list(shop.view.job_ids) == ["shop_mail"]


def test_a_repeated_removal_spares_the_service_whose_id_begins_with_the_name(
    shop, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    name = shop.view.find_service("shop_web").id[:2]
    (tmp_path / "blog.yaml").write_text(f"services:\n  '{name}': {{image: 'db:1'}}\n")
    assert main(["deploy", "-d", "-p", "blog", "blog.yaml"], shop.connect) == 0
    assert [main(["service", "rm", "-d", name], shop.connect) for _ in range(2)] == [0, 5]
    assert list(shop.view.service_ids) == ["shop_web"]


@pytest.mark.parametrize("folder", [".", ".."])
@pytest.mark.parametrize(
    "command",
    [
        "service rm -d {}",
        "service update -d --env-add A=1 {}",
        "service rollback -d {}",
        "service restart -d {}",
        "service pause {}",
        "service resume -d {}",
        "service autoscale {} --off",
        "scale -d {}=0",
        "stop -d {}",
        "start -d {}",
        "restart -d {}",
        "rollback -d {}",
        "job run {}",
        "job pause {}",
        "job cancel -d {}",
        "job rm -d {}",
    ],
)
def test_a_short_word_changes_no_service_or_job(shop, folder, command, monkeypatch, capsys):
    monkeypatch.chdir(folder)
    assert by_id(shop, command, 3) == 5
    assert "type at least 4 characters" in capsys.readouterr().err
    assert shop.proposed == []


@pytest.mark.parametrize("command", ["service rm -d {}", "stop -d {}", "job rm -d {}"])
def test_four_characters_of_an_id_are_enough(shop, command):
    assert by_id(shop, command, 4) == 0
    assert shop.proposed


@pytest.mark.parametrize(
    ("command", "name"),
    [
        ("service inspect {}", "shop_web"),
        ("ps {}", "shop_web"),
        ("service ps {}", "shop_web"),
        ("logs {}", "shop_web"),
        ("job history {}", "shop_mail"),
    ],
)
def test_any_beginning_of_an_id_shows_the_object_with_its_name(shop, command, name, capsys):
    capsys.readouterr()
    assert by_id(shop, command, 1) == 0
    assert name in "".join(capsys.readouterr())


@pytest.mark.parametrize("command", ["ps", "service ps", "job history"])
def test_a_watch_says_once_what_it_shows(shop, command, capsys):
    async def three_views(*_):
        for _ in range(3):
            yield shop.view

    shop.watch = three_views
    assert by_id(shop, command + " {} --watch", 2) == 0
    assert capsys.readouterr().err.count("this shows shop_") == 1
