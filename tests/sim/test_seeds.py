"""A fixed set of worlds: under faults nothing breaks, and afterwards everything becomes whole.

CI runs a sample of them. `python3 tools/run.py test --long` runs the others, and many more.
"""

import pytest

from tests.support.seeds import sampled
from tools.sim.faults.drawing import NEEDS_TASKS, Fault
from tools.sim.run import idle, run

TROUBLE_MS = 20_000


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(range(1, 21)))
def test_three_managers(seed: int) -> None:
    assert None is run(seed, is_bare=True).violation


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(range(1, 11)))
def test_three_managers_and_what_they_run(seed: int) -> None:
    assert None is run(seed, safety_ms=TROUBLE_MS, is_bare=False).violation


@pytest.mark.slow
@pytest.mark.parametrize("seed", sampled(range(1, 6)))
@pytest.mark.parametrize("managers", [1, 5])
def test_other_numbers_of_managers(managers: int, seed: int) -> None:
    assert None is run(seed, safety_ms=TROUBLE_MS, managers=managers).violation


@pytest.mark.slow
@pytest.mark.parametrize("kind", sampled(list(Fault), in_ci=3))
def test_one_kind_of_trouble_alone(kind: Fault) -> None:
    is_bare = kind not in NEEDS_TASKS
    result = run(1, safety_ms=TROUBLE_MS, kinds=(kind,), is_bare=is_bare)
    assert None is result.violation


@pytest.mark.slow
def test_every_kind_of_trouble_really_happens() -> None:
    missing = tuple(kind for kind in Fault if kind not in NEEDS_TASKS)  # in the same order always
    for seed in range(1, 9):
        if missing:
            counts = run(seed, safety_ms=TROUBLE_MS, kinds=missing, is_bare=True).counts
            missing = tuple(kind for kind in missing if f"of {kind.value}" not in counts)
    assert () == missing


@pytest.mark.slow
def test_without_trouble_one_leader_stays() -> None:
    result = run(1, safety_ms=30_000, kinds=(), is_bare=True)
    assert (None, 0) == (result.violation, result.counts.get("fault", 0))
    assert 1 == idle(1, simulated_ms=60_000, is_bare=True).counts["reign"]
