"""Thousands of tasks at once: taken in parts that leave the event loop to others."""

import asyncio
from pathlib import Path

from attrs import evolve

from meshswarm.agent import plan, records_by_slot
from meshswarm.agent.records_by_slot import Slots, found_meanwhile, parts_of
from meshswarm.agent.task_record import Held, HeldState, TaskRecord
from meshswarm.ids import TaskId
from meshswarm.model.entry import ENTRY
from meshswarm.model.task import DesiredState, TaskState
from meshswarm.pacing.waiting import Turns
from meshswarm.store.assignments import AssignmentChange
from tests.agent.assignments import assignment, full, spec, upsert
from tests.agent.test_supervisor import Rig
from tests.agent.toy import remains

MANY = tuple(assignment(f"t{number}", slot=number) for number in range(1, 4 * records_by_slot.PART))


def taken(change: AssignmentChange, records: dict[TaskId, TaskRecord]) -> dict[TaskId, TaskRecord]:
    """The records after all parts of a change."""
    for part in [*parts_of(change, records)]:
        assert len(part.removed) + len(part.upserts) <= records_by_slot.PART
        records = plan.assigned(records, part, 1_000)
    return plan.assigned(records, found_meanwhile(change, records), 1_000)


def test_the_parts_of_a_change_come_to_the_same_as_the_whole() -> None:
    before = plan.assigned({}, full(*MANY[:25]), 500)
    for change in (full(*MANY[10:]), full(), upsert(*MANY), AssignmentChange(
        full=False, index=full().index, removed=tuple(before), upserts=MANY[30:]
    )):  # fmt: skip
        assert plan.assigned(before, change, 1_000) == taken(change, dict(before))


def test_a_part_yields_only_the_records_that_it_concerns():
    before = plan.assigned({}, full(*MANY), 500)
    change = evolve(upsert(MANY[3]), removed=(MANY[7].task.id, TaskId("unknown")))
    assert {MANY[3].task.id, MANY[7].task.id} == plan.changed_by(before, change, 1_000).keys()


def test_a_new_task_comes_after_what_became_of_its_predecessor() -> None:
    old = assignment("old", desired=DesiredState.SHUTDOWN)
    new = assignment("new", fencing=2)
    known = {TaskId("old"): TaskRecord(task_id=TaskId("old"), assignment=assignment("old"))}
    (part,) = parts_of(upsert(new, old), known)
    assert (old, new) == part.upserts
    (part,) = parts_of(full(new, old), {})
    assert (old, new) == part.upserts


def test_what_a_runtime_found_meanwhile_is_nobodys() -> None:
    stranger = TaskRecord(task_id=TaskId("x"), held=remains("x", state=HeldState.RUNNING))
    after = taken(full(*MANY), {stranger.task_id: stranger})
    assert after[stranger.task_id].confirmed
    late = found_meanwhile(full(*MANY), {stranger.task_id: stranger})
    assert (stranger.task_id,) == late.removed


def test_only_tasks_of_the_same_slot_concern_each_other() -> None:
    slots = Slots()
    records = {a.task.id: TaskRecord(task_id=a.task.id, assignment=a) for a in MANY}
    second = assignment("second", slot=1, fencing=2)
    records[second.task.id] = TaskRecord(task_id=second.task.id, assignment=second)
    for record in records.values():
        slots.put(record)
    assert {"t1", "second"} == slots.beside(records[second.task.id], records).keys()
    slots.put(TaskRecord(task_id=second.task.id))
    assert {"t1"} == slots.beside(records[TaskId("t1")], records).keys()
    slots.drop(TaskId("t1"))
    assert {} == slots.beside(records[TaskId("t1")], records)


def test_the_index_follows_which_tasks_are_unassigned_leased_or_of_the_entry():
    slots, found = Slots(), TaskRecord(task_id=TaskId("t1"), held=remains("t1"))
    plain = assignment("t1")
    entry = evolve(plain, task=evolve(plain.task, service_name=ENTRY))
    leased = evolve(plain, spec=evolve(plain.spec, stop_after_s=6.0))
    seen = []
    for reported in (None, entry, leased, plain, leased):
        slots.put(evolve(found, assignment=reported))
        seen.append((len(slots.unassigned), len(slots.of_entry), len(slots.leased)))
    assert seen == [(1, 0, 0), (0, 1, 0), (0, 0, 1), (0, 0, 0), (0, 0, 1)]
    slots.drop(found.task_id)
    assert not slots.leased


def test_a_task_concerns_those_that_share_its_network() -> None:
    slots = Slots()
    vpn = assignment("vpn", service="vpn")
    client = assignment("client", service="client", network_task=vpn.task.id)
    records = {a.task.id: TaskRecord(task_id=a.task.id, assignment=a) for a in (vpn, client)}
    for record in records.values():
        slots.put(record)
    assert {"vpn", "client"} == slots.beside(records[client.task.id], records).keys()
    assert {"vpn"} == slots.beside(records[vpn.task.id], records).keys()
    assert [client.task.id] == slots.waiting_for(records[vpn.task.id])
    slots.drop(client.task.id)
    assert [] == slots.waiting_for(records[vpn.task.id])


def test_only_a_shared_network_has_the_other_ones_address() -> None:
    def owner(**shares: str) -> TaskId:
        one = assignment("client", runs=spec(**shares), network_task=TaskId("vpn"))
        return TaskRecord(task_id=one.task.id, assignment=one).network_owner

    assert "vpn" == owner(network_service="vpn", pid_service="vpn")
    assert "client" == owner(pid_service="vpn", ipc_service="vpn")


async def test_one_coroutine_works_in_each_turn_of_the_loop() -> None:
    turns, order = Turns(), list[str]()

    async def work(name: str) -> None:
        await turns.next()
        order.append(name)

    async def count() -> None:
        while len(order) < 7:
            await asyncio.sleep(0)
            order.append("other")

    async with asyncio.TaskGroup() as group:
        group.create_task(work("a"))
        group.create_task(work("b")).cancel()
        gone = group.create_task(work("c"))
        group.create_task(work("d"))
        group.create_task(count())
        await asyncio.sleep(0)
        gone.cancel()
    assert ["a", "d"] == [name for name in order if name != "other"]
    assert "other" in order[1 : order.index("d")]


async def test_a_large_change_is_taken_whole_and_in_order(tmp_path: Path) -> None:
    async with Rig(tmp_path).running() as rig:
        await rig.until(lambda: rig.count("refresh"))
        rig.supervisor.assign(full(*MANY))
        rig.supervisor.assign(upsert(assignment("last", slot=999)))
        assert len(rig.supervisor.records) < len(MANY)
        places = rig.fake.board.places()
        assert places is not None
        assert len(MANY) + 1 == len(places), "volumes of slots that are not taken yet are needed"
        await rig.reaches(TaskState.RUNNING, TaskId("last"))
        assert {a.task.id for a in MANY} | {"last"} == rig.supervisor.records.keys()


async def test_what_is_found_while_a_change_is_taken_is_not_stopped(tmp_path: Path) -> None:
    async with Rig(tmp_path).running() as rig:
        rig.supervisor.assign(upsert(assignment("first", slot=999)))
        await rig.reaches(TaskState.RUNNING, TaskId("first"))
        rig.supervisor.assign(evolve(full(*MANY), index=upsert().index))
        ours = MANY[-1].task
        held: Held = evolve(remains(ours.id, ours.slot, ours.fencing), state=HeldState.RUNNING)
        rig.fake.board.put(held)
        await rig.reaches(TaskState.RUNNING, ours.id)
        assert ("stop", ours.id) not in rig.fake.calls


async def test_a_large_change_waits_for_an_agent_that_is_starting(tmp_path: Path) -> None:
    rig = Rig(tmp_path)
    rig.supervisor.assign(full(*MANY))
    assert {} == rig.supervisor.records
    async with rig.running():
        await rig.until(lambda: len(rig.supervisor.records) == len(MANY))
        await rig.reaches(TaskState.RUNNING, MANY[-1].task.id)
