"""`up --force-recreate` replaces tasks that a deploy alone would keep."""

from attrs import evolve

from meshswarm.model.stack import StackSpec
from meshswarm.store.commands import PutStack
from tests.support.builders import service_spec
from tests.support.standby_world import StandbyWorld


def release(command, **fields):
    spec = evolve(service_spec("t_web", command=(command,)), stack="t")
    return PutStack(spec=StackSpec(name="t", services=(spec,)), **fields)


def test_a_task_that_has_outlived_a_bad_release_is_recreated():
    world = StandbyWorld()
    world.do(release("good"))
    (old,) = world.view.tasks
    assert world.propose(release("bad")).error is None

    world.do(release("good", recreated=("t_web",)))

    (live,) = (task.id for task in world.view.tasks.values() if task.is_live)
    assert old != live
