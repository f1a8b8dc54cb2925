"""A snapshot holds its view only while it is written."""

import sys
from unittest.mock import Mock

from meshswarm.cluster.snapshots import schedule as snapshot_schedule
from tests.support.builders import view


async def test_the_view_is_let_go_with_its_last_slice():
    schedule = object.__new__(snapshot_schedule.Snapshots)
    state, counts = view(), []

    async def save_snapshot(meta, slices, keep):
        assert list(slices)
        counts.append(sys.getrefcount(state))

    vars(schedule).update(
        _feed=Mock(view=state),
        _core=Mock(snapshot_meta=lambda: Mock(index=state.index)),
        _journal=Mock(save_snapshot=save_snapshot),
        _settings=Mock(),
        _sending=Mock(),
        _newest=0,
    )
    before = sys.getrefcount(state)
    await schedule._take()
    assert [before] == counts
