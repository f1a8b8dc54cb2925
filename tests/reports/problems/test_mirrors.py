"""A mirrored copy is in sync or catching up, and only a lasting lack of one is a problem."""

from attrs import evolve

from meshswarm.model.node import NodeRole
from meshswarm.model.volume_group import StandbyPolicy
from meshswarm.model.volume_group_messages import CopyStatus
from meshswarm.reports.explain.group_words import copies_in_lines, if_silent
from meshswarm.reports.problems.codes import NOTE, WARNING, Code
from meshswarm.reports.problems.group_copies import CATCH_UP_MS, LONG_CATCH_UP_MS
from meshswarm.reports.problems.volume_groups import findings
from meshswarm.store.lookups.group_prospects import prospect_of_data
from tests.forecast.test_mirror_forecast import mirrored, out_of_sync, stuck
from tests.support.standby_world import ONE_COPY, A, B, StandbyWorld


def found(world, later_ms=0):
    return [*findings(world.view, world.now_ms + later_ms)]


def lines(world):
    status = CopyStatus(received_bytes=3 << 20)
    return copies_in_lines(world.view, world.row, {(world.row.id, B.id): status})


def test_a_copy_in_sync_has_no_lag_and_needs_no_larger_limit():
    world = mirrored(StandbyPolicy(max_loss_s=5, allows_loss=True))
    assert (["b in sync"], []) == (lines(world), found(world))


def test_a_catch_up_is_a_note_then_a_warning_and_at_last_an_alert():
    world = out_of_sync(mirrored())
    assert ["b catching up, 3.0 MiB received"] == lines(world)
    steps = [x for ms in (0, CATCH_UP_MS, LONG_CATCH_UP_MS) for x in found(world, ms)]
    expected = [(NOTE, False), (WARNING, False), (WARNING, True)]
    assert expected == [(step.severity, bool(step.alert)) for step in steps]
    assert steps[0].text.startswith("the copy of data on b is catching up; until it is in sync")


def test_a_stuck_copy_leaves_one_disk_with_the_newest_writes():
    world = stuck(ONE_COPY)
    (now,), (later,) = found(world), found(world, CATCH_UP_MS)
    assert "only the disk of a has the newest writes of data" == now.headline
    assert ("its disk is full" in now.text, None, True) == (True, now.alert, bool(later.alert))


def test_no_takeover_is_promised_without_a_copy_in_sync():
    assert "the standby on b takes over" in if_silent(mirrored().view, mirrored().row)
    world = out_of_sync(mirrored())
    assert if_silent(world.view, world.row).startswith("it waits for that node")
    world.kill(A)
    world.wait(20_000)
    assert "the copy may lack synced writes" == prospect_of_data(world.view, world.row).text
    assert "no copy that is up is in sync" in found(world)[0].text
    world.offer(B)
    (waits,) = found(world)
    assert (Code.TAKEOVER_WAITS, False) == (waits.code, "max_loss" in waits.text)


def test_a_primary_cannot_withdraw_a_standby_whose_vote_it_needs():
    world = StandbyWorld.with_db(nodes=(A, B))
    assert any("would stop if b went down" in finding.text for finding in found(world))
    world = StandbyWorld.with_db(nodes=(A, evolve(B, role=NodeRole.WORKER)))
    assert not any("would stop" in finding.text for finding in found(world))
