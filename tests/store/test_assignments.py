"""What an agent is told, and what it is spared."""

import pytest
from attrs import evolve

from meshswarm.formats import codec
from meshswarm.model.entry import ENTRY
from meshswarm.model.task import DesiredState, Health, TaskState
from meshswarm.model.volume import HeldVolumes, Mount, MountKind
from meshswarm.store.assignments import (
    PART,
    AssignmentChange,
    Encoder,
    SentAssignments,
    assignments_of,
    concerns_all_nodes,
)
from meshswarm.store.view import Key, Table
from tests.support.builders import node, service, task, view

WEB, N1, N2 = service("web"), node("n1"), node("n2")
RUNS, DEAD = task(WEB, 1, N1, id="runs"), task(WEB, 2, N1, TaskState.FAILED, id="dead")


def test_a_node_is_told_its_own_tasks_but_the_lost_ones() -> None:
    lost, other = task(WEB, 3, N1, TaskState.LOST, id="lost"), task(WEB, 4, N2, id="other")
    found = assignments_of(view([N1, N2], [WEB], [RUNS, DEAD, lost, other]), N1.id)
    assert {"runs", "dead"} == set(found)
    assert WEB.spec.task == found[RUNS.id].spec


def test_a_new_task_is_told_which_volumes_its_slot_left_there() -> None:
    mount = Mount(kind=MountKind.VOLUME, source="data", target="/data")
    db = service("db", mounts=(mount,))
    rows = [
        HeldVolumes(service="db", slot=slot, node_id=on.id, names=("data",))
        for slot, on in (("1", N1), ("2", N2))
    ]
    tasks = [task(db, slot, N1, TaskState.ASSIGNED, id=f"t{slot}") for slot in (1, 2, 3)]
    found = assignments_of(view([N1, N2], [db], tasks, held_volumes=rows), N1.id)
    assert {"t1": ("data",), "t2": (), "t3": ()} == {
        task_id: assignment.kept_volumes for task_id, assignment in found.items()
    }


def test_a_task_that_returns_to_its_former_volume_is_told_that_it_should_be_there() -> None:
    db = service("db", mounts=(Mount(kind=MountKind.VOLUME, source="data", target="/data"),))
    row = HeldVolumes(service="db", slot="1", node_id=N2.id, elsewhere={"data": N1.id})
    before = view([N1, N2], [db], [task(db, 1, N1, TaskState.ASSIGNED)], held_volumes=[row])
    [one] = assignments_of(before, N1.id).values()
    assert ("data",) == one.kept_volumes


def routed(port):
    labels = {
        "traefik.http.routers.web.rule": "Host(`example.org`)",
        "traefik.http.routers.web.service": "web",
        "traefik.http.services.web.loadbalancer.server.port": str(port),
        "traefik.http.services.unused.loadbalancer.server.port": "9999",
    }
    return evolve(WEB, spec=evolve(WEB.spec, labels=labels))


def test_only_a_task_that_starts_is_told_the_corrected_port_of_its_route():
    starts = task(WEB, 2, N1, id="starts")
    starts = evolve(starts, status=evolve(starts.status, health=Health.STARTING))
    before, after = (view([N1], [routed(x), service(ENTRY)], [RUNS, starts]) for x in (80, 3000))
    sent = SentAssignments(N1.id)
    assert {assignment.route_ports for assignment in sent.all(before).upserts} == {(80,)}
    assert concerns_all_nodes(before, after, [(Table.SERVICES, WEB.id)])
    [told] = sent.next(after, None).upserts
    assert (told.task.id, told.route_ports) == ("starts", (3000,))


def test_labels_are_no_route_without_the_entry():
    [told] = assignments_of(view([N1], [routed(80)], [RUNS]), N1.id).values()
    assert not told.route_ports


def keys(*names: str) -> frozenset[Key]:
    return frozenset((Table.TASKS, name) for name in names)


@pytest.mark.parametrize("changed", [None, keys("runs", "dead", "new", "other")])
def test_a_change_names_new_stopped_and_forgotten_tasks(changed: frozenset[Key] | None) -> None:
    sent = SentAssignments(N1.id)
    first = sent.all(view([N1], [WEB], [RUNS, DEAD]))
    assert (True, ["runs", "dead"]) == (
        first.full,
        [assignment.task.id for assignment in first.upserts],
    )
    stopped = evolve(RUNS, desired=DesiredState.SHUTDOWN)
    new, other = task(WEB, 3, N1, id="new"), task(WEB, 4, N2, id="other")
    later = view([N1, N2], [WEB], [stopped, new, other])
    change = sent.next(later, changed)
    assert change is not None
    assert (False, later.index, ("dead",)) == (change.full, change.index, change.removed)
    assert ["new", "runs"] == [assignment.task.id for assignment in change.upserts]
    assert sent.next(later, changed) is None


def test_a_task_that_was_lost_is_the_nodes_no_longer() -> None:
    sent = SentAssignments(N1.id)
    sent.all(view([N1], [WEB], [RUNS]))
    lost = task(WEB, 1, N1, TaskState.LOST, id="runs")
    change = sent.next(view([N1], [WEB], [lost]), keys("runs"))
    assert change is not None
    assert ((), ("runs",)) == (change.upserts, change.removed)


def test_an_agent_is_not_told_what_it_said_itself() -> None:
    sent = SentAssignments(N1.id)
    sent.all(view([N1], [WEB], [RUNS]))
    seen = task(WEB, 1, N1, TaskState.STARTING, id="runs")
    assert sent.next(view([N1], [WEB], [seen]), keys("runs")) is None


def test_a_change_in_parts_is_encoded_as_the_whole_one() -> None:
    rows = [task(WEB, slot, N1, TaskState.ASSIGNED) for slot in range(1, 2 * PART + 2)]
    there = view([N1], [WEB], rows)
    whole, in_parts, encoder = SentAssignments(N1.id), SentAssignments(N1.id), Encoder()
    for part in in_parts.all_in_parts(there):
        assert PART >= len(part.upserts)
        encoder.add(part)
    assert whole.all(there) == codec.decode(encoder.whole(), AssignmentChange)
    gone, encoder = view([N1], [WEB], rows[:1]), Encoder()
    for part in in_parts.next_in_parts(gone, None):
        assert PART >= len(part.removed)
        encoder.add(part)
    assert whole.next(gone, None) == codec.decode(encoder.whole(), AssignmentChange)


def test_an_agent_without_tasks_is_told_so_once() -> None:
    sent, first, second = SentAssignments(N1.id), Encoder(), Encoder()
    for part in sent.all_in_parts(view([N1], [WEB])):
        first.add(part)
    assert codec.decode(first.whole(), AssignmentChange).full
    for part in sent.next_in_parts(view([N1], [WEB]), None):
        second.add(part)
    assert b"" == second.whole()


def test_the_tasks_of_several_parts_come_in_order() -> None:
    number = 3 * PART + 1
    there = view([N1], [WEB], [task(WEB, slot + 1, N1) for slot in range(number)])
    sent = SentAssignments(N1.id)
    assert [assignment.task.slot - 1 for assignment in sent.all(there).upserts] == list(
        range(number)
    )
    assert sent.next(view([N1], [WEB]), None).removed == tuple(sorted(there.tasks))
