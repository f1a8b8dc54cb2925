"""The hosts of the tests marked `chaos` or `engines`, or the reason why there are none."""

import pytest

from tools.rig.rig import obstacle


def require(*, engines: bool = False) -> None:
    """Return if hosts can be made here; else skip the test."""
    from tools.rig.engine import engine_obstacle  # loads docker-py: only for those who need it

    problem = engine_obstacle() if engines else obstacle()
    if problem is None:
        return
    pytest.skip(f"no hosts to break: {problem}")
