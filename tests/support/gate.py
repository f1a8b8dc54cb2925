"""A pytest plugin with the rules that make a green run true.

In both gates, a test that is skipped or expected to fail counts as failed. The marker `long` may
only hold back further cases of a test function. tests/test_suite.py checks that a gate runs each
test.
"""

import os
from collections.abc import Generator

import pytest


@pytest.hookimpl(wrapper=True, tryfirst=True)  # so it sees what pytest has made of `xfail`
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    report = yield
    _refuse_skip_in_ci(report)
    return report


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    report = yield
    _refuse_skip_in_ci(report)
    return report


def _refuse_skip_in_ci(report: pytest.TestReport | pytest.CollectReport) -> None:
    if not (report.skipped and os.environ.get("CI")):
        return
    if hasattr(report, "wasxfail"):
        report.longrepr = f"no test may be expected to fail in CI: {report.wasxfail}"
        del report.wasxfail
    else:
        _file, _line, reason = report.longrepr
        report.longrepr = f"no test may be skipped in CI: {reason.removeprefix('Skipped: ')}"
    report.outcome = "failed"


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(collector: pytest.Collector, name: str) -> Generator:
    """Refuse a function whose cases are all `long`. No option has deselected any case yet."""
    made = yield
    if not made:
        return made
    cases = made if isinstance(made, list) else [made]
    if all(case.get_closest_marker("long") for case in cases):
        raise collector.CollectError(
            f"`long` is only for further cases: keep one case of {name} without that marker"
        )
    return made
