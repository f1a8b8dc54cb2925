"""A standby says so if its copy makes no progress, or has nothing of the present epoch."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest

from meshswarm.errors import Unavailable
from meshswarm.features.standby.agent.copies import Copies
from meshswarm.formats import codec
from meshswarm.model.standby import BEHIND_MS, CopyState, Standby, Switch, TakeoverKind, VolumeGroup
from meshswarm.model.standby_messages import Listing


async def test_a_first_copy_whose_primary_never_answers_gets_an_obstacle():
    row = VolumeGroup(id="s", names=("data",), primary="a", standbys=(Standby(node_id="b"),))
    pool, clock = AsyncMock(), SimpleNamespace(ms=0)
    pool.contents.return_value = SimpleNamespace(epoch=None, snapshots=frozenset())
    reach = AsyncMock(side_effect=Unavailable("no connection"))
    copies = Copies("b", pool, reach, None, lambda: clock.ms)
    await copies.work(row)
    with pytest.raises(Unavailable):
        await copies.poll("a", [row])
    assert await copies.work(row) is None
    clock.ms = BEHIND_MS + 1
    assert "the primary does not answer: no connection" == (await copies.work(row)).obstacle


async def test_a_copy_falls_behind_during_a_long_fetch():
    in_sync = Standby(node_id="b", state=CopyState.WHOLE)
    row = VolumeGroup(id="s", names=("data",), primary="a", standbys=(in_sync,))
    pool, link, clock = AsyncMock(), AsyncMock(), SimpleNamespace(ms=0)
    pool.contents.return_value = SimpleNamespace(epoch=None, snapshots=frozenset({"1-1-0"}))
    pool.facts.low_space = ""
    listings = {"s": Listing(newest="1-2-0", snapshots=("1-1-0", "1-2-0"))}
    link.call.return_value.body = codec.unstructure(listings, dict[str, Listing])
    copies = Copies("b", pool, AsyncMock(return_value=link), Mock(), lambda: clock.ms)
    await copies.work(row)
    await copies.poll("a", [row])
    clock.ms = BEHIND_MS
    assert copies.overdue(row) is None
    clock.ms += 1
    assert CopyState.BEHIND is copies.overdue(row).state


@pytest.mark.parametrize(("retained", "state"), [(Mock(), None), (None, CopyState.BEHIND)])
async def test_a_lost_primary_has_no_copy_while_its_retained_data_is_newer(retained, state):
    lost = Switch(kind=TakeoverKind.LOST, source="a", target="b", at_ms=0, epoch=1)
    row = VolumeGroup(
        id="s",
        names=("data",),
        primary="b",
        standbys=(Standby(node_id="a"),),
        epoch=2,
        revision=2,
        base="1-7-0",
        last_switch=lost,
    )
    pool = AsyncMock()
    pool.contents.return_value = SimpleNamespace(epoch=None, snapshots=frozenset({row.base}))
    pool.facts.low_space, pool.retained.return_value = "", retained
    report = await Copies("a", pool, AsyncMock(), Mock(), lambda: 0).work(row)
    assert state is (report and report.state)
