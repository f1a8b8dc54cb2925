"""A pytest plugin that writes the time of each file and the failed tests as JSON: `--record=FILE`.

`tools/suite` reads the record. Processor time includes the descendants of each test process.
"""

import json
import os
import re
import textwrap
import time
from collections import Counter
from collections.abc import Generator
from pathlib import Path

import pytest

from tools.suite.meters import Descendants

SAMPLE_S = 0.2
"""The shortest time between two looks at the processes within one file."""

REASON_LENGTH = 800

PYTEST_ITSELF = "pytest itself"
"""Stands among the failed tests after an error outside of any test, such as in a hook."""


class Meter:
    """Adds processor time to the reports, in the process that runs the tests."""

    def __init__(self) -> None:
        self._sampled_s = 0.0
        self._ends_file = False

    def pytest_collection_finish(self) -> None:
        self._descendants = Descendants(os.getpid())
        self._descendants.take_s()

    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: pytest.Item | None) -> None:
        self._ends_file = nextitem is None or nextitem.path != item.path

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if self._ends_file or time.monotonic() > self._sampled_s + SAMPLE_S:
            report.processor_s = self._descendants.take_s()
            self._sampled_s, self._ends_file = time.monotonic(), False
        return report


class Recorder:
    """Sums the reports up, in the process that prints them."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._wall_s, self._processor_s = Counter[str](), Counter[str]()
        self._failed: dict[str, str] = {}

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._failed.setdefault(report.nodeid, _reason(report))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._wall_s[report.fspath] += report.duration
        self._processor_s[report.fspath] += getattr(report, "processor_s", 0.0)
        if report.failed:
            self._failed.setdefault(report.nodeid, _reason(report))

    def pytest_internalerror(self, excrepr: object) -> None:
        self._failed.setdefault(PYTEST_ITSELF, " ".join(str(excrepr).split())[-REASON_LENGTH:])

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if PYTEST_ITSELF in self._failed:  # after a last test, pytest-xdist would end with 0
            session.exitstatus = pytest.ExitCode.INTERNAL_ERROR
        files = {name: (wall_s, self._processor_s[name]) for name, wall_s in self._wall_s.items()}
        failures = {"failed": sorted(self._failed), "reasons": self._failed}
        self._file.write_text(json.dumps({"files": files, **failures}))


def _reason(report: pytest.TestReport | pytest.CollectReport) -> str:
    """Return the error of a failure and its places in this tree, as one line."""
    told = re.findall(r"^(\w\S*\.py:\d+):|^E (.*)", report.longreprtext, re.MULTILINE)
    return textwrap.shorten(" ".join(map("".join, told)), REASON_LENGTH)


def register(config: pytest.Config) -> None:
    """Begin to record, if the option asks for it."""
    if file := config.getoption("record"):
        config.pluginmanager.register(Meter())
        if not hasattr(config, "workerinput"):
            config.pluginmanager.register(Recorder(Path(file)))
