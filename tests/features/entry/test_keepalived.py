"""The real keepalived in a network namespace. Put another version first in PATH to test that."""

import ctypes
import fcntl
import os
import re
import shutil
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from meshswarm.agent.network import programs
from meshswarm.features.entry.agent import keepalived as program
from meshswarm.features.entry.agent.keepalived import Keepalived, shell
from meshswarm.features.entry.decide.keepalived import Duty, configuration
from tests.support.dev import eventually

pytestmark = [
    pytest.mark.engines,  # CI installs keepalived for the tests with this marker
    pytest.mark.skipif(
        not programs.find("keepalived") and "CI" not in os.environ, reason="needs keepalived"
    ),
]

CLONE_NEWNS = 0x20000
DUTY = Duty(address="192.0.2.100", source="192.0.2.1")


@pytest.fixture
def keepalived(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Keepalived:
    monkeypatch.setattr(program, "RETRY_S", 0.5)
    return Keepalived(tmp_path)


@pytest.fixture
def safe_folder() -> Iterator[Path]:
    """A folder that only root can change, all the way up, as keepalived demands of a script's."""
    (folder := Path(f"/var/lib/meshswarm-test-{os.getpid()}")).mkdir(mode=0o755)
    yield folder
    shutil.rmtree(folder)


def on_a_host(keepalived: Keepalived, work: Callable[[], None]) -> None:
    def wired_work() -> None:
        devices = ["link add eth0 type veth peer other", "link set eth0 up", "link set other up"]
        programs.batch("ip", [*devices, f"address add {DUTY.source}/24 dev eth0"])
        try:
            work()
        finally:
            keepalived.stop()

    programs.inside(None, wired_work)


def problem_of(keepalived: Keepalived, shell: str) -> str:
    text = configuration(DUTY, "c", {f"{DUTY.source}/24": "eth0"}, shell)
    try:
        keepalived.keep(f"{DUTY.address}/32", "eth0", text)
    except OSError as error:
        return str(error)
    return ""


def priority_of(keepalived: Keepalived) -> int:
    changes = re.findall(r"priority from \d+ to (\d+)", (keepalived.folder / "log").read_text())
    return int(changes[-1]) if changes else 100


def test_the_priority_follows_whether_the_node_serves(keepalived: Keepalived) -> None:
    def work() -> None:
        assert "" == problem_of(keepalived, shell())
        keepalived.vouch(serves=True)
        eventually(lambda: priority_of(keepalived) == 200)
        keepalived.vouch(serves=False)
        eventually(lambda: priority_of(keepalived) == 100)

    on_a_host(keepalived, work)


def test_it_starts_beside_a_keepalived_of_the_host_that_runs_bfd(keepalived: Keepalived) -> None:
    def work() -> None:
        assert 0 == ctypes.CDLL(None).unshare(CLONE_NEWNS)
        programs.run("mount", "--make-rprivate", "/")
        programs.run("mount", "-t", "tmpfs", "none", "/run")
        with Path("/run/bfd.pid").open("w") as file:
            fcntl.lockf(file, fcntl.LOCK_EX)
            print(os.getpid(), file=file, flush=True)
            assert "" == problem_of(keepalived, shell())
            keepalived.vouch(serves=True)
            eventually(lambda: priority_of(keepalived) == 200)

    on_a_host(keepalived, work)


def test_a_check_that_is_turned_off_is_reported_until_its_cause_is_gone(
    keepalived: Keepalived, safe_folder: Path
) -> None:
    unsafe = Path(shutil.copy("/bin/sh", safe_folder))
    unsafe.chmod(0o777)

    def work() -> None:
        eventually(lambda: "Disabling track script serves" in problem_of(keepalived, str(unsafe)))
        unsafe.chmod(0o755)
        eventually(lambda: not problem_of(keepalived, str(unsafe)))
        keepalived.vouch(serves=True)
        eventually(lambda: priority_of(keepalived) == 200)

    on_a_host(keepalived, work)
