"""A task of a group starts only when the group's keeper agrees, and has the group's lease."""

from collections.abc import Sequence

import pytest
from attrs import evolve, frozen

from meshswarm.agent import plan
from meshswarm.agent.task_record import Fetch, Held, Prepare, Report, Start, TaskRecord, Wait
from meshswarm.agent.volumes.group_gate import task_lease_age_ms, why_held_back
from meshswarm.model.task import Reason
from meshswarm.store.assignments import AssignmentChange, GroupAssignment, assignments_of
from tests.support.standby_world import A, StandbyWorld, stateful


@frozen
class Keeper:
    """Has the volume group `s`, whose standbys have promised `promised_ms` ago."""

    promised_ms: int | None = None

    def take(self, groups: Sequence[GroupAssignment]) -> None:
        raise AssertionError("no manager speaks here")

    def why_wait(self, group_id: str) -> str:
        return f"{group_id} is not ready"

    def alone_ms(self, group_id: str) -> int | None:
        return self.promised_ms if group_id == "s" else None


def _record(volume_group: str = "s") -> TaskRecord:
    """Return the record of a task that has just been assigned."""
    world = StandbyWorld()
    world.slow = {A.id}
    world.deploy(stateful("db", "data"))
    (assignment,) = assignments_of(world.view, A.id).values()
    upserts = (evolve(assignment, volume_group=volume_group),)
    change = AssignmentChange(full=True, index=world.view.index, upserts=upserts)
    (record,) = plan.assigned({}, change, 0).values()
    return plan.seen(record, None)


@pytest.mark.parametrize("gated", [Prepare, Start])
def test_neither_the_container_nor_its_start_comes_before_the_volumes(gated: type) -> None:
    record = _record()
    assert record.assignment is not None
    task = record.assignment.task
    held = Held(
        task_id=task.id,
        service_id=task.service_id,
        slot=task.slot,
        fencing=task.fencing,
        runtime=record.assignment.spec.runtime,
        runtime_id="c",
    )
    while not isinstance(step := plan.next_step(record, {}, 0), gated):
        assert isinstance(step, Report | Fetch | Prepare)
        record = plan.after(record, step, held if isinstance(step, Prepare) else None, 0)
    step = plan.next_step(record, {}, 0, held_back="not yet")
    assert isinstance(step, Report)
    assert (Reason.VOLUME_TRANSFER, "not yet") == (step.status.reason, step.status.message)
    waiting = plan.after(record, step, None, 0)
    assert isinstance(plan.next_step(waiting, {}, 0, held_back="not yet"), Wait)


def test_only_tasks_of_volume_groups_wait_for_the_keeper_and_never_start_without_one() -> None:
    assert "s is not ready" == why_held_back(Keeper(), _record())
    assert why_held_back(None, _record())
    assert "" == why_held_back(None, _record(""))


def test_the_younger_of_the_two_renewals_counts() -> None:
    ages = [task_lease_age_ms(Keeper(ms), _record(), 5_000) for ms in (None, 1_000, 9_000)]
    assert [5_000, 1_000, 5_000] == ages
    assert 5_000 == task_lease_age_ms(Keeper(1_000), _record(""), 5_000)
