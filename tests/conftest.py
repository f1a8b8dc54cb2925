"""What every test gets: a loop with asyncio's checks, hypothesis profiles, the engine."""

import asyncio
import gc
import inspect
import os
import sys
from collections.abc import Generator, Iterator
from typing import Any

import hypothesis
import pytest

from tests.support import browser, docker_engine, forked, gate, http_entry, leaks, record, rig
from tests.support.by_hosts import ByHosts, put_longest_first

GC_THRESHOLD = (50_000, 20, 100)
"""As in the command line. With Python's own 700, the collector runs all the time."""

gc.set_threshold(*GC_THRESHOLD)

hypothesis.settings.register_profile(
    "ci",
    max_examples=25,
    deadline=None,
    derandomize=True,
    suppress_health_check=[hypothesis.HealthCheck.too_slow],  # some run with the least priority
)
hypothesis.settings.register_profile(
    "long", hypothesis.settings.get_profile("ci"), max_examples=300, derandomize=False
)
hypothesis.settings.load_profile("ci")


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--record", metavar="FILE", help="Write times and failed tests to this file.")


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(gate)
    record.register(config)


def pytest_collection_finish() -> None:
    """Keep modules and collected tests out of all later garbage collections."""
    gc.freeze()


class CheckingLoop(asyncio.SelectorEventLoop):
    """Makes the checks of asyncio's debug mode, such as for calls from a wrong thread.

    It records no stack for each future, callback and coroutine, which takes more time than the
    tests themselves. PYTHONASYNCIODEBUG=1 gives asyncio's own loop, with those stacks.
    """

    def get_debug(self) -> bool:
        return False  # futures and callbacks ask here; the checks read the loop's own flag


@pytest.hookimpl(tryfirst=True)
def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> bool | None:
    """Run an `async def` test in a loop of its own; its resources are `async with` inside it."""
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    names = inspect.signature(pyfuncitem.obj).parameters
    arguments = {name: pyfuncitem.funcargs[name] for name in names}
    has_stacks = bool(os.environ.get("PYTHONASYNCIODEBUG"))
    with asyncio.Runner(debug=True, loop_factory=None if has_stacks else CheckingLoop) as runner:
        if not has_stacks:
            runner.get_loop().call_soon(sys.set_coroutine_origin_tracking_depth, 0)
            # A warning about a slow step depends on the load, and would be in `caplog`.
            runner.get_loop().slow_callback_duration = float("inf")
        runner.run(pyfuncitem.obj(**arguments))
    return True


@pytest.fixture(scope="session")
def chromium() -> Iterator[str]:
    """The one browser of all tests with the marker `browser`."""
    with browser.running_chromium() as address:
        yield address


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Put long files first. Servers bring their own Debian, so `test --hosts` leaves them out."""
    if os.environ.get("RIG_SUITE"):
        config.hook.pytest_deselected(items=[i for i in items if i.get_closest_marker("servers")])
        items[:] = [item for item in items if not item.get_closest_marker("servers")]
    put_longest_first(items)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config, log: Any) -> ByHosts | None:
    return ByHosts(config, log) if config.getvalue("dist") == "loadscope" else None


CRASHED = pytest.StashKey[bool]()


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any, error: object) -> None:
    """Note that a test process crashed: pytest-xdist counts that as one failed test."""
    if error:
        node.config.stash[CRASHED] = True


def pytest_sessionfinish(session: pytest.Session) -> None:
    """Give a run with a crashed test process an exit code of its own."""
    if session.config.stash.get(CRASHED, False):
        session.exitstatus = pytest.ExitCode.INTERNAL_ERROR


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(
    item: pytest.Item,
) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add leaks and the logs of hosts, and escape bytes that are no text: workers send UTF-8."""
    report = yield
    if report.failed and (origins := leaks.origins(report.longreprtext)):
        report.sections.append(("Leaks", "\n".join(origins)))
    if report.failed:
        report.sections += _logs_of_hosts(item)
    if report.when == "teardown":
        leaks.note_end_of(report.nodeid)
    report.sections = [(name, _sendable(text)) for name, text in report.sections]
    if report.longrepr is not None and _sendable(str(report.longrepr)) != str(report.longrepr):
        report.longrepr = _sendable(str(report.longrepr))
    return report


def _sendable(text: str) -> str:
    return text.encode("utf-8", "backslashreplace").decode()


def _logs_of_hosts(item: pytest.Item) -> list[tuple[str, str]]:
    """Return the end of each node's log, since the hosts go with their fixture."""
    given = (getattr(value, "hosts", value) for value in getattr(item, "funcargs", {}).values())
    folders = {name.folder for name in given if type(name).__name__ == "Fleet"}
    logs = sorted(log for folder in folders for log in folder.glob("*.log") if "." not in log.stem)
    return [(log.name, log.read_text(errors="replace")[-6_000:]) for log in logs]


def pytest_runtest_setup(item: pytest.Item) -> None:
    """A test of an engine, of hosts, or of hosts with engines meets them, or says why not."""
    if item.get_closest_marker("docker"):
        docker_engine.require()
    if item.get_closest_marker("chaos"):
        rig.require()
        forked.start_server()
    if item.get_closest_marker("engines"):
        rig.require(engines=True)
        forked.start_server()
    if item.get_closest_marker("traefik"):
        http_entry.require()
    if item.get_closest_marker("browser"):
        browser.require()
