"""Sweeps that fail are logged once."""

import pytest

from meshswarm.agent.runtimes.docker.background import Sweeper
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.model.task import Reason


async def test_each_outage_of_the_engine_is_one_warning(caplog: pytest.LogCaptureFixture) -> None:
    is_down = True

    async def sweep() -> None:
        if is_down:
            raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, "the engine does not answer")

    sweeper, counts = Sweeper(dict.fromkeys(("networks", "volumes", "files"), sweep)), []
    for state in (True, True, False, True):
        is_down = state
        await sweeper.sweep()
        counts.append(len(caplog.records))
    assert [1, 1, 1, 2] == counts
