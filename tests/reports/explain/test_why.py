"""Why a service is not whole, from a view alone."""

import pytest
from attrs import evolve

from meshswarm.cli.cluster.summary import summary
from meshswarm.model.network import Port
from meshswarm.model.node import NodeState
from meshswarm.model.placement import Placement
from meshswarm.model.resources import Resources
from meshswarm.model.rollout import Rollout, RolloutPhase, UpdateOrder, UpdatePolicy
from meshswarm.model.service import (
    Comparison,
    Condition,
    Constraint,
    Dependency,
    Mode,
    RestartCondition,
    RestartPolicy,
    RuntimeKind,
    Service,
)
from meshswarm.model.task import DesiredState, Health, Reason, TaskState
from meshswarm.reports.why import why
from meshswarm.store.view import View
from tests.support.builders import NOW_MS, node, service, task, view

N1, N2 = node("n1"), node("n2")
DOWN = node("n3", state=NodeState.DOWN)
SSD = Constraint(key="node.labels.disk", comparison=Comparison.EQUAL, value="ssd")
WEB = service("web", replicas=2)


def test_a_whole_service_has_nothing_to_explain() -> None:
    report = why(view([N1], [WEB], [task(WEB, 1, N1), task(WEB, 2, N1)]), WEB, NOW_MS)
    assert report.slots == ()
    assert (report.desired, report.healthy) == (2, 2)
    assert report.summary == ("2 of 2 tasks of web run and are healthy",)


def test_a_warning_about_a_healthy_task_is_told() -> None:
    warned = [task(WEB, slot, on, message="the volume was gone") for slot, on in ((1, N1), (2, N2))]
    report = why(view([N1, N2], [WEB], warned), WEB, NOW_MS)
    assert (2, ()) == (report.healthy, report.slots)
    assert "web on n1, n2: the volume was gone" == report.summary[-1]


def test_a_task_that_nobody_can_ask_for_is_not_well() -> None:
    silent = task(
        WEB, 2, N1, reason=Reason.RUNTIME_UNAVAILABLE, message="the Docker engine does not answer"
    )
    report = why(view([N1], [WEB], [task(WEB, 1, N1), silent]), WEB, NOW_MS)
    [slot] = report.slots
    assert (Reason.RUNTIME_UNAVAILABLE, "the Docker engine does not answer") == (
        slot.reason,
        slot.message,
    )
    assert report.healthy == 1


def test_a_task_without_a_node_is_told_node_by_node() -> None:
    picky = service("web", constraints=(SSD,))
    waiting = task(picky, 1, reason=Reason.NO_SUITABLE_NODE, message="no suitable node: ...")
    report = why(view([N1, N2, DOWN], [picky], [waiting]), picky, NOW_MS)
    [slot] = report.slots
    assert (slot.slot, slot.node, slot.state) == (1, None, TaskState.PENDING)
    assert slot.reason is Reason.NO_SUITABLE_NODE
    assert slot.refusals == {
        "n1": ("lacks node.labels.disk==ssd",),
        "n2": ("lacks node.labels.disk==ssd",),
        "n3": ("is down", "lacks node.labels.disk==ssd"),
    }


def test_a_slot_in_backoff_says_when_it_starts_and_what_came_before() -> None:
    failed = task(
        WEB,
        1,
        N1,
        TaskState.FAILED,
        id="dead",
        reason=Reason.EXITED,
        message="exit code 3",
        exit_code=3,
        created_at_ms=1,
        ran_ms=5,
    )
    waiting = task(
        WEB,
        1,
        N1,
        TaskState.READY,
        attempt=2,
        desired=DesiredState.READY,
        not_before_ms=NOW_MS + 1_500,
    )
    report = why(view([N1], [WEB], [failed, waiting, task(WEB, 2, N1)]), WEB, NOW_MS)
    [slot] = report.slots
    assert (slot.reason, slot.message) == (Reason.BACKOFF, "starts in 1.5 s, as attempt 3")
    assert slot.refusals == {}
    [end] = slot.exits
    assert (end.task_id, end.node, end.exit_code, end.at_ms) == ("dead", "n1", 3, 6)
    assert end.message == "exit code 3"


def test_a_slot_that_is_given_up_says_so() -> None:
    once = service("web", restart=RestartPolicy(condition=RestartCondition.NONE))
    dead = task(once, 1, N1, TaskState.FAILED, reason=Reason.EXITED, message="exit code 3")
    [slot] = why(view([N1], [once], [dead]), once, NOW_MS).slots
    assert slot.refusals == {}, "no node is asked for it"
    assert slot.task_id == dead.id
    assert slot.message == (
        "not replaced: it failed (exit code 3), and its restart condition is none"
    )


def test_an_unhealthy_task_and_a_waiting_one_say_so() -> None:
    unhealthy = task(WEB, 1, N1, health=Health.STARTING)
    old = task(WEB, 2, N1, id="old", desired=DesiredState.SHUTDOWN, created_at_ms=1)
    new = task(WEB, 2, N1, TaskState.READY, id="new", desired=DesiredState.READY)
    report = why(view([N1], [WEB], [unhealthy, old, new]), WEB, NOW_MS)
    assert [slot.message for slot in report.slots] == [
        "its health is starting",
        "waits until web.2.old has stopped",
    ]


def test_a_slot_that_nobody_filled_yet_is_told() -> None:
    report = why(view([N1], [WEB], [task(WEB, 2, N1)]), WEB, NOW_MS)
    [slot] = report.slots
    assert (slot.slot, slot.task_id) == (1, None)
    assert slot.message == "no task was created for this slot yet"
    assert slot.refusals == {"n1": ()}


def test_a_rollout_under_way_or_held_up_is_told() -> None:
    web = service("web", replicas=2, revision=2, constraints=(SSD,))
    tasks = [task(web, 1, N1, revision=1), task(web, 2, N1, revision=1)]
    report = why(view([N1], [web], tasks), web, NOW_MS)
    assert report.slots == ()
    assert report.summary[1].startswith("2 of 2 slots still have another version")
    assert report.summary[2] == (
        "the new version cannot start: no suitable node: 1 of 1 lacks node.labels.disk==ssd"
    )


def test_a_global_service_is_told_by_node() -> None:
    agent = service("agent", mode=Mode.GLOBAL)
    lost = task(agent, 0, DOWN, TaskState.LOST, message="node n3 is down")
    report = why(view([N1, DOWN], [agent], [task(agent, 0, N1), lost]), agent, NOW_MS)
    [slot] = report.slots
    assert (slot.slot, slot.node, slot.refusals) == (0, "n3", {"n3": ("is down",)})
    assert (report.desired, report.healthy) == (2, 1)


def test_a_service_that_wants_nothing_says_why() -> None:
    idle = service("web", replicas=0)
    assert why(view([N1], [idle]), idle, NOW_MS).summary == (
        "web needs no task: it is scaled to 0",
    )
    nowhere = service("agent", mode=Mode.GLOBAL, constraints=(SSD,))
    [line] = why(view([N1], [nowhere]), nowhere, NOW_MS).summary
    assert "each node is drained or does not meet its constraints" in line


def test_a_cluster_without_a_ready_node_is_told() -> None:
    report = why(view([DOWN], [WEB], [task(WEB, 1), task(WEB, 2)]), WEB, NOW_MS)
    assert report.summary == (
        "0 of 2 tasks of web run and are healthy",
        "no node of the cluster is ready",
    )


def updating(before: View, web: Service) -> View:
    """The view while the service is rolled out."""
    rollout = Rollout(
        service_id=web.id,
        edition=1,
        stable_revision=1,
        revision=web.revision,
        phase=RolloutPhase.UPDATING,
        since_ms=NOW_MS,
        started_at_ms=NOW_MS,
        progressed_at_ms=NOW_MS,
    )
    return evolve(before, rollouts=before.rollouts.set(web.id, rollout))


def test_a_rollout_without_capacity_beside_the_old_tasks_says_what_needs_none() -> None:
    first = UpdatePolicy(order=UpdateOrder.START_FIRST)
    one_each = Placement(max_replicas_per_node=1)
    web = service("web", replicas=2, revision=2, update=first, placement=one_each)
    tasks = [task(web, 1, N1, revision=1), task(web, 2, N2, revision=1)]
    summary = why(updating(view([N1, N2], [web], tasks), web), web, NOW_MS).summary
    assert summary[-2] == (
        "the new version cannot start: "
        "no suitable node: 2 of 2 have 1 task of web, its limit on a node;"
        " start-first needs capacity for one extra task; "
        "`meshswarm service update web --order stop-first` needs none"
    )
    assert not [line for line in summary if "its turn" in line], "which it has not"


def test_a_rollout_whose_port_is_taken_names_who_has_it() -> None:
    ports = (Port(target=80, published=8080),)
    gate = service("gate", ports=ports)
    web = service("web", revision=2, ports=ports)
    tasks = [task(web, 1, N1, revision=1), task(gate, 1, N1)]
    summary = why(updating(view([N1], [web, gate], tasks), web), web, NOW_MS).summary
    assert summary[-2] == (
        "the new version cannot start: no suitable node: 1 of 1 has port 8080/tcp taken; "
        "gate publishes the same port"
    )


def test_a_task_that_has_just_begun_again_after_failures_runs_and_is_still_reported() -> None:
    failed = task(WEB, 1, N1, TaskState.FAILED, id="dead", created_at_ms=NOW_MS - 9_000, ran_ms=1)
    again = task(WEB, 1, N1, attempt=5, created_at_ms=NOW_MS - 2_000)
    whole = task(WEB, 2, N1)
    report = why(view([N1], [WEB], [failed, again, whole]), WEB, NOW_MS)
    assert (report.desired, report.healthy) == (2, 2)
    assert report.summary == (
        "2 of 2 tasks of web run and are healthy; 1 of them started again after a failure just now",
    )
    [slot] = report.slots
    assert (slot.message, slot.failures) == ("it has run for 2 s after 5 failures in a row", 5)
    assert why(view([N1], [WEB], [failed, again, whole]), WEB, NOW_MS + 60_000).slots == ()
    told = summary(view([N1], [WEB], [failed, evolve(again, attempt=1), whole]), [], NOW_MS)
    assert ("all is well", "note: web has just started again after a failure") == (told[0], told[2])


@pytest.mark.parametrize(
    ("state", "reason"), [(TaskState.FAILED, Reason.STOPPED), (TaskState.LOST, Reason.NODE_DOWN)]
)
def test_a_task_that_follows_a_stopped_or_lost_one_has_no_failures_told(state, reason) -> None:
    failed = task(WEB, 1, N1, TaskState.FAILED, id="dead", created_at_ms=NOW_MS - 200_000, ran_ms=1)
    ended = task(WEB, 1, N1, state, id="ended", attempt=5, created_at_ms=NOW_MS - 190_000)
    ended = evolve(ended, status=evolve(ended.status, reason=reason))
    again = task(WEB, 1, N1, attempt=5, created_at_ms=NOW_MS - 2_000)
    report = why(view([N1], [WEB], [failed, ended, again, task(WEB, 2, N1)]), WEB, NOW_MS)
    assert (("2 of 2 tasks of web run and are healthy",), ()) == (report.summary, report.slots)


def test_what_has_completed_needs_nothing() -> None:
    once = service("web", replicas=2, restart=RestartPolicy(condition=RestartCondition.ON_FAILURE))
    over = task(once, 1, N1, TaskState.COMPLETE, reason=Reason.COMPLETED)
    report = why(view([N1], [once], [over, task(once, 2, N1)]), once, NOW_MS)
    assert report.slots == ()
    assert report.summary == (
        "1 of 2 tasks of web completed",
        "1 of 2 tasks of web run and are healthy",
    )


def test_each_node_is_judged_with_what_sidecars_reserve_and_without_the_slot_s_own_tasks():
    container = {"runtime": RuntimeKind.DOCKER, "image": "app"}
    vpn, after = service("vpn", **container), Dependency(service="vpn", condition=Condition.STARTED)
    needs = {"reservations": Resources(nano_cpus=3 * 10**9), "depends_on": (after,)}
    app = service("app", network_service="vpn", **needs, **container)
    main = task(vpn, 1, DOWN)
    rows = [main, evolve(task(app, 1, DOWN), network_task=main.id)]
    (slot,) = why(view([node("n1", cpus=2), DOWN], [vpn, app], rows), vpn, NOW_MS).slots
    assert {"n1": ("has fewer than 3 CPUs unreserved",), "n3": ("is down",)} == slot.refusals
