"""A host that shuts down leaves the traffic, and gives away the tasks that have no data on it."""

import pytest
from attrs import evolve

from meshswarm.control.nodes.drain import tell_leaving
from meshswarm.control.nodes.events import node_events
from meshswarm.control.nodes.kept_tasks import awaited_tasks
from meshswarm.errors import Conflict
from meshswarm.model.network import Port
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.rollout import UpdateOrder, UpdatePolicy
from meshswarm.model.service import Mode, RestartCondition, RestartPolicy, Service
from meshswarm.model.task import DesiredState, Health, TaskState
from meshswarm.network.traffic_report import endpoint_reports
from meshswarm.reports.event_history import node_past
from meshswarm.reports.explain.slots import while_silent
from meshswarm.reports.wording import state_in_words
from meshswarm.store.commands import CreateTask, RegisterNode, ReportTasks, SetDesired, TaskReport
from meshswarm.store.topics.nodes import AnnounceRestart, AnnounceShutdown
from meshswarm.store.view import View
from tests.control.volumes.test_homes import database, held
from tests.support.builders import NOW_MS, commit, node, service, task, view
from tests.support.deciding import carried_out, decided, of_kind

N1, N2 = node("n1"), node("n2")
START_FIRST = UpdatePolicy(order=UpdateOrder.START_FIRST)
PORTS = (Port(published=8080, target=80, is_ingress=True),)


def shutting_down(before: View, node: Node = N1) -> View:
    return commit(before, AnnounceShutdown(node_id=node.id, incarnation=node.incarnation)).view


def returned(before: View) -> View:
    command = RegisterNode(
        node_id=N1.id,
        name=N1.name,
        role=N1.role,
        address=N1.address,
        labels={},
        incarnation=N1.incarnation + 1,
        description=N1.description,
    )
    return commit(before, command).view


def passed(before: View) -> View:
    return carried_out(before, decided(before))


def test_all_replicas_start_elsewhere_at_once_and_the_old_ones_run_on() -> None:
    web = service("web", replicas=3, update=START_FIRST)
    before = shutting_down(view([N1, N2], [web], [task(web, slot, N1) for slot in (1, 2, 3)]))
    decision = decided(before)
    assert 3 * [N2.id] == [command.node_id for command in of_kind(decision, CreateTask)]
    assert [] == of_kind(decision, SetDesired)
    moving = carried_out(before, decision)
    assert () == decided(moving).commands
    assert ["web.1", "web.2", "web.3"] == awaited_tasks(before, N1.id)
    assert ["web.1", "web.2", "web.3"] == awaited_tasks(moving, N1.id)
    assert tell_leaving(moving, web, NOW_MS)[0].startswith("web.1 is to leave n1, which shuts down")


def test_a_service_that_stops_first_never_runs_twice_and_moves_in_turns() -> None:
    web = service("web", replicas=2)
    decision = decided(shutting_down(view([N1, N2], [web], [task(web, 1, N1), task(web, 2, N1)])))
    assert ["web-1"] == [command.task_id for command in of_kind(decision, SetDesired)]
    assert [DesiredState.READY] == [command.desired for command in of_kind(decision, CreateTask)]


@pytest.mark.parametrize(
    "staying",
    [
        database(),
        service("once", restart=RestartPolicy(condition=RestartCondition.NONE)),
        service("each", mode=Mode.GLOBAL),
    ],
)
def test_tasks_that_cannot_move_stay_and_are_not_awaited(staying: Service) -> None:
    slot = 0 if staying.spec.mode.is_global else 1
    one = task(staying, slot, N1)
    after = passed(shutting_down(view([N1, N2], [staying], [one], held_volumes=[held()])))
    assert one == after.tasks[one.id]
    assert [] == awaited_tasks(after, N1.id)


def test_hosts_that_shut_down_together_do_not_wait_for_each_other() -> None:
    web = service("web", replicas=2, update=START_FIRST)
    first = passed(shutting_down(view([N1, N2], [web], [task(web, 1, N1), task(web, 2, N2)])))
    both = passed(shutting_down(first, N2))
    [successor] = (task for task in both.tasks_on(N2.id) if task.slot == 1)
    assert not successor.is_live
    assert ([], ["web.1"]) == (awaited_tasks(both, N1.id), awaited_tasks(both, N2.id))
    assert all(both.tasks[name].is_live for name in ("web-1", "web-2"))


def test_a_task_that_found_no_other_host_stays_once_its_host_is_back() -> None:
    web = service("web", update=START_FIRST)
    away = passed(shutting_down(view([N1], [web], [task(web, 1, N1)])))
    assert [(True, False)] == [(t.is_live, t.leaves) for t in passed(returned(away)).tasks.values()]


@pytest.mark.parametrize("availability", Availability)
def test_the_return_ends_the_shutdown_and_keeps_the_availability(
    availability: Availability,
) -> None:
    away = shutting_down(view([evolve(N1, availability=availability)]))
    back = returned(away)
    rows = [view.nodes[N1.id] for view in (away, back)]
    assert [True, False] == [row.is_shutting_down for row in rows]
    assert {availability} == {row.availability for row in rows}
    late = commit(back, AnnounceShutdown(node_id=N1.id, incarnation=N1.incarnation))
    assert isinstance(late.outcome.error, Conflict)


def test_a_host_that_has_shut_down_is_waited_for_and_says_so() -> None:
    db = database()
    going = shutting_down(view([N1, N2], [db], [task(db, 1, N1)], held_volumes=[held()]))
    end = AnnounceRestart(node_id=N1.id, incarnation=N1.incarnation, restart_ms=300_000)
    ended = commit(going, end).view
    decision = decided(ended, silent={"n1": 200_000})
    assert ["shut down"] == [command.event for command in node_events(ended, decision.commands)]
    off = carried_out(ended, decision)
    row = off.nodes[N1.id]
    assert (NodeState.SUSPECT, "shut down") == (row.state, state_in_words(row))
    assert ["shutting down", "shut down"] == [event.event for event in node_past(row)]
    assert while_silent(off, row, off.tasks["db-1"], NOW_MS) == (
        "its host has shut down; it starts again with n1, because its volume data is there"
    )


@pytest.mark.parametrize(
    ("state", "health", "serving"),
    [
        (TaskState.STARTING, Health.NONE, "old"),
        (TaskState.RUNNING, Health.STARTING, "old"),
        (TaskState.RUNNING, Health.HEALTHY, "new"),
    ],
)
def test_the_host_gets_traffic_only_until_another_task_is_ready(
    state: TaskState, health: Health, serving: str
) -> None:
    web = service("web", ports=PORTS)
    old = task(web, 1, N1, id="old", health=Health.HEALTHY)
    new = task(web, 1, N2, state, id="new", health=health)
    reports = endpoint_reports(shutting_down(view([N1, N2], [web], [old, new])), web.id)
    assert [serving] == [report.task_id for report in reports if report.gets_traffic]


def test_a_task_from_before_the_reboot_gets_traffic_only_once_it_is_reported_again() -> None:
    def serving(now: View) -> set[str]:
        return {report.task_id for report in endpoint_reports(now, web.id) if report.gets_traffic}

    web = service("web", mode=Mode.GLOBAL, ports=PORTS)
    old, other = (task(web, 0, on, id=on.name, health=Health.HEALTHY) for on in (N1, N2))
    before = view([N1, N2], [web], [old, other])
    assert {"n1", "n2"} == serving(returned(before))  # only the node has restarted
    back = returned(shutting_down(before))
    assert {"n2"} == serving(back)
    report = ReportTasks(node_id=N1.id, reports=(TaskReport(task_id=old.id, status=old.status),))
    assert {"n1", "n2"} == serving(commit(back, report).view)
