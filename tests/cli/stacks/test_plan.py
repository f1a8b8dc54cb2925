"""`meshswarm plan` tells what a deploy then does."""

import asyncio
import json
from collections import Counter

import pytest
from attrs import evolve
from hypothesis import Phase, given, settings
from hypothesis import strategies as st

from meshswarm.actions.stacks import dry_run as planning
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.cli.main import main
from meshswarm.compose.load import load
from meshswarm.model.service import RuntimeKind
from meshswarm.store.commands import PutStack
from tests.support.fake_cluster import FakeClient, cluster_of, running, then

WEB = "services: {web: {command: 'serve %s', x-meshswarm: {runtime: process}, scale: %d}}"


def settled(view):
    """The view once nothing changes any more in an ideal cluster."""
    for _ in range(300):
        view, before = running(view), view
        is_rolling = any(rollout.is_under_way for rollout in view.rollouts.values())
        if view.tasks == before.tasks and not is_rolling:
            return view
    raise AssertionError("it never comes to rest")


def places(view):
    """The live tasks by slot: id and node."""
    return {
        f"{task.service_name}.{task.slot}": (task.id, view.nodes[task.node_id].name)
        for task in view.tasks.values()
        if task.is_live and task.node_id
    }


class Project:
    """A project of which versions are deployed to an ideal cluster of three nodes."""

    def __init__(self, folder):
        self.client = FakeClient(cluster_of("n1", "n2", "n3"))
        self.client.view = settled(self.client.view)
        self._file = folder / "compose.yml"

    def run(self, verb, text, *arguments):
        self._file.write_text(text)
        return main([verb, str(self._file), "-p", "shop", *arguments], self.client.connect)

    def deploy(self, text):
        assert self.run("deploy", text, "-d", "--replace") == 0
        self.client.view = settled(self.client.view)

    def plan(self, text, capsys, *arguments):
        """Return the plan as JSON."""
        capsys.readouterr()
        assert self.run("plan", text, "--replace", "-o", "json", *arguments) == 0
        return json.loads(capsys.readouterr().out)


@pytest.fixture
def project(tmp_path):
    return Project(tmp_path)


def test_a_new_project_is_created_with_the_nodes_of_its_tasks(project, capsys):
    assert project.run("plan", WEB % ("a", 2)) == 0
    said = capsys.readouterr().out.splitlines()
    assert said[0] == "create shop_web"
    assert [line.split()[:2] for line in said[1:]] == [["shop_web.1", "on"], ["shop_web.2", "on"]]
    assert not project.client.view.services, "nothing is changed"


def test_a_change_tells_its_values_and_what_is_replaced(project, capsys):
    project.deploy(WEB % ("a", 2))
    capsys.readouterr()
    assert project.run("plan", WEB % ("b", 2)) == 0
    assert capsys.readouterr().out.splitlines() == [
        "change shop_web",
        "  command serve a -> serve b",
        "  replaces 2 tasks, 1 at a time, stop-first",
    ]


APART = """
services:
  app: {image: app, depends_on: [db]}
  db: {image: db}
"""


def test_a_plan_warns_of_services_on_different_nodes_as_a_deploy_does(project, capsys):
    view = project.client.view
    for node in view.sorted_nodes():
        description = evolve(node.description, runtimes=(RuntimeKind.DOCKER,))
        view = evolve(view, nodes=view.nodes.set(node.id, evolve(node, description=description)))
    project.client.view = view
    assert project.run("plan", APART) == 0
    said = capsys.readouterr().err.splitlines()
    [warning] = [line for line in said if "cannot reach" in line]
    assert warning.startswith("warning: shop_app on n")
    assert warning.endswith("under app: x-meshswarm: {placement: {affinity: [db]}}")
    beside = APART.replace("app, dep", "app, x-meshswarm: {placement: {affinity: [db]}}, dep")
    assert project.run("plan", beside) == 0
    assert "cannot reach" not in capsys.readouterr().err


def test_the_keys_for_programs_are_stable(project, capsys):
    project.deploy(WEB % ("a", 1))
    found = project.plan(WEB % ("b", 1), capsys)
    assert found.pop("verdict")["survives"]
    assert found == {
        "stack": "shop",
        "services": [
            {
                "name": "shop_web",
                "action": "change",
                "changes": [
                    {"field": "command", "verb": "changed", "old": "serve a", "new": "serve b"}
                ],
                "replaced": 1,
                "at_once": 1,
                "order": "stop-first",
                "tasks": [],
            }
        ],
        "unchanged": 0,
    }


def test_the_exit_code_tells_whether_there_are_changes(project):
    assert project.run("plan", WEB % ("a", 1), "--exit-code") == 10
    project.deploy(WEB % ("a", 1))
    assert project.run("plan", WEB % ("a", 1), "--exit-code") == 0


def test_what_no_node_takes_says_why(project, capsys):
    text = """
services:
  web:
    command: serve
    deploy: {placement: {constraints: [node.labels.disk == ssd]}}
    x-meshswarm: {runtime: process}
"""
    assert project.run("plan", text) == 0
    assert "  shop_web.1 waits: " in capsys.readouterr().out


def test_a_release_that_no_node_takes_says_why(project, capsys):
    project.deploy(WEB % ("a", 1))
    large = "deploy: {resources: {reservations: {memory: 900G}}}, scale"
    assert project.run("plan", (WEB % ("a", 1)).replace("scale", large)) == 0
    assert "  shop_web waits: the new version cannot start: " in capsys.readouterr().out


ONE_PER_NODE = """
services:
  %s:
    command: serve
    deploy: {replicas: %d, placement: {max_replicas_per_node: 1}}
    ports: [{target: 8000, published: 8000, mode: host}]
    x-meshswarm: {runtime: process, priority: %d}
"""


def test_a_further_replica_that_no_node_takes_says_why(project, capsys):
    project.deploy(ONE_PER_NODE % ("web", 2, 0))
    (service,) = project.plan(ONE_PER_NODE % ("web", 4, 0), capsys)["services"]
    waits = {task["slot"]: task["node"] is None for task in service["tasks"]}
    assert {"shop_web.3": False, "shop_web.4": True} == waits


@pytest.mark.parametrize(
    ("replicas", "fate"),
    [(1, "would be preempted by a higher priority, and start on n"), (3, "and then stay down")],
)
def test_a_task_that_would_be_preempted_is_named(project, capsys, replicas, fate):
    project.deploy(ONE_PER_NODE % ("web", replicas, 0))
    pin = f"constraints: [node.hostname == {places(project.client.view)['shop_web.1'][1]}]"
    text = (ONE_PER_NODE % ("vip", 1, 5)).replace("max_replicas_per_node: 1", pin)
    capsys.readouterr()
    assert project.run("plan", text, "-p", "other") == 0
    (warning,) = (line for line in capsys.readouterr().err.splitlines() if "shop_web.1" in line)
    assert fate in warning


def test_another_project_of_the_same_name_is_refused_as_by_deploy(project):
    project.deploy(WEB % ("a", 1))
    assert project.run("plan", (WEB % ("a", 1)).replace("web:", "api:")) == 6


VERSIONS = st.dictionaries(
    st.sampled_from(["web", "api", "db"]),
    st.tuples(st.sampled_from(["a", "b"]), st.integers(0, 4)),
    min_size=1,
)


def loaded(services):
    """The stack of these services, each with a command and a number of replicas."""
    lines = [
        f"  {name}: {{command: {command}, scale: {n}, x-meshswarm: {{runtime: process}}}}"
        for name, (command, n) in services.items()
    ]
    text = "\n".join(["services:", *lines]).encode()
    return load(text, file="c.yml", name="shop", directory="/p", environment={}, read=_nothing)


def _nothing(path):
    return None


@settings(deadline=None, max_examples=25, phases=(Phase.explicit, Phase.reuse, Phase.generate))
@given(before=VERSIONS, after=VERSIONS)
def test_what_is_planned_is_what_a_deploy_does(before, after):
    client = FakeClient(
        settled(then(cluster_of("n1", "n2", "n3"), PutStack(spec=loaded(before).spec)))
    )
    planned = asyncio.run(planning.plan(client, loaded(after), Choices(replace=True))).changes
    was = places(client.view)
    now = places(settled(then(client.view, PutStack(spec=loaded(after).spec))))

    actions = {service.name: service.action for service in planned.services}
    expected = {f"shop_{name}": "create" for name in after.keys() - before.keys()}
    expected |= {f"shop_{name}": "remove" for name in before.keys() - after.keys()}
    both = before.keys() & after.keys()
    expected |= {f"shop_{name}": "change" for name in both if before[name] != after[name]}
    assert actions == expected
    replaced = [slot for slot in was.keys() & now.keys() if was[slot][0] != now[slot][0]]
    assert sum(service.replaced for service in planned.services) == len(replaced)
    foreseen = {task.slot: task.node for service in planned.services for task in service.tasks}
    new = {slot: node for slot, (_, node) in now.items() if slot not in was}
    assert new.keys() <= foreseen.keys()
    if before.items() <= after.items():  # else it matters how soon old tasks have stopped
        # Of equally good nodes any may be chosen, so only the tasks of each node are counted.
        stay = [node for _, node in was.values()]
        planned_loads = Counter([*stay, *(foreseen[slot] for slot in new)])
        assert sorted(planned_loads.values()) == sorted(Counter([*stay, *new.values()]).values())


def test_a_restart_with_a_dependency_has_its_reason(project, capsys):
    text = """
services:
  db: {command: 'serve %s', x-meshswarm: {runtime: process}}
  web:
    command: serve
    scale: 2
    x-meshswarm: {runtime: process}
    depends_on: {db: {condition: service_started, restart: true}}
"""
    project.deploy(text % "a")
    planned = {service["name"]: service for service in project.plan(text % "b", capsys)["services"]}
    assert planned["shop_web"]["replaced"] == 2
    assert project.run("plan", text % "b") == 0
    assert "change shop_web\n  dependency changed\n" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("placement", "order"), [("{}", "start-first"), ("{max_replicas_per_node: 1}", "stop-first")]
)
def test_a_plan_names_the_order_that_the_rollout_will_take(project, capsys, placement, order):
    deploy = f"deploy: {{replicas: 3, placement: {placement}}}"
    view = project.client.view
    for node in view.sorted_nodes():
        description = evolve(node.description, runtimes=(RuntimeKind.DOCKER,))
        view = evolve(view, nodes=view.nodes.set(node.id, evolve(node, description=description)))
    project.client.view = view
    text = f"services: {{web: {{image: web, command: 'serve %s', ports: ['80:80'], {deploy}}}}}"
    project.deploy(text % "a")
    assert project.plan(text % "b", capsys)["services"][0]["order"] == order


def test_the_verdict_comes_last_in_a_shared_pipe(project, monkeypatch, tmp_path):
    with (tmp_path / "both").open("a") as out, (tmp_path / "both").open("a", buffering=1) as err:
        monkeypatch.setattr("sys.stdout", out)
        monkeypatch.setattr("sys.stderr", err)
        assert project.run("plan", WEB % ("a", 2)) == 0
    assert "survive" in (tmp_path / "both").read_text().splitlines()[-1]
