"""A node deletes old data only if it is old by its own clock and by that of the managers."""

import pytest

from meshswarm.agent.expiry_clock import ExpiryClock
from meshswarm.formats import codec
from meshswarm.pacing import wall_clock

OWN_MS = 5_000_000


@pytest.mark.parametrize(
    ("payloads", "expected_ms"),
    [
        (None, 0),
        ([codec.dumps(0)], 0),
        ([codec.dumps(1_000_000)], 1_000_250),
        ([codec.dumps(9_000_000)], OWN_MS),
    ],
    ids=["no answer", "time unknown", "own clock ahead", "managers ahead"],
)
def test_the_earlier_clock_counts(monkeypatch, payloads, expected_ms):
    monkeypatch.setattr(wall_clock, "now_ms", lambda: OWN_MS)
    boot = {"ms": 100}
    clock = ExpiryClock(lambda: boot["ms"])
    if payloads is not None:
        clock.hear(payloads)
    boot["ms"] += 250
    assert expected_ms == clock.now_ms()
