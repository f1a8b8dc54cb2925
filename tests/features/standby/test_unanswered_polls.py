"""A standby says so if it cannot reach its owner, since its copy makes no progress then."""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from meshswarm.errors import Unavailable
from meshswarm.features.standby.agent.copies import Copies
from meshswarm.features.standby.decide import BEHIND_MS
from meshswarm.model.standby import Standby, VolumeSet


async def test_a_first_copy_whose_owner_never_answers_gets_an_obstacle():
    row = VolumeSet(id="s", names=("data",), owner="a", standbys=(Standby(node_id="b"),))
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
