"""The tasks of a group stop only for the last pass of its conversion, and never for long."""

import pytest

from meshswarm.control.standby.conversions import LAST_DIFFERENCE_MS
from meshswarm.store.topics.volume_groups import ConvertVolumeGroup, KeepSnapshot, ReportConversion
from tests.control.standby.test_unconverted import NO_MIRROR, upgraded
from tests.support.standby_world import A, B

RUNNING = {"db.1": "a"}


def report(world, node=A, **fields):
    began_ms = fields.pop("began_ms", world.row.conversion.began_ms)
    return ReportConversion(id=world.row.id, node_id=node.id, began_ms=began_ms, **fields)


@pytest.fixture
def world():
    """A world whose group has a snapshot, and is being converted."""
    made = upgraded()
    made.do(KeepSnapshot(id=made.row.id))
    made.do(ConvertVolumeGroup(id=made.row.id))
    return made


@pytest.fixture
def stopped(world):
    world.do(report(world, positions={world.row.kept[0].name: 7}, is_copied=True))
    assert ({}, True) == (world.running(), world.row.takeover.is_stopped)
    return world


def test_the_tasks_run_until_the_snapshots_and_the_live_data_are_copied(world):
    world.do(report(world, is_copied=True))
    world.do(report(world, positions={world.row.kept[0].name: 7}))
    assert (RUNNING, 0) == (world.running(), world.row.takeovers)


def test_the_last_report_makes_the_group_mirrored_in_its_epoch(stopped):
    stopped.do(report(stopped, takeover=1, is_copied=True))

    row = stopped.row
    assert (1, 1, [7]) == (row.epoch, row.mirror.converted_epoch, [x.position for x in row.kept])
    assert (RUNNING, (B.id,), ()) == (stopped.running(), row.synchronous, row.history)


@pytest.mark.parametrize("wrong", [{"takeover": 2}, {"began_ms": 1}, {"node": B}])
def test_a_report_of_another_takeover_conversion_or_node_changes_nothing(stopped, wrong):
    assert stopped.propose(report(stopped, **{"takeover": 1, "is_copied": True} | wrong)).error
    assert stopped.row.mirror is None


def test_the_tasks_run_again_while_a_new_process_copies_and_its_old_report_is_refused(stopped):
    stopped.do(report(stopped))

    assert RUNNING == stopped.running()
    assert stopped.propose(report(stopped, takeover=1, is_copied=True)).error


@pytest.mark.parametrize("failure", ["there is no space", ""])
def test_a_conversion_that_fails_or_lasts_is_given_up(stopped, failure):
    if failure:
        stopped.do(report(stopped, failure=failure))
    stopped.wait(LAST_DIFFERENCE_MS)

    assert (RUNNING, None, None) == (stopped.running(), stopped.row.conversion, stopped.row.mirror)
    assert stopped.row.failure.startswith(failure or "the last difference was not copied")


def test_a_host_that_cannot_mirror_is_refused():
    world = upgraded(pool=NO_MIRROR)
    assert "lacks XFS" in str(world.propose(ConvertVolumeGroup(id=world.row.id)).error)
