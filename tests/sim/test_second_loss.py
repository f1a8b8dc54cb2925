"""After the loss of a new primary, the cluster does not go back to earlier data by itself."""

import pytest

from tests.sim.mutants.mirrored_groups import trusts_a_withdrawn_standby
from tools.sim.standby.run import run
from tools.sim.standby.second_loss import SECOND_LOSS, SECOND_STREAM_LOSS

pytestmark = pytest.mark.slow

SEEDS = (2, 3)
"""In the first, a standby of a mirrored group offers a copy from an earlier epoch."""


def violations(cast, *seeds):
    return filter(None, (run(seed, safety_ms=70_000, cast=cast).violation for seed in seeds))


@pytest.mark.parametrize("cast", [SECOND_LOSS, SECOND_STREAM_LOSS], ids=lambda cast: cast.name)
def test_a_second_loss_waits_for_the_new_primary_or_a_user(cast):
    assert [] == list(violations(cast, *SEEDS))


def test_a_takeover_with_earlier_data_is_found(monkeypatch):
    trusts_a_withdrawn_standby(monkeypatch)
    assert "a takeover lacks synced writes" in next(violations(SECOND_LOSS, *SEEDS, *range(1, 100)))
