"""A rollout ends when its fate is known, and a pause for failures ends with its cause."""

import pytest
from attrs import evolve

from meshswarm.control.rollouts.recovery import RECOVERY_MS
from meshswarm.model.rollout import FailureAction, RolloutPhase, RolloutReason, UpdatePolicy
from meshswarm.model.service import Condition, Dependency, RestartCondition, RestartPolicy
from meshswarm.model.task import Health, TaskState
from meshswarm.store.commands import (
    PauseRollout,
    PutService,
    RestartService,
    RollBackService,
    ScaleService,
)
from tests.support.builders import service_spec
from tests.support.shop import Shop


def paused_shop() -> Shop:
    """Return a shop whose first new task has failed once; the next one will run."""
    shop = Shop(2)
    shop.begins()
    shop.bad.add("b")
    shop.deploy("b")
    shop.ends()
    shop.bad.clear()
    assert shop.rollout.has_failed
    return shop


def work(shop: Shop, seconds: int) -> None:
    """Let agents take up their tasks, and then let this time pass."""
    shop.until(lambda: not shop.movable())
    shop.now_ms += 1_000 * seconds
    shop.until(lambda: not shop.movable())


def test_a_pause_ends_when_the_failed_slot_runs_well() -> None:
    shop = paused_shop()
    paused_at_ms = shop.now_ms
    shop.until(lambda: shop.rollout.phase.is_active)
    assert shop.now_ms - paused_at_ms == RECOVERY_MS
    shop.ends()
    assert (shop.rollout.phase, shop.running()) == (RolloutPhase.COMPLETED, [2, 2])


def test_a_slow_crash_loop_never_ends_the_pause() -> None:
    shop = paused_shop()
    since_ms = shop.rollout.since_ms
    for seconds in (25, 45, 80, 80):
        shop.until_running(1, 2)
        work(shop, seconds)
        [task] = (task for task in shop.of_revision(2) if task.is_live)
        shop.report(task, TaskState.FAILED)
    assert (shop.rollout.phase, shop.rollout.since_ms) == (RolloutPhase.PAUSED, since_ms)


def test_a_user_can_make_a_pause_for_failures_stay() -> None:
    shop = paused_shop()
    shop.do(PauseRollout(service_id=shop.web.id, after_failure=True))
    work(shop, 600)
    assert (shop.rollout.reason, shop.running()) == (RolloutReason.BY_HAND, [1, 2])


def test_the_removal_of_the_failed_slot_does_not_end_the_pause() -> None:
    shop = paused_shop()
    shop.do(ScaleService(service_id=shop.web.id, replicas=1))
    work(shop, 600)
    assert (shop.rollout.phase, shop.running()) == (RolloutPhase.PAUSED, [1])


@pytest.mark.parametrize(("is_stable", "revision"), [(True, 1), (False, 2)])
def test_a_failed_update_returns_to_the_target_of_a_rollback(is_stable, revision) -> None:
    """Commands of earlier releases, which lack `is_stable`, keep their result."""
    shop = Shop(2, failure_action=FailureAction.ROLLBACK)
    shop.begins()
    shop.deploy("b")
    shop.ends()
    shop.do(RollBackService(service_id=shop.web.id, is_stable=is_stable))
    shop.until_running(1, 2)
    shop.bad.add("c")
    shop.deploy("c")
    shop.ends()
    assert (shop.rollout.phase, shop.running()) == (RolloutPhase.ROLLED_BACK, [revision] * 2)


@pytest.mark.parametrize(("trusts", "waited_ms"), [(True, 0), (False, 5_000)])
def test_a_health_check_ends_the_watch_if_the_policy_trusts_it(trusts, waited_ms) -> None:
    shop = Shop(1, trusts_health=trusts)
    shop.begins()
    shop.deploy("b")
    shop.until_running(2)
    shop.report(shop.of_revision(2)[0], TaskState.RUNNING, health=Health.HEALTHY)
    healthy_at_ms = shop.now_ms
    shop.ends()
    assert (shop.rollout.phase, shop.now_ms - healthy_at_ms) == (RolloutPhase.COMPLETED, waited_ms)


@pytest.mark.parametrize("action", [FailureAction.PAUSE, FailureAction.ROLLBACK])
def test_a_migration_is_rolled_out_only_when_it_has_completed(action) -> None:
    shop = Shop()

    def deploy(version: str) -> None:
        migrate = service_spec(
            "migrate",
            command=(version,),
            restart=RestartPolicy(condition=RestartCondition.NONE),
            update=UpdatePolicy(failure_action=action),
        )
        needed = (Dependency(service="migrate", condition=Condition.COMPLETED),)
        shop.do(PutService(spec=migrate))
        shop.do(PutService(spec=evolve(service_spec("web", command=(version,)), depends_on=needed)))

    def migration_ends(state: TaskState) -> None:
        [task] = (task for task in shop.view.tasks_of(migrate_id) if task.is_live)
        shop.report(task, state)
        work(shop, 10)

    def phases() -> list[RolloutPhase]:
        return [shop.view.rollouts[service_id].phase for service_id in (migrate_id, web_id)]

    deploy("a")
    migrate_id, web_id = (shop.view.find_service(name).id for name in ("migrate", "web"))
    work(shop, 1)
    migration_ends(TaskState.COMPLETE)
    deploy("b")
    work(shop, 3_600)
    assert phases() == [RolloutPhase.UPDATING, RolloutPhase.UPDATING]
    migration_ends(TaskState.FAILED)
    assert phases() == [RolloutPhase.PAUSED, RolloutPhase.UPDATING]
    work(shop, 3_600)
    assert phases() == [RolloutPhase.PAUSED, RolloutPhase.PAUSED]
    assert [task.revision for task in shop.view.tasks_of(web_id)] == [1]
    shop.do(RestartService(service_id=migrate_id))
    work(shop, 1)
    migration_ends(TaskState.COMPLETE)
    assert phases() == [RolloutPhase.COMPLETED, RolloutPhase.COMPLETED]
