"""Seeds of which CI runs a sample, and `python3 tools/run.py test --long` the others."""

import pytest


def sampled(seeds: range, *, in_ci: int) -> list[object]:
    """Return the seeds as parameters of a test; all but the first `in_ci` are marked `long`."""
    return [*seeds[:in_ci], *(pytest.param(seed, marks=pytest.mark.long) for seed in seeds[in_ci:])]
