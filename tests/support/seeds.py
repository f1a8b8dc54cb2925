"""Cases of which CI runs a sample, and `python3 tools/run.py test --long` the others."""

from collections.abc import Sequence

import pytest


def sampled(cases: Sequence[object], *, in_ci: int = 1) -> list[object]:
    """Return the cases as parameters of a test; all but the first `in_ci` are marked `long`."""
    return [*cases[:in_ci], *(pytest.param(case, marks=pytest.mark.long) for case in cases[in_ci:])]
