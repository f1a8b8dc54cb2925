"""A cluster of an earlier release is upgraded node by node, while it works."""

import signal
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
from tools.rig.packages import earlier_python

pytestmark = pytest.mark.slow

COMMITS = {
    "0.1.0": "66a6157",
    "0.2.0.dev0": "69b382f",
    "0.3.0.dev0": "1ccc3a87",
    "0.4.0": "b1a5b4e7",
    "0.5.13": "78622f10",
    "0.6.0": "7d990b63",
}


PATIENT = {"MESHSWARM_LIVENESS_DOWN_MS": "60000"}
"""Release 0.1 replaces the tasks of a node that restarts slowly, as on a busy machine."""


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
    # Release 0.6 needs the libraries of this tree, and not those of earlier releases.
    is_recent = Path(hosts.settings["PYTHONPATH"], "meshswarm/store/news/release_0_6.py").exists()
    hosts.wrapper = [sys.executable if is_recent else str(earlier_python()), "-m", "meshswarm"]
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


@pytest.mark.parametrize("version", COMMITS)
def test_no_write_is_lost_and_no_task_restarts(tmp_path: Path, version: str) -> None:
    old = released(tmp_path / "old", COMMITS[version])
    release = {**PATIENT, "PYTHONPATH": str(old), "PYTHONSAFEPATH": "1"}

    with hosts_of_one_machine(tmp_path / "hosts", use_release, **release) as hosts:
        dev = hosts.dev
        dev.deploy(process_service(replicas=6))
        pids = {int(task["runtime_id"]) for task in dev.tasks("t_web")}
        assert {row["version"] for row in dev.rows("node", "ls")} == {version}
        with writing(dev) as written:
            for name in NAMES:
                await_more(written)
                assert hosts.stop(name) == 0
                hosts.settings, hosts.wrapper = PATIENT, []
                hosts.start(name)
                eventually(partial(is_back, dev, name))
        assert {row["version"] for row in dev.rows("node", "ls")} == {__version__}
        assert set(written) <= {row["name"] for row in dev.rows("config", "ls")}
        assert pids == {int(task["runtime_id"]) for task in dev.tasks("t_web")}
        assert all(is_alive(pid) for pid in pids)
        eventually(lambda: "meshswarm node join" in dev.run("cluster", "token", "create"))


def test_beside_managers_of_release_0_3_root_has_access_and_a_shutdown_is_a_restart(
    tmp_path: Path,
) -> None:
    old = released(tmp_path / "old", COMMITS["0.3.0.dev0"])
    release = {**PATIENT, "PYTHONPATH": str(old), "PYTHONSAFEPATH": "1"}

    with hosts_of_one_machine(tmp_path / "hosts", use_release, **release) as hosts:
        dev, name = hosts.dev, NAMES[0]
        dev.deploy(process_service(replicas=3))
        for words in ("why t_web", "events", "status", "alert status", "stack history t"):
            assert "git" not in dev.run(*words.split()).split()  # they ask for unknown tables
        dev.run("service", "scale", "t_web=3")
        pids = {task["runtime_id"] for task in dev.tasks("t_web")}
        assert hosts.stop(name) == 0
        hosts.settings, hosts.wrapper = PATIENT, []
        hosts.start(name)
        eventually(partial(is_back, dev, name))
        as_root = ("--context", str(hosts.directory / f"{name}.toml"), "node", "ls")
        eventually(lambda: dev.try_(*as_root).returncode == 0)
        upgraded = hosts.processes.pop(name)
        upgraded.send_signal(signal.SIGPWR)
        assert upgraded.wait(timeout=30) == 0
        assert "the host shuts down, and its tasks stay" in hosts.log(name).read_text()
        assert "restarting" in dev.run("node", "ls")
        assert pids == {task["runtime_id"] for task in dev.tasks("t_web")}
