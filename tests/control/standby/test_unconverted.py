"""A volume group of release 0.6 runs on where it is, and nothing copies it until its conversion."""

import pytest
from attrs import evolve

from meshswarm.actions.hosts.reboot import _unrest_of
from meshswarm.actions.waiting.group_changes import work_on_groups
from meshswarm.control.nodes.kept_tasks import awaited_tasks, why_node_stays
from meshswarm.control.standby.prospects import CONVERT
from meshswarm.control.standby.standbys import awaits_copies
from meshswarm.errors import Conflict
from meshswarm.model.node import Availability
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.volume_group import CopyState, PoolFacts, TakeoverKind
from meshswarm.reports.explain.group_words import lack_of
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.volume_groups import UPGRADE_MS, findings
from meshswarm.store.commands import RemoveStack, UpdateNode
from meshswarm.store.lookups.group_prospects import prospect_of_data
from meshswarm.store.topics.nodes import AnnounceShutdown
from meshswarm.store.topics.volume_groups import (
    AcceptLoss,
    BeginTakeover,
    ConvertVolumeGroup,
    MoveVolumeGroup,
    ReportConversion,
)
from tests.actions.standby.test_protection import CACHE, DB, WEB, Shop, keyed
from tests.control.standby.test_findings import describe, events
from tests.forecast.test_verdicts import brief, judged, with_db
from tests.support.standby_world import (
    A,
    B,
    C,
    StandbyWorld,
    standby_report,
    stateful,
    symptoms_report,
    unconverted,
)

NO_MIRROR = PoolFacts(mirror_obstacle="the kernel lacks XFS")


def upgraded(world=None, pool=None):
    world = world or StandbyWorld.with_db()
    world.view = unconverted(world.view)
    for node in (A, B, C) if pool else ():
        describe(world, node, volume_pool=pool)
    return world


def found(world, later_ms=0):
    return [*findings(world.view, world.now_ms + later_ms)]


def report(world, **fields):
    row = world.row
    world.do(ReportConversion(id=row.id, node_id=A.id, began_ms=row.conversion.began_ms, **fields))


@pytest.mark.parametrize(
    "command",
    [
        UpdateNode(node_id=A.id, availability=Availability.DRAIN),
        AnnounceShutdown(node_id=A.id, incarnation=1),
        symptoms_report(A, ConditionKind.BROKEN_POOL),
    ],
)
def test_the_group_never_leaves_a_primary_that_is_up(command):
    world = upgraded()
    world.do(command)
    world.wait(20_000)
    assert (0, "b", []) == (world.row.takeovers, world.standbys(), awaited_tasks(world.view, A.id))
    assert why_node_stays(world.view, A.id)[0].endswith(CONVERT)


def test_no_standby_is_replaced_or_awaited():
    world = upgraded()
    world.do(UpdateNode(node_id=B.id, availability=Availability.DRAIN))
    world.kill(B)
    world.wait(600_000)
    assert ("b", False) == (world.standbys(), awaits_copies(world.view, B.id, must_go=False))
    assert "" == _unrest_of(world.view, world.row)


@pytest.mark.parametrize("has_begun", [False, True])
def test_a_move_that_release_0_6_has_accepted_is_called_off(has_begun):
    world = upgraded()
    world.propose(MoveVolumeGroup(id=world.row.id, node_id=B.id))
    if has_begun:
        world.propose(BeginTakeover(id=world.row.id, kind=TakeoverKind.PLANNED, target=B.id))
    world.work()
    assert (None, None, {"db.1": "a"}) == (world.row.moves_to, world.row.takeover, world.running())


@pytest.mark.parametrize("age_ms", [None, 16_000])
def test_only_a_person_starts_from_an_old_copy(age_ms):
    world = upgraded()
    world.kill(A)
    world.wait(15_000)
    offer = {"takeover": 1, "snapshot": "1-7-1700000000000", "age_ms": age_ms, "silent_ms": 15_000}
    world.do(standby_report(world.row, B.id, CopyState.BEHIND, **offer))
    world.wait(600_000)
    assert [Code.TAKEOVER_WAITS, Code.UNCONVERTED] == [problem.code for problem in found(world)]
    if age_ms is None:
        lack = lack_of(world.view, world.row, world.row.standby(B.id).offer)
        assert "all writes after 2023-11-14 22:13:20 UTC" == lack
    else:  # refusals in the logs of release 0.6 quote this
        assert "the standby on b takes over" == prospect_of_data(world.view, world.row).text
    world.do(AcceptLoss(id=world.row.id, takeover=1))
    assert {"db.1": "b"} == world.running()


def test_it_is_one_problem_with_its_obstacle_and_an_alert_after_an_hour():
    world = upgraded(pool=NO_MIRROR)
    (problem,), (later,) = found(world), found(world, UPGRADE_MS)
    assert (Code.UNCONVERTED, CONVERT) == (problem.code, problem.remedies[0].command)
    assert "a cannot mirror: the kernel lacks XFS" in problem.text
    assert (False, True) == (bool(problem.alert), bool(later.alert))


def test_the_problem_lasts_through_the_conversion_and_names_its_failure():
    world = upgraded()
    before = world.view
    world.do(ConvertVolumeGroup(id=world.row.id))
    assert [(Code.UNCONVERTED, True)] == [(x.code, x.is_trouble) for x in found(world)]
    assert ["conversion begun"] == list(events(before, world))
    before = world.view
    report(world, failure="a lacks 3 GiB")
    (problem,) = found(world)
    assert problem.text.endswith("the last attempt failed: a lacks 3 GiB")
    assert {"conversion failed": "data was not converted: a lacks 3 GiB"} == events(before, world)


def test_the_last_step_of_a_conversion_is_one_problem_too():
    world = upgraded()
    world.do(ConvertVolumeGroup(id=world.row.id))
    report(world, is_copied=True)
    (problem,) = found(world)
    assert (Code.UNCONVERTED, True) == (problem.code, "its tasks are stopped" in problem.text)
    before = world.view
    report(world, takeover=1)
    assert ([], True) == (found(world), "converted" in events(before, world))


def test_the_verdict_fails_until_a_conversion_is_under_way():
    world = upgraded(with_db())
    assert ("fails", "unconverted") == brief(world)
    world.do(ConvertVolumeGroup(id=world.row.id))
    assert ("once_in_sync",) == brief(world)


def test_a_cluster_that_still_runs_release_0_6_is_not_said_to_lack_its_copies():
    world = upgraded(with_db())
    for node in (A, B, C):
        assert Code.UNCONVERTED in [problem.code for problem in found(world)]
        describe(world, node, meshswarm_version="0.6.0")
    assert Code.UNCONVERTED not in [problem.code for problem in found(world)]
    assert [] == judged(world)


def test_releases_go_on_where_no_host_can_mirror_and_new_volumes_stay_plain():
    shop = upgraded(Shop().up(db=DB), NO_MIRROR)
    shop.up(db=f"{DB}, environment: {{A: b}}", cache=CACHE)
    assert ({("shop_rows",)}, 2) == (shop.groups(), len(shop.running()))
    assert "" == work_on_groups(shop.view, shop.view.service_named("shop_cache"))
    assert [Code.UNCONVERTED] == [problem.code for problem in found(shop)]
    shop.do(RemoveStack(name="shop"))
    assert ["shop_db.1"] == list(shop.up(db=DB).running())


def test_a_stack_with_a_standby_may_ask_for_another_that_no_host_can_keep():
    shop = upgraded(Shop().up("", db=keyed(DB, "true")), NO_MIRROR)
    shop.up("", db=keyed(DB, "true"), web=keyed(WEB, "true"))
    assert (1, 2, True) == (len(shop.groups()), len(shop.running()), shop.has_told("lacks XFS"))
    assert [Code.UNCONVERTED, Code.STANDBY_MISSING] == [problem.code for problem in found(shop)]


def test_groups_do_not_join_before_their_conversion():
    shop = upgraded(Shop().up("", db=keyed(DB, "true"), web=keyed(WEB, "true")))
    shop.up(db=DB, web=WEB)
    assert (2, 2, True) == (len(shop.groups()), len(shop.running()), shop.has_told("converted"))
    with pytest.raises(Conflict, match="is converted"):
        shop.up(db=DB, web="image: web, volumes: ['files:/files', 'rows:/rows']")


def test_no_group_begins_while_a_manager_runs_release_0_6():
    world = StandbyWorld()
    describe(world, C, meshswarm_version="0.6.0")
    world.deploy(evolve(stateful("db", "data"), stack="shop"))
    assert (0, {"db.1": "a"}) == (len(world.view.volume_sets), world.running())
