"""A cluster of the last release is upgraded node by node, while it works."""

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path

import pytest

from meshswarm import __version__
from tests.support.dev import Dev, eventually, is_alive, process_service
from tests.support.hosts import NAMES, Hosts, hosts_of_one_machine
from tests.support.released import released
from tools.rig.servers.kept import LAST_RELEASE

pytestmark = pytest.mark.slow


@contextmanager
def writing(dev: Dev) -> Iterator[list[str]]:
    """The names of configs that were acknowledged, while the block runs."""
    done, is_over = list[str](), threading.Event()

    def write() -> None:
        for number in range(100_000):
            if is_over.wait(0.05):
                return
            name = f"w{number}"
            if dev.try_("config", "create", name, "/dev/null").returncode == 0:
                done.append(name)

    thread = threading.Thread(target=write, name="writer")
    thread.start()
    try:
        yield done
    finally:
        is_over.set()
        thread.join()


def use_release(hosts: Hosts) -> None:
    hosts.wrapper = [sys.executable, "-m", "meshswarm"]
    for file in (hosts.directory / f"{name}.toml" for name in NAMES):
        file.write_text(file.read_text().replace("standby_by_default = true\n", ""))  # new in 0.7


def await_more(written: list[str]) -> None:
    """Return once a few more writes are acknowledged."""
    before = len(written)
    eventually(lambda: len(written) > before + 3)


def is_back(dev: Dev, name: str) -> bool:
    """Return whether this node has registered with the present release, and all are ready."""
    rows = {row["name"]: row for row in dev.rows("node", "ls")}
    is_new = __version__ == rows[name]["version"]
    return is_new and all(row["state"] == "ready" for row in rows.values())


def test_no_write_is_lost_and_no_task_restarts(tmp_path: Path) -> None:
    old = released(tmp_path / "old", LAST_RELEASE)
    release = {"PYTHONPATH": str(old), "PYTHONSAFEPATH": "1"}

    with hosts_of_one_machine(tmp_path / "hosts", use_release, **release) as hosts:
        dev = hosts.dev
        dev.deploy(process_service(replicas=6))
        pids = {int(task["runtime_id"]) for task in dev.tasks("t_web")}
        assert {row["version"] for row in dev.rows("node", "ls")} == {"0.6.0"}
        with writing(dev) as written:
            for name in NAMES:
                await_more(written)
                assert hosts.stop(name) == 0
                hosts.settings, hosts.wrapper = {}, []
                hosts.start(name)
                eventually(partial(is_back, dev, name))
        assert {row["version"] for row in dev.rows("node", "ls")} == {__version__}
        assert set(written) <= {row["name"] for row in dev.rows("config", "ls")}
        assert pids == {int(task["runtime_id"]) for task in dev.tasks("t_web")}
        assert all(is_alive(pid) for pid in pids)
        eventually(lambda: "meshswarm node join" in dev.run("cluster", "token", "create"))


def test_beside_managers_of_the_last_release_commands_work_and_root_has_access(
    tmp_path: Path,
) -> None:
    old = released(tmp_path / "old", LAST_RELEASE)
    release = {"PYTHONPATH": str(old), "PYTHONSAFEPATH": "1"}

    with hosts_of_one_machine(tmp_path / "hosts", use_release, **release) as hosts:
        dev, name = hosts.dev, NAMES[0]
        dev.deploy(process_service(replicas=3))
        for words in ("why t_web", "events", "status", "alert status", "stack history t"):
            assert "git" not in dev.run(*words.split()).split()
        dev.run("service", "scale", "t_web=3")
        pids = {task["runtime_id"] for task in dev.tasks("t_web")}
        assert hosts.stop(name) == 0
        hosts.settings, hosts.wrapper = {}, []
        hosts.start(name)
        eventually(partial(is_back, dev, name))
        as_root = ("--context", str(hosts.directory / f"{name}.toml"), "node", "ls")
        eventually(lambda: dev.try_(*as_root).returncode == 0)
        assert pids == {task["runtime_id"] for task in dev.tasks("t_web")}
