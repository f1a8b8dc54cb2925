"""A replica keeps its host name, and a completed migration stays so, wherever the app goes."""

import pytest
from attrs import evolve

from meshswarm.model.task import Reason, TaskState
from meshswarm.network.endpoints import endpoint_of
from meshswarm.store.assignments import assignments_of
from meshswarm.store.commands import ReportTasks, TaskReport
from meshswarm.store.topics.nodes import ForgetNode
from tests.cli.volumes.standby_cluster import DB

WEB = "image: 'web:1', restart: always"
SERVED = f"{WEB}, ports: ['80:80']"
"""Its new tasks start before the old ones stop."""
WAITS = "depends_on: {migrate: {condition: service_completed_successfully}}"


def live(cluster, service):
    tasks = cluster.view.tasks_of(cluster.view.find_service(f"t_{service}").id)
    return sorted((task for task in tasks if task.is_healthy), key=lambda task: task.slot)


def names(cluster, service):
    """Return the host names that the agents are told to give; None leaves it to the engine."""
    given = (assignments_of(cluster.view, x.node_id)[x.id] for x in live(cluster, service))
    return [assignment.spec.options.get("hostname") for assignment in given]


def end(cluster, service, reason):
    task = live(cluster, service)[0]
    status = evolve(task.status, state=TaskState.FAILED, reason=reason)
    report = TaskReport(task_id=task.id, status=status)
    cluster.apply(ReportTasks(node_id=task.node_id, reports=(report,)))


def node_of(cluster, service):
    return cluster.view.nodes[live(cluster, service)[0].node_id].name


EVENTS = {
    "crash": lambda cluster, service: end(cluster, service, Reason.EXITED),
    "reboot": lambda cluster, service: end(cluster, service, Reason.VANISHED),
    "restart": lambda cluster, service: cluster.run(f"service restart t_{service}"),
    "stop": lambda cluster, service: [cluster.run(f"{x} t_{service}") for x in ("stop", "start")],
    "drain": lambda cluster, service: cluster.run(f"node drain {node_of(cluster, service)}"),
    "power cut": lambda cluster, service: cluster.down.add(node_of(cluster, service)),
}


def suffer(cluster, service, event):
    before = live(cluster, service)[0].id
    EVENTS[event](cluster, service)
    cluster.settle(20)
    assert before != live(cluster, service)[0].id, cluster.err


def forget_names(cluster):
    """Make the tasks those of release 0.6, whose containers have their short ids as names."""
    tasks = cluster.view.tasks
    for task in cluster.view.tasks.values():
        tasks = tasks.set(task.id, evolve(task, hostname=""))
    cluster.view = evolve(cluster.view, tasks=tasks)


@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize("body", [DB, SERVED], ids=["data", "start-first"])
def test_a_container_that_the_engine_has_named_passes_its_name_on(cluster, body, event):
    assert 0 == cluster.deploy(app=body), cluster.err
    forget_names(cluster)
    cluster.settle()
    assert [None] == names(cluster, "app")
    name = live(cluster, "app")[0].status.runtime_id[:12]
    for step in event, "crash":
        suffer(cluster, "app", step)
        assert [name] == names(cluster, "app")


def test_replicas_have_names_of_their_own_that_outlast_their_history(cluster):
    assert 0 == cluster.deploy(web=f"{WEB}, scale: 3"), cluster.err
    first = names(cluster, "web")
    assert 3 == len(set(first) - {None})
    for event in ["reboot", "restart"] * 4 + ["power cut"]:
        suffer(cluster, "web", event)
    assert first == names(cluster, "web")


def test_the_name_returns_with_the_data_after_a_release_and_after_down(cluster):
    assert 0 == cluster.deploy(db=DB), cluster.err
    first = names(cluster, "db")
    assert 0 == cluster.deploy(db=DB.replace("db:1", "db:2")), cluster.err
    assert first == names(cluster, "db")
    assert 0 == cluster.run("down -p t"), cluster.err
    assert 0 == cluster.deploy(db=DB), cluster.err
    assert first == names(cluster, "db") != [None]


def test_two_versions_side_by_side_have_two_names(cluster):
    assert 0 == cluster.deploy(web=SERVED), cluster.err
    first = names(cluster, "web")
    assert 0 != cluster.deploy(web=f"{SERVED}, command: [fail]")
    suffer(cluster, "web", "crash")
    assert first == names(cluster, "web")
    assert 0 == cluster.deploy(web=SERVED.replace("web:1", "web:2")), cluster.err
    second = names(cluster, "web")
    suffer(cluster, "web", "crash")
    assert first != second == names(cluster, "web")


@pytest.mark.parametrize(
    ("attribute", "name"),
    [
        ("hostname: mq", "mq"),
        ("network_mode: host", None),
        ("uts: host", None),
        ("network_mode: 'service:web'", None),
        ("volumes: ['/var/run/docker.sock:/var/run/docker.sock']", None),
    ],
)
def test_a_name_from_the_file_the_host_or_the_engine_stays_theirs(cluster, attribute, name):
    assert 0 == cluster.deploy(web=WEB, other=f"{WEB}, {attribute}"), cluster.err
    assert [name] == names(cluster, "other")


def test_peers_on_other_nodes_can_resolve_the_name(cluster):
    assert 0 == cluster.deploy(web=WEB), cluster.err
    task = evolve(live(cluster, "web")[0], addresses={"t_default": "10.208.0.2"})
    assert names(cluster, "web")[0] in endpoint_of(cluster.view, task).names


@pytest.mark.parametrize("event", ["reboot", "drain", "power cut"])
@pytest.mark.parametrize("more", ["", "restart: on-failure", "deploy: {mode: replicated-job}"])
def test_a_completed_migration_does_not_follow_its_data(cluster, more, event):
    migrate = f"image: 'db:1', command: [finish], volumes: ['data:/data'], {more}"
    assert 0 == cluster.deploy(db=f"{DB}, {WAITS}", migrate=migrate), cluster.err
    cluster.settle()
    suffer(cluster, "db", event)
    assert 0 == cluster.deploy(db=f"{DB}, {WAITS}", migrate=migrate), cluster.err
    assert 1 == sum(name == "t_migrate" for name, *_ in cluster.started)


def test_a_migration_stays_completed_when_the_former_primary_is_removed(cluster):
    migrate = "image: 'db:1', command: [finish], volumes: ['data:/data']"
    assert 0 == cluster.deploy(db=f"{DB}, {WAITS}", migrate=migrate), cluster.err
    cluster.settle()
    former = cluster.group.primary
    suffer(cluster, "db", "power cut")
    cluster.apply(ForgetNode(node_id=former, keeps_results=True))
    assert former not in cluster.view.nodes
    cluster.settle(20)
    assert 1 == sum(name == "t_migrate" for name, *_ in cluster.started)
