"""Nodes that are low on disk space: where tasks go, and who says so."""

import pytest
from attrs import evolve

from meshswarm.actions.doctor.gather_cluster import ClusterFacts
from meshswarm.cli.terminal import rows
from meshswarm.cli.terminal.output import cells
from meshswarm.model.node import NodeDescription
from meshswarm.model.service import Mode, RuntimeKind, ServiceSpec, TaskSpec
from meshswarm.model.task import TaskState
from meshswarm.model.volume import Mount, MountKind
from meshswarm.reports import event_history
from meshswarm.reports.why import why
from meshswarm.store.commands import PutService, RegisterNode
from meshswarm.store.topics.volumes import HoldVolumes
from meshswarm.store.view import View
from tests.support.doctor_checks import check_disk_space
from tests.support.fake_cluster import cluster_of, running, then

LOW = "free space at /engine fell below 2.0 GiB"


def reported(view: View, name: str, low: str = "", *images: str) -> View:
    node = view.find_node(name)
    facts = NodeDescription(runtimes=(RuntimeKind.DOCKER,), low_disk=low, images=images)
    command = RegisterNode(
        node_id=node.id,
        name=name,
        role=node.role,
        address=node.address,
        incarnation=1,
        labels={},
        description=facts,
    )
    return then(view, command)


def two_nodes() -> View:
    return reported(reported(cluster_of("n1", "n2"), "n1"), "n2")


def settled(view: View, *specs: ServiceSpec) -> View:
    view = then(view, *(PutService(spec=spec) for spec in specs))
    for _ in range(30):
        view = running(view)
    return view


def runs(view: View) -> list[tuple[str, str]]:
    tasks = (task for task in view.tasks.values() if task.status.state is TaskState.RUNNING)
    return sorted((str(task.node_id)[2:], str(view.spec_of(task).task.image)) for task in tasks)


@pytest.mark.parametrize(
    ("task", "nodes"),
    [
        (TaskSpec(image="docker.io/library/app"), ["n1", "n2"]),
        (TaskSpec(image="app:2"), ["n2", "n2"]),
        (TaskSpec(image="app").pinned(f"sha256:{'a' * 64}"), ["n2", "n2"]),
        (TaskSpec(image="app", options={"pre_start": [{"image": "tool"}]}), ["n2", "n2"]),
    ],
)
def test_a_low_node_only_gets_tasks_whose_images_it_has(task: TaskSpec, nodes: list[str]) -> None:
    view = reported(two_nodes(), "n1", LOW, "app:latest")
    view = settled(view, ServiceSpec(name="web", replicas=2, task=task))
    assert nodes == [node for node, _ in runs(view)]


@pytest.mark.parametrize("bond", ["named", "unnamed", "global"])
def test_an_update_that_is_bound_to_a_low_node_waits_while_the_old_task_runs(bond: str) -> None:
    mount = Mount(kind=MountKind.VOLUME, source="data" if bond == "named" else None, target="/d")
    mode = Mode.GLOBAL if bond == "global" else Mode.REPLICATED
    spec = ServiceSpec(name="db", mode=mode, task=TaskSpec(image="db:1", mounts=(mount,)))
    view = settled(two_nodes(), spec)
    home, service = runs(view)[0][0], view.find_service("db")
    if bond == "unnamed":
        hold = HoldVolumes(
            service="db",
            slot="1",
            node_id=view.find_node(home).id,
            names=(),
            placed_at=view.index,
            unnamed_of=service.id,
        )
        view = then(view, hold)
    view = reported(view, home, LOW, "db:1")
    view = settled(view, evolve(spec, task=evolve(spec.task, image="db:2")))
    assert (home, "db:1") in runs(view)
    assert LOW in str(why(view, view.find_service("db"), view.clock_ms).summary)
    assert (home, "db:2") in runs(settled(reported(view, home)))


def test_only_transitions_are_events() -> None:
    before = two_nodes()
    view = reported(reported(reported(before, "n1", LOW), "n1", LOW, "app:1"), "n1")
    expected = [f"disk low: {LOW}", "disk ok"]
    assert expected == [event.words for event in event_history.changes(before, view)]
    assert expected == [event.words for event in event_history.past(view) if "disk" in event.event]


def test_node_ls_and_doctor_name_a_low_node() -> None:
    view = reported(two_nodes(), "n1", LOW)
    assert [LOW in row[-1] for row in cells(rows.nodes(view, None))[1]] == [True, False]
    [finding] = check_disk_space(
        ClusterFacts(answers=(), client_version="", nodes=tuple(view.sorted_nodes()))
    )
    assert finding.hint == "meshswarm prune --node n1"
