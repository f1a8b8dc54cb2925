"""A pool is unhealthy if it stays full, hangs, or takes no writes."""

import errno

import pytest

from meshswarm.features.standby.agent.mirror.messages import MirrorReport
from meshswarm.features.standby.agent.mirrored.mirror_pool import condition_in
from meshswarm.features.standby.agent.pools.health import (
    BROKEN,
    FULL,
    HANGING,
    LOSING,
    UNREADABLE,
    PoolHealth,
)

GIB = 1 << 30


def test_only_a_lasting_lack_of_space_and_a_long_call_are_conditions():
    now, seen = [0], []
    health = PoolHealth(lambda: now[0])
    for now[0], free_bytes in ((0, 0), (2, GIB), (3, 0), (5, 0), (6, 0), (7, GIB)):
        health.note(free_bytes, GIB, is_read_only=False)
        seen.append(health.condition())
    with health.calling():
        now[0] += 20
        seen.append(health.condition())
    health.note(GIB, GIB, is_read_only=True)

    assert [None] * 4 + [FULL, None, HANGING, BROKEN] == [*seen, health.condition()]


@pytest.mark.parametrize(("code", "expected"), [(errno.EIO, LOSING), (errno.ENOSPC, None)])
def test_one_failed_write_is_a_lasting_condition(code, expected):
    health = PoolHealth()
    with pytest.raises(OSError, match="sync"), health.syncing():
        raise OSError(code, "sync")
    health.note(GIB, GIB, is_read_only=False)
    assert expected == health.condition()


@pytest.mark.parametrize(
    ("stalled_s", "is_unreadable", "expected"),
    [
        ({}, False, None),
        ({"a": 19}, False, None),
        ({"a": 0, "b": 20}, False, HANGING),
        ({}, True, UNREADABLE),
    ],
)
def test_a_mirror_that_hangs_or_cannot_read_is_a_condition(stalled_s, is_unreadable, expected):
    report = MirrorReport(1, {}, stalled_s, "", GIB, False, False, is_unreadable, "", ())
    health = PoolHealth()
    health.reported = condition_in(report)
    assert expected == health.condition()
