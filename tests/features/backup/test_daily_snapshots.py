"""Each volume group gets a snapshot a day, and keeps those of a week."""

from types import SimpleNamespace

from attrs import evolve

from meshswarm.control.standby.wanted import has_own_snapshots
from meshswarm.features.backup.decide.orders import DAY_MS, TAKE_MS, daily_snapshots
from meshswarm.features.backup.leader.keeper import BackupKeeper
from meshswarm.model.volume_group import PoolFacts
from meshswarm.store.commands import RemoveService
from meshswarm.store.handlers.standby.volume_groups import MAX_KEPT
from meshswarm.store.topics.volume_groups import KeepSnapshot
from tests.support.standby_world import A, B, StandbyWorld


def after(world, duration_ms):
    """Let time pass, do what is due, and return the ages of the daily snapshots in days."""
    world.now_ms += duration_ms
    while commands := list(daily_snapshots(world.view, world.now_ms)):
        world.do(commands[0])
    return [(world.now_ms - kept.at_ms) // DAY_MS for kept in world.row.kept if kept.is_daily]


def after_a_week():
    world = StandbyWorld.with_db()
    for _ in range(7):
        after(world, DAY_MS)
    return world


def described(world, node, **facts):
    node = world.view.nodes[node.id]
    node = evolve(node, description=evolve(node.description, **facts))
    return evolve(world.view, nodes=world.view.nodes.set(node.id, node))


def test_the_first_snapshot_comes_after_a_day():
    world = StandbyWorld.with_db()
    assert [] == after(world, DAY_MS // 2)
    assert [0] == after(world, DAY_MS // 2)
    assert not has_own_snapshots(world.row)


def test_a_week_stays_beside_all_the_snapshots_that_users_may_take():
    world = after_a_week()
    for _ in range(MAX_KEPT):
        world.do(KeepSnapshot(id=world.row.id))
    assert [6, 5, 4, 3, 2, 1, 0] == after(world, DAY_MS)
    assert MAX_KEPT + 7 == len(world.row.kept)


def test_a_primary_that_takes_none_loses_none():
    world = after_a_week()
    taken, world.slow = world.row.kept, {A.id}
    after(world, DAY_MS)
    after(world, TAKE_MS)
    *old, requested = world.row.kept
    assert (taken, False, world.now_ms) == (tuple(old), requested.is_taken, requested.at_ms)


def test_the_snapshots_of_a_removed_service_stay():
    world = after_a_week()
    world.do(RemoveService(service_id=world.view.service_ids["db"]))
    assert [36, 35, 34, 33, 32, 31, 30] == after(world, 30 * DAY_MS)


def test_the_oldest_goes_if_the_pool_of_a_standby_is_low():
    world = after_a_week()
    view = described(
        world, B, volume_pool=PoolFacts(mirror_obstacle="", low_space="95 % of the pool are used")
    )
    assert [world.row.kept[0].name] == [drop.name for drop in daily_snapshots(view, world.now_ms)]


def test_none_is_taken_while_a_manager_runs_an_earlier_release():
    world = StandbyWorld.with_db()
    view = described(world, B, meshswarm_version="0.6.0")
    assert [] == list(daily_snapshots(view, world.now_ms + DAY_MS))


def test_the_leader_takes_it_although_backups_are_off():
    world = StandbyWorld.with_db()
    proposals = SimpleNamespace(log_time_ms=lambda: world.now_ms + DAY_MS)
    manager = SimpleNamespace(driver=None, proposals=proposals)
    keeper = BackupKeeper(SimpleNamespace(manager=manager, propose=world.do))
    (work,) = keeper._due(world.view).values()
    work()
    assert [(True, True)] == [(kept.is_daily, kept.is_taken) for kept in world.row.kept]
