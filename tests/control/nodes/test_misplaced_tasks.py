"""Tasks whose nodes no longer meet their constraints."""

from attrs import evolve

from meshswarm.control.nodes.drain import tell_leaving
from meshswarm.ids import TaskId
from meshswarm.model.node import Availability
from meshswarm.model.placement import Affinity, Placement
from meshswarm.model.resources import Resources
from meshswarm.model.rollout import UpdateOrder, UpdatePolicy
from meshswarm.model.service import Comparison, Constraint, Mode
from meshswarm.model.task import DesiredState, TaskState
from meshswarm.store.commands import (
    CreateTask,
    MoveTasks,
    ReportTasks,
    SetDesired,
    TaskReport,
    UpdateNode,
)
from meshswarm.store.view import Table, View
from tests.support.builders import NOW_MS, commit, node, service, task, view
from tests.support.deciding import carried_out, decided, kinds, of_kind

SSD = Constraint(key="node.labels.disk", comparison=Comparison.EQUAL, value="ssd")
SSDS = {"disk": "ssd"}
N1, N2 = (node(name, labels=SSDS) for name in ("n1", "n2"))
DIRTY = frozenset({(Table.NODES, str(N1.id))})
START_FIRST = UpdatePolicy(order=UpdateOrder.START_FIRST)


def _relabelled(before: View, disk: str = "hdd") -> View:
    return commit(before, UpdateNode(node_id=N1.id, labels={"disk": disk})).view


def test_tasks_leave_a_node_that_lost_its_label_one_at_a_time() -> None:
    web, other = service("web", replicas=2, constraints=(SSD,)), service("other")
    before = view([N1, N2], [web, other], [task(web, 1, N1), task(web, 2, N1), task(other, 1, N1)])
    assert () == decided(before).commands
    decision = decided(_relabelled(before), dirty=DIRTY)
    assert [MoveTasks(task_ids=("web-1", "web-2"))] == of_kind(decision, MoveTasks)
    stopped = SetDesired(task_id=task(web, 1).id, desired=DesiredState.SHUTDOWN)
    assert [stopped] == of_kind(decision, SetDesired)
    [created] = of_kind(decision, CreateTask)
    assert (1, N2.id) == (created.slot, created.node_id)
    assert () == decided(carried_out(_relabelled(before), decision)).commands


def test_a_service_that_starts_first_starts_elsewhere_first() -> None:
    web = service("web", constraints=(SSD,), update=START_FIRST)
    before = view([N1, N2], [web], [task(web, 1, N1)])
    assert [MoveTasks, CreateTask] == kinds(decided(_relabelled(before), dirty=DIRTY))


def test_a_task_that_fits_nowhere_stays_and_why_says_so() -> None:
    web = service("web", constraints=(SSD,))
    alone = evolve(N2, labels={})
    before = _relabelled(view([N1, alone], [web], [task(web, 1, N1)]))
    decision = decided(before, dirty=DIRTY)
    assert [MoveTasks] == kinds(decision)
    after = carried_out(before, decision)
    assert () == decided(after).commands
    assert [
        "web.1 is to leave n1, which no longer meets its constraints: no suitable node: 2 of 2 "
        "lack node.labels.disk==ssd"
    ] == tell_leaving(after, web, NOW_MS)


def test_a_task_that_stayed_leaves_as_soon_as_a_suitable_node_has_capacity() -> None:
    one_cpu = Resources(nano_cpus=1_000_000_000)
    web = service("web", constraints=(SSD,), reservations=one_cpu)
    other, small = service("other", reservations=one_cpu), node("n2", cpus=1, labels=SSDS)
    before = _relabelled(view([N1, small], [web, other], [task(web, 1, N1), task(other, 1, small)]))
    before = carried_out(before, decided(before, dirty=DIRTY))
    ended = evolve(before.tasks[TaskId("other-1")].status, state=TaskState.COMPLETE)
    reports = (TaskReport(task_id=TaskId("other-1"), status=ended),)
    after = commit(before, ReportTasks(node_id=small.id, reports=reports))
    created = of_kind(decided(after.view, dirty=after.changed), CreateTask)
    assert {web.id: small.id, other.id: N1.id} == {
        task.service_id: task.node_id for task in created
    }


def test_a_task_stays_if_its_node_gets_the_label_back() -> None:
    web = service("web", constraints=(SSD,))
    before = _relabelled(view([N1, evolve(N2, labels={})], [web], [task(web, 1, N1)]))
    after = _relabelled(carried_out(before, decided(before, dirty=DIRTY)), "ssd")
    assert [MoveTasks(task_ids=("web-1",), leaves=False)] == list(
        decided(after, dirty=DIRTY).commands
    )


def test_a_running_job_comes_to_its_end() -> None:
    job = service("job", mode=Mode.REPLICATED_JOB, constraints=(SSD,))
    before = _relabelled(view([N1, N2], [job], [task(job, 1, N1)]))
    assert () == decided(before, dirty=DIRTY).commands


def _beside(name: str) -> Placement:
    return Placement(affinities=(Affinity(service=name),))


def test_a_task_follows_the_service_that_it_must_be_beside() -> None:
    db, app = service("db"), service("app", placement=_beside("db"))
    before = view([N1, N2], [db, app], [task(db, 1, N2), task(app, 1, N1)])
    dirty = frozenset({(Table.TASKS, "db-1")})
    decision = decided(before, dirty=dirty)
    assert [MoveTasks(task_ids=("app-1",))] == of_kind(decision, MoveTasks)
    [created] = of_kind(decision, CreateTask)
    assert (created.node_id, created.service_id) == (N2.id, app.id)
    assert () == decided(carried_out(before, decision)).commands


def test_a_task_that_cannot_follow_stays_and_why_says_so() -> None:
    db, app = service("db", constraints=(SSD,)), service("app", placement=_beside("db"))
    paused = evolve(N2, availability=Availability.PAUSE)
    before = view([N1, paused], [db, app], [task(db, 1, N2), task(app, 1, N1)])
    after = carried_out(before, decided(before))
    assert () == decided(after).commands
    [said] = tell_leaving(after, app, NOW_MS)
    assert said.startswith("app.1 is to leave n1, which no longer runs db: no suitable node: ")


def test_a_task_whose_company_runs_nowhere_stays_and_why_says_so() -> None:
    db, app = service("db", replicas=0), service("app", placement=_beside("db"))
    before = view([N1, N2], [db, app], [task(app, 1, N1)])
    assert () == decided(before).commands
    assert ["app.1 runs on n1 without db, which its affinity requires there"] == tell_leaving(
        before, app, NOW_MS
    )


def test_services_that_need_each_other_do_not_change_places() -> None:
    db, app = service("db", placement=_beside("app")), service("app", placement=_beside("db"))
    before = view([N1, N2], [db, app], [task(db, 1, N2), task(app, 1, N1)])
    decision = decided(before)
    assert 1 == len(of_kind(decision, MoveTasks))
    assert 1 == len(of_kind(decision, CreateTask))
