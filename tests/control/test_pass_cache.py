"""The results that the leader keeps between its passes go with their rows."""

from meshswarm.model.stack import StackSpec
from meshswarm.model.task import TaskState
from meshswarm.store.commands import PutStack
from tests.support.growth import items_in
from tests.support.jobs import MINUTE, job_spec
from tests.support.years import UncheckedWorld


def test_the_cache_does_not_grow_with_the_runs_of_a_job():
    world = UncheckedWorld()
    world.do(PutStack(spec=StackSpec(name="s", services=(), jobs=(job_spec(keep_complete=1),))))
    for _ in range(20):
        world.wait(10 * MINUTE)
        (running,) = (x for x in world.view.tasks.values() if x.status.state is TaskState.RUNNING)
        world.report(running, TaskState.COMPLETE)
    assert (20, 2) == (world.view.job_named("s_job").runs, len(world.view.services))
    assert items_in(world._kept)["ServiceSlots"] <= 2 * len(world.view.services)
