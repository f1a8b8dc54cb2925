"""The commands of Compose act on the project of the folder, and on nothing else."""

import json
import os
import shutil
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.actions.volumes.survey import Survey
from meshswarm.cli.main import main
from meshswarm.errors import Conflict
from meshswarm.model.disk_use import Item, ItemKind
from meshswarm.model.task import TaskState
from meshswarm.model.volume_transfer import retained_name
from meshswarm.store.lookups.stopped import LABEL, started
from tests.support.fake_cluster import FakeClient, cluster_of, running, service, with_task

FILE = """
services:
  web: {command: [web, v1], depends_on: [db], x-meshswarm: {runtime: process}}
  db: {command: [db, v1], x-meshswarm: {runtime: process}}
  agent: {command: [agent, v1], deploy: {mode: global}, x-meshswarm: {runtime: process}}
  api:
    command: [api, v1]
    mem_limit: 64m
    x-meshswarm: {runtime: process, autoscale: {min: 1, max: 5, target: {memory: 70%}}}
  debug: {command: [debug, v1], profiles: [tools], x-meshswarm: {runtime: process}}
"""


class Shop(FakeClient):
    def __call__(self, line):
        return main(line.split(), self.connect)

    def specs(self):
        return {service.spec.name[5:]: service.spec for service in self.view.services_of("shop")}

    def live(self):
        return sorted(task.service_name for task in self.view.tasks.values() if task.is_live)


@pytest.fixture
def shop(tmp_path, monkeypatch):
    (tmp_path / "shop").mkdir()
    monkeypatch.chdir(tmp_path / "shop")
    Path("compose.yaml").write_text(FILE)
    client = Shop(cluster_of("n1", "n2"))
    client.on_change = running
    assert client("up -d") == 0
    return client


@pytest.mark.parametrize("back", ["start", "up -d", "restart"])
def test_stopped_services_come_back_as_they_were(shop, back):
    assert shop("scale web=3 api=4") == 0
    before = shop.specs(), shop.live()
    assert (shop("stop"), shop("stop"), shop.live()) == (0, 0, [])
    assert shop(back) == 0
    assert before == (shop.specs(), shop.live())


def test_a_restart_says_that_it_sends_no_edited_file(shop, capsys):
    Path("settings.php").write_text("old")
    with_file = FILE.replace("depends_on: [db],", "depends_on: [db], configs: [settings],")
    Path("compose.yaml").write_text(with_file + "configs: {settings: {file: settings.php}}")
    assert [0, 0] == [shop("up -d"), shop("restart db")]
    assert "a restart keeps" not in capsys.readouterr().err
    assert 0 == shop("restart")
    assert "keeps the deployed files of shop_web; `meshswarm up -d`" in capsys.readouterr().err


def test_scaling_and_a_rollback_end_a_stop(shop, capsys):
    assert [0] * 4 == list(map(shop, ["scale web=3", "stop", "why web", "scale api=2"]))
    assert "it is stopped" in capsys.readouterr().out
    assert shop.specs()["api"].autoscale is not None
    assert (shop("scale agent=2"), shop("rollback --to 1")) == (3, 0)
    assert shop.specs()["web"].replicas == 3


@pytest.mark.parametrize("label", ["", "[]", '{"replicas": "x"}'])
def test_a_service_with_a_damaged_label_still_starts(label):
    assert started(evolve(service("a_b", 0), labels={LABEL: label})) == service("a_b", 1)


@pytest.mark.parametrize("line", ["down db", "down"])
def test_unnamed_volumes_need_consent_only_while_an_earlier_release_would_delete_them(
    shop, line, capsys
):
    before = shop.view = with_task(
        shop.view, "shop_db", 2, "n1", TaskState.RUNNING, has_unnamed_volumes=True
    )
    assert shop(line) == 0
    node = before.find_node("n1")
    node = evolve(node, description=evolve(node.description, meshswarm_version="0.6.0"))
    shop.view = evolve(before, nodes=before.nodes.set(node.id, node))
    assert (shop(line), shop.specs()["db"].replicas) == (3, 1)
    assert "unnamed volumes of shop_db" in capsys.readouterr().err
    assert shop(f"{line} --yes") == 0


@pytest.mark.parametrize(("words", "new"), [("web", {"web", "db"}), ("--no-deps web", {"web"})])
def test_up_with_names_leaves_the_other_services_alone(shop, words, new):
    assert shop("stop api") == 0
    before = shop.specs()
    Path("compose.yaml").write_text(FILE.replace("v1", "v2").replace("agent:", "other:"))
    assert (shop("up -d wbe"), shop(f"up -d {words}")) == (5, 0)
    assert before.keys() == shop.specs().keys()
    assert new == {name for name, spec in shop.specs().items() if spec != before[name]}


def test_up_removes_services_only_on_request(shop):
    assert (shop("up -d debug"), shop("up -d"), "debug" in shop.specs()) == (0, 0, True)
    assert (shop("up -d --remove-orphans"), "debug" in shop.specs()) == (0, True)
    lines = (line for line in FILE.splitlines(keepends=True) if "debug:" not in line)
    Path("compose.yaml").write_text("".join(lines))
    assert (shop("up -d"), "debug" in shop.specs()) == (0, True)
    assert (shop("up -d --remove-orphans"), "debug" in shop.specs()) == (0, False)


@pytest.mark.parametrize(("copy", "name"), [("../other/shop", ""), ("../copy", "name: shop")])
def test_a_copied_folder_does_not_touch_the_original_stack(shop, monkeypatch, copy, name):
    monkeypatch.chdir(shutil.copytree(".", copy))
    Path("compose.yaml").write_text(name + FILE)
    shop.proposed.clear()
    lines = ["down -y", "stop", "restart web", "scale web=0", "rollback", "service rm web"]
    assert ({6}, []) == (set(map(shop, lines)), shop.proposed)
    assert (shop("down -p shop"), shop.specs()) == (0, {})


def test_down_asks_about_a_stack_from_another_computer(shop, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    lines = ["stack rm", "down --project-name=", "down", "down -y", "down"]
    assert [2, 2, 3, 0, 0] == list(map(shop, lines))


def test_down_deletes_only_the_volumes_that_the_stack_has_to_itself(shop, monkeypatch):
    for stack, volumes in {
        "shop": "{data: {}, shared: {}, given: {external: true, name: shop_given}}",
        "shop_x": "{data: {}, shared: {external: true, name: shop_shared}, given: {}}",
    }.items():
        db = "{image: db, volumes: ['data:/a', 'shared:/b', 'given:/c']}"
        Path("compose.yaml").write_text(f"services: {{db: {db}}}\nvolumes: {volumes}")
        assert shop(f"deploy -d -p {stack}") == 0
    refusals = [Conflict("its container is not removed yet")]
    retained = retained_name("shop_data", "abc-1")
    names, removed = ["shop_data", retained, "shop_shared", "shop_given", "shop_x_data"], []

    async def survey(*_):
        return Survey(
            {"idn1": [Item(kind=ItemKind.VOLUME, id=name, is_own=True) for name in names]}
        )

    async def remove(client, view, node, item, force, tell):
        assert force == (item.id == retained)
        if refusals:
            raise refusals.pop()
        removed.append(item.id)

    monkeypatch.setattr("meshswarm.actions.stacks.removal.survey", survey)
    monkeypatch.setattr("meshswarm.actions.stacks.removal.remove", remove)
    assert (shop("down -v"), removed, list(shop.specs())) == (3, [], ["db"])
    assert (shop("down -v -y"), removed) == (0, ["shop_data", retained])


def test_options_after_compose_choose_the_project(shop, capsys):
    assert shop("compose -f compose.yaml -p test up -d db") == 0
    assert "COMPOSE_PROJECT_NAME" not in os.environ
    for line, count in ("compose -p test ps", 1), ("ps", 6), ("ps agent", 2), ("why", 4):
        capsys.readouterr()
        assert (shop(f"{line} -o json"), len(json.loads(capsys.readouterr().out))) == (0, count)


def test_start_begins_with_the_stopped_dependencies(shop, capsys):
    assert shop("stop") == 0
    capsys.readouterr()
    assert shop("start web") == 0
    assert capsys.readouterr().out.split()[2:] == ["shop_db", "started", "shop_web", "started"]


def test_port_prints_the_addresses_of_one_port(shop, capsys):
    ports = "[{target: 80, published: 8080, mode: host}, {target: 81, published: 8081, mode: host}]"
    Path("compose.yaml").write_text(f"services: {{db: {{image: db, ports: {ports}}}}}")
    assert [0, 5, 6] == list(map(shop, ["deploy -d -p a", "port a_db 82", "port a_db 80"]))
    published = ("10.0.0.1:8080->80/tcp", "10.0.0.1:8081->81/tcp")
    shop.view = with_task(shop.view, "a_db", 1, "n1", TaskState.RUNNING, published=published)
    capsys.readouterr()
    assert (shop("port -p a db 80"), capsys.readouterr().out) == (0, "10.0.0.1:8080\n")
    assert shop("port -p a db 80 -o json") == 0
    assert [row["address"] for row in json.loads(capsys.readouterr().out)] == ["10.0.0.1:8080"]


@pytest.mark.parametrize(
    ("line", "code", "said"),
    [
        *((ps, 0, "meshswarm start shop_web") for ps in ("ps", "ps web", "compose ps")),
        *((f"{verb} wbe", 5, "did you mean shop_web?") for verb in ("stop", "ps", "logs", "why")),
        ("logs --tail all web", 0, ""),
        ("logs --tail -2 web", 2, "`all`"),
        ("up -t 5", 2, "stop_grace_period"),
        ("scale api=3", 0, "scaled to 3"),
    ],
)
def test_habits_get_a_helpful_answer(shop, capsys, line, code, said):
    assert shop("stop web") == 0
    capsys.readouterr()
    assert shop(line) == code
    assert said in "".join(capsys.readouterr())


def test_each_command_prints_its_effects_as_one_json_list(shop, capsys):
    everyone = list(shop.specs())
    for line, names, effect in [
        ("up", everyone, "unchanged"),
        ("stop web", ["web"], "stopped"),
        ("start web", ["web"], "started"),
        ("scale web=2", ["web"], "scaled"),
        ("restart web", ["web"], "restarted"),
        ("rollback web", ["web"], "rolled back to revision 1"),
        ("rollback --to 1", everyone, "unchanged"),
        ("build", [], ""),
        ("pull", [], ""),
        ("down", everyone, "removed"),
        ("down", [], ""),
    ]:
        capsys.readouterr()
        assert shop(f"{line} -o json") == 0, line
        rows = [(row["name"], row["effect"]) for row in json.loads(capsys.readouterr().out)]
        assert rows == [(f"shop_{name}", effect) for name in names], line


def test_fewer_replicas_in_the_file_keep_the_crashed_one_with_its_volume(shop):
    text = "services: {db: {image: db, volumes: ['data:/a'], scale: %d}}\nvolumes: {data: {}}"
    Path("compose.yaml").write_text(text % 2)
    assert shop("deploy -d -p a") == 0
    shop.view = with_task(shop.view, "a_db", 1, "n1", TaskState.FAILED, started_at_ms=1)
    shop.view = with_task(shop.view, "a_db", 2, "n2", TaskState.RUNNING)
    Path("compose.yaml").write_text(text % 1)
    assert shop("deploy -d -p a") == 0
    tasks = running(shop.view).tasks_of(shop.view.find_service("a_db").id)
    assert {task.slot for task in tasks if task.is_live} == {1}
