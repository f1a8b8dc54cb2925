"""Volume groups keep their rules under faults, and the ledger finds planted mistakes.

CI also runs a few seeds by the command line. `python3 tools/run.py test --long` runs 1,000.
"""

import re
from collections.abc import Callable

import pytest

from tests.sim.mutants import standbys
from tests.support.seeds import sampled
from tools.sim.standby.run import run

TROUBLE_MS = 40_000

SEEDS = 100
"""Each mistake must show within this number of seeds."""

TWO = "two copies of .* can answer"

Mistake = Callable[[pytest.MonkeyPatch], None]

BITES: dict[Mistake, tuple[int, str]] = {
    standbys.switches_without_waiting: (71, TWO),
    standbys.offers_while_bound: (35, TWO),
    standbys.goes_on_promising: (35, TWO),
    standbys.has_no_fence: (12, TWO),
    standbys.moves_before_the_last_snapshot: (12, "a planned move of .* loses writes"),
    standbys.prefers_the_older_copy: (11, "an older copy of .* wins"),
    standbys.understates_the_loss: (9, "loses .* but .* are stated"),
    standbys.believes_the_disk: (37, "but the return says"),
    standbys.renews_while_seized: (44, TWO),
    standbys.drops_the_deputy: (38, "although the faults are harmless"),
    standbys.begins_empty: (3, "with other data: 0 writes"),
    standbys.retains_nothing: (3, "has not kept the writes"),
    standbys.keeps_all_snapshots: (1, "snapshots pile up"),
    standbys.never_promises: (1, "although the faults are harmless"),
    standbys.reports_no_standby_problem: (6, "all (is|was) well"),
    standbys.reports_no_outage: (1, "all is well for"),
    standbys.keeps_an_error: (1, "an error remains"),
}
"""For each mistake: a seed that has shown it, which is tried first, and the violation."""


@pytest.mark.slow
@pytest.mark.parametrize("mistake", sampled(list(BITES), in_ci=3), ids=lambda kind: kind.__name__)
def test_a_mistake_is_found(monkeypatch: pytest.MonkeyPatch, mistake: Mistake) -> None:
    mistake(monkeypatch)
    first, words = BITES[mistake]
    found = (run(seed, safety_ms=TROUBLE_MS).violation for seed in (first, *range(1, SEEDS + 1)))
    assert re.search(words, next(filter(None, found), "nothing found"))


@pytest.mark.slow
def test_a_copy_that_is_behind_since_a_takeover_folds_under_the_lost_host() -> None:
    assert None is run(58, safety_ms=TROUBLE_MS).violation


def test_every_mistake_has_its_bite() -> None:
    made = vars(standbys).values()
    assert {task for task in made if getattr(task, "__module__", "") == standbys.__name__} == {
        *BITES
    }


@pytest.mark.slow
def test_a_node_that_restarts_just_as_it_is_replaced_keeps_its_task_fenced() -> None:
    assert None is run(193, safety_ms=TROUBLE_MS).violation


@pytest.mark.slow
def test_a_failed_stop_is_repeated_although_the_clock_was_set_back() -> None:
    assert None is run(624, safety_ms=TROUBLE_MS).violation


@pytest.mark.slow
def test_the_loss_just_after_a_move_is_not_understated_by_a_leader_with_a_late_clock() -> None:
    assert None is run(140, safety_ms=TROUBLE_MS).violation
