"""`doctor` names the tasks that wait for data that is gone."""

from attrs import evolve

from meshswarm.model.task import Reason, TaskState
from tests.support.builders import node, service, task
from tests.support.doctor_checks import check_data


def test_a_task_that_waits_for_its_data_is_an_error():
    pulling = task(service("db"), 1, node("n1"), TaskState.PREPARING)
    status = evolve(pulling.status, reason=Reason.MOUNT_FAILED, message="it waits for its data")
    (finding,) = check_data([pulling, evolve(pulling, status=status)])
    assert (finding.level.value, finding.what) == ("error", "db: it waits for its data")
