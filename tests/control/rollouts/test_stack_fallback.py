"""The cluster's rollback of a stack cuts off no migration."""

from meshswarm.model.service import (
    Condition,
    Dependency,
    RestartCondition,
    RestartPolicy,
    ServiceSpec,
)
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import RevisionNote
from meshswarm.model.task import Reason, TaskState
from meshswarm.store.commands import PutStack
from meshswarm.store.lookups.stack_revisions import revisions_of
from tests.support.builders import node, task_spec
from tests.support.model_world import ModelWorld

ONCE = RestartPolicy(condition=RestartCondition.NONE)
MIGRATED = Dependency(service="shop_migrate", condition=Condition.COMPLETED)


def deploy(world, version):
    def spec(name, depends_on=(), **task):
        task = task_spec(command=(name, version), **task)
        return ServiceSpec(name=f"shop_{name}", stack="shop", task=task, depends_on=depends_on)

    services = (spec("migrate", restart=ONCE), spec("web", (MIGRATED,)), spec("worker"))
    note = RevisionNote(rollback_on_failure=True)
    world.propose(PutStack(spec=StackSpec(name="shop", services=services), note=note))
    work(world)


def work(world, steps=12):
    for _ in range(steps):
        world.now_ms += 200
        world.control()
        for task in world.movable():
            world.step(task)


def end(world, name, state, reason=Reason.NONE):
    [task] = [
        task for task in world.view.tasks.values() if task.is_live and task.service_name == name
    ]
    world.now_ms += 100
    world.report(task, state, reason)
    work(world)


def outcomes(world):
    return [row.outcome.value for row in revisions_of(world.view, "shop")]


def test_the_rollback_waits_for_a_service_whose_completion_another_one_awaits():
    world = ModelWorld(node("n1"))
    deploy(world, "a")
    end(world, "shop_migrate", TaskState.COMPLETE)
    work(world, 50)
    deploy(world, "b")
    end(world, "shop_worker", TaskState.FAILED, Reason.START_FAILED)
    assert outcomes(world) == ["succeeded", "deploying"]
    end(world, "shop_migrate", TaskState.COMPLETE)
    assert outcomes(world)[:2] == ["succeeded", "rolled_back"]


def test_a_migration_on_a_lost_node_fails_the_release_instead_of_holding_it():
    world = ModelWorld(node("n1"), node("n2"), node("n3"))
    deploy(world, "a")
    end(world, "shop_migrate", TaskState.COMPLETE)
    work(world, 50)
    deploy(world, "b")
    [task] = [
        task for task in world.view.tasks_of(world.view.service_ids["shop_migrate"]) if task.is_live
    ]
    world.kill(world.view.nodes[task.node_id])
    work(world, 80)
    failed = revisions_of(world.view, "shop")[1]
    assert failed.outcome.value == "rolled_back"
    assert "its node is down; `meshswarm service restart shop_migrate`" in failed.reason
    end(world, "shop_migrate", TaskState.COMPLETE)
    work(world, 80)
    assert outcomes(world) == ["succeeded", "rolled_back", "succeeded"]
