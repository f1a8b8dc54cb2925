"""A container that cannot be removed keeps its slot only while something may run in it."""

import pytest

from meshswarm.agent import plan
from meshswarm.agent.task_record import Failure, Held, Remove, TaskRecord
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import Fencing, Reason, TaskState, TaskStatus


@pytest.mark.parametrize(
    ("reason", "step", "state"),
    [
        (Reason.STOP_FAILED, "", TaskState.SHUTDOWN),
        (Reason.STOP_FAILED, "pre_start 1", TaskState.STARTING),
        (Reason.RUNTIME_UNAVAILABLE, "", TaskState.STARTING),
    ],
)
def test_a_task_that_never_ran_ends_although_its_container_stays(reason, step, state):
    held = Held(
        task_id="t",
        service_id="s",
        slot=1,
        fencing=Fencing(),
        runtime=RuntimeKind.DOCKER,
        before_start=step,
    )
    record = TaskRecord(
        task_id="t",
        confirmed=True,
        looked=True,
        held=held,
        status=TaskStatus(state=TaskState.STARTING),
    )
    busy = Failure(reason=reason, message="device or resource busy")
    for at_ms in range(0, 100_000, plan.RETRY_MAX_MS):
        last = plan.next_step(record, {"t": record}, at_ms)
        record = plan.after(record, last, busy if last == Remove() else None, at_ms)
    assert (state, Remove()) == (record.status.state, last)
