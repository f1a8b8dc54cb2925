"""The managers agree on a time that one wrong clock does not move."""

import pytest

from meshswarm.cluster.log_clock import AgreedClock, HostClocks
from meshswarm.cluster.settings import ClusterSettings
from tests.support.builders import NOW_MS

HOUR_MS = 3_600_000
STEP_S = ClusterSettings().clock_step_ms // 1_000
SETTLE_S = ClusterSettings().clock_settle_ms // 1_000


class Voters:
    """The clock of manager `a`, and the errors of all wall clocks. None is an earlier release."""

    def __init__(self, silent=(), is_kept=False, written_ms=0, **errors_ms):
        self.errors_ms, self.silent, self.true_ms = errors_ms, set(silent), NOW_MS
        host = HostClocks(
            wall_ms=lambda: self.true_ms + self.errors_ms["a"],
            steady_ms=lambda: self.true_ms - NOW_MS,
            is_kept=lambda: is_kept,
            written_ms=written_ms,
        )
        self.clock = AgreedClock(
            "a", lambda: tuple(errors_ms), ClusterSettings(), host, lambda: NOW_MS - HOUR_MS
        )

    def errors_during(self, seconds, **changes_ms):
        """Return each error that the agreed time has in these seconds, in order."""
        self.errors_ms |= changes_ms
        seen = []
        for _ in range(seconds):
            self.true_ms += 1_000
            for name, error_ms in self.errors_ms.items():
                if name != "a" and name not in self.silent:
                    self.clock.hear(name, None if error_ms is None else self.true_ms + error_ms)
            self.clock.adjust()
            seen.append(self.clock.now_ms() - self.true_ms)
        return list(dict.fromkeys(seen))


@pytest.mark.parametrize("wrong", ["a", "b"])
@pytest.mark.parametrize("by_ms", [3 * HOUR_MS, -3 * HOUR_MS])
@pytest.mark.parametrize("names", ["ab", "abc"])
def test_one_clock_that_stays_wrong_moves_nothing(names, wrong, by_ms):
    voters = Voters(**dict.fromkeys(names, 0))
    assert [0] == voters.errors_during(1)
    assert [0] == voters.errors_during(3 * STEP_S, **{wrong: by_ms})


@pytest.mark.parametrize("by_ms", [3 * HOUR_MS, -3 * HOUR_MS])
def test_a_manager_that_starts_with_a_wrong_clock_takes_the_time_of_the_others(by_ms):
    voters = Voters(a=by_ms, b=0, c=0)
    assert not voters.clock.is_known
    assert [0] == voters.errors_during(1)
    assert voters.clock.is_known


def test_of_two_clocks_that_disagree_at_the_start_the_earlier_one_counts():
    voters = Voters(silent="c", a=HOUR_MS, b=0, c=0)
    assert [0] == voters.errors_during(2 * SETTLE_S)
    assert not voters.clock.is_settled


def test_a_clock_that_is_behind_the_log_at_the_start_does_not_count():
    voters = Voters(silent="c", a=0, b=-720 * HOUR_MS, c=0)
    assert [0] == voters.errors_during(3)


def test_a_manager_of_an_earlier_release_counts_towards_the_majority():
    voters = Voters(silent="c", a=0, b=None, c=0)
    voters.errors_during(1)
    assert voters.clock.is_known


@pytest.mark.parametrize("is_kept", [False, True])
def test_the_only_clock_settles_behind_its_own_files_only_with_a_time_server(is_kept):
    voters = Voters(is_kept=is_kept, written_ms=NOW_MS, a=-HOUR_MS)
    voters.errors_during(10 * SETTLE_S)
    assert is_kept == voters.clock.is_settled


def test_a_clock_that_runs_fast_does_not_drag_the_time_along():
    voters = Voters(a=0, b=0)
    errors = [voters.errors_during(1, a=500 * second)[0] for second in range(60)]
    assert 2_000 == max(errors)


def test_a_manager_that_is_cut_off_keeps_the_last_readings_of_the_others():
    voters = Voters(a=0, b=0, c=0)
    voters.errors_during(1)
    voters.silent = {"b", "c"}
    assert [0] == voters.errors_during(3 * STEP_S, a=HOUR_MS)


@pytest.mark.parametrize("others", [{}, {"b": None, "c": None}], ids=["alone", "earlier releases"])
def test_the_only_clock_is_believed_once_its_jump_has_lasted(others):
    voters = Voters(a=0, **others)
    assert [0] == voters.errors_during(1)
    for _ in range(2):
        assert [0] == voters.errors_during(STEP_S - 1, a=HOUR_MS)
        assert not voters.clock.is_settled
        assert [0] == voters.errors_during(1, a=0)
    assert [0, HOUR_MS] == voters.errors_during(STEP_S + 1, a=HOUR_MS)
    assert not voters.clock.is_settled
    voters.errors_during(SETTLE_S)
    assert voters.clock.is_settled


def test_a_time_server_or_another_manager_is_a_second_witness():
    clusters = Voters(a=0), Voters(is_kept=True, a=0), Voters(a=0, b=0)
    for voters in clusters:
        voters.errors_during(1)
    assert [False, True, True] == [cluster.clock.has_second_witness for cluster in clusters]
