"""Hosts are lost for good: a survivor goes on, its workers stay, and a backup begins anew."""

import json
import os
import re
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from meshswarm.agent.runtimes.process import runtime
from tests.support.dev import PATIENTLY, Dev, eventually, process_service
from tests.support.forked import Forked
from tests.support.hosts import free_ports

pytestmark = pytest.mark.slow

PATIENT = {"MESHSWARM_LIVENESS_DOWN_MS": "60000"}
"""So that a busy machine moves no task."""


class Nodes:
    """Nodes that were begun and joined by commands, each in a folder of its own."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.processes: dict[str, Forked] = {}

    def client(self, of: str) -> Dev:
        """The client that belongs to this node's cluster."""
        return Dev(self.directory / of)

    def begins(self, name: str, *how: str) -> dict[str, str]:
        """Begin a cluster with this node; the tokens for further ones, by role."""
        reported = self.run(*how, "--name", "n1", *self._places(name))
        manager, worker = re.findall(r"msj1-\S+", reported)
        return {"manager": manager, "worker": worker}

    def joins(self, name: str, token: str) -> None:
        self.run("node", "join", token, "--name", name, *self._places(name))
        self.start(name)

    def _places(self, name: str) -> list[str]:
        folder, (port,) = self.directory / name, free_ports(1)
        places = [f"--config={folder}/node.toml", f"--data-dir={folder}/data", "--no-start"]
        return [*places, f"--address=127.0.0.1:{port}", "--runtime=process"]

    def run(self, *arguments: str) -> str:
        return Dev(self.directory).run(*arguments)

    def start(self, name: str) -> None:
        folder = self.directory / name
        arguments, log = ("node", "start", "--config", str(folder / "node.toml")), folder / "log"
        self.processes[name] = Forked(arguments, {**os.environ, **PATIENT}, log, log)

    def kill(self, *names: str) -> None:
        for name in names:
            self.processes[name].kill()
            self.processes.pop(name).wait()

    def recover(self, name: str) -> str:
        config = self.directory / name / "node.toml"
        return self.run("cluster", "recover", "--config", str(config), "--yes")

    def log(self, name: str) -> str:
        return (self.directory / name / "log").read_text()


@contextmanager
def nodes_in(directory: Path) -> Iterator[Nodes]:
    nodes = Nodes(directory)
    try:
        yield nodes
    finally:
        nodes.kill(*nodes.processes)
        for agent in directory.glob("*/data/agent"):
            runtime.kill_all(agent)


@contextmanager
def three_managers_and_a_worker(directory: Path) -> Iterator[Nodes]:
    """`n1` to `n3` and `w1`, with four tasks of `t_web`."""
    with nodes_in(directory) as nodes:
        tokens = nodes.begins("n1", "cluster", "init")
        nodes.start("n1")
        eventually(lambda: leader(nodes) == "n1")
        for name in ("n2", "n3"):
            nodes.joins(name, tokens["manager"])
        nodes.joins("w1", tokens["worker"])
        eventually(lambda: voters(nodes) == ["n1", "n2", "n3"])
        eventually(lambda: states(nodes) == {"ready"} and len(rows(nodes, "node", "ls")) == 4)
        nodes.client("n1").deploy(process_service(replicas=4))
        yield nodes


def rows(nodes: Nodes, *arguments: str, of: str = "n1") -> Any:
    return nodes.client(of).rows(*arguments)


def states(nodes: Nodes) -> set[str]:
    return {row["state"] for row in rows(nodes, "node", "ls")}


def status(nodes: Nodes) -> Any:
    """What `cluster status` says, also without a leader."""
    said = nodes.client("n1").try_("cluster", "status", "-o", "json").stdout
    return json.loads(said) if said else {"leader": None, "nodes": []}


def leader(nodes: Nodes) -> str | None:
    found: str | None = status(nodes)["leader"]
    return found


def voters(nodes: Nodes) -> list[str]:
    return sorted(row["name"] for row in status(nodes)["nodes"] if row["votes"])


def pids(nodes: Nodes, *on: str) -> set[int]:
    found = nodes.client("n1").tasks("t_web")
    return {int(task["runtime_id"]) for task in found if task["node"] in on}


def test_a_survivor_goes_on_and_the_old_majority_gives_way(tmp_path: Path) -> None:
    with three_managers_and_a_worker(tmp_path) as nodes:
        running = pids(nodes, "n1", "w1")
        assert len(running) == 2
        nodes.kill("n2", "n3", "n1")
        reported = nodes.recover("n1")
        assert "lost          n2 and n3" in reported

        # The old majority returns while the recovered manager is away.
        for name in ("n2", "n3"):
            nodes.start(name)
        eventually(lambda: leader(nodes) in ("n2", "n3"))
        nodes.start("n1")
        eventually(lambda: leader(nodes) == "n1" and voters(nodes) == ["n1", "n2", "n3"])
        eventually(lambda: states(nodes) == {"ready"})
        assert running == pids(nodes, "n1", "w1")
        for name in ("n2", "n3"):
            assert "starting again without the outdated data" in nodes.log(name)
            assert (tmp_path / name / "data" / "raft.outdated-1").is_dir()
        nodes.client("n1").run("service", "scale", "t_web=5", PATIENTLY)


def test_workers_obey_no_manager_from_before_the_recovery(tmp_path: Path) -> None:
    with three_managers_and_a_worker(tmp_path) as nodes:
        nodes.kill("n1", "n2", "n3")
        nodes.recover("n1")
        nodes.start("n1")
        eventually(lambda: (tmp_path / "w1" / "data" / "agent" / "epoch").exists())
        running = pids(nodes, "w1")
        nodes.kill("n1")
        for name in ("n2", "n3"):
            nodes.start(name)
        old = "has the state from before the cluster was recovered"
        eventually(lambda: f"n2 {old}" in nodes.log("w1") and f"n3 {old}" in nodes.log("w1"))
        nodes.start("n1")
        eventually(lambda: voters(nodes) == ["n1", "n2", "n3"])
        assert running == pids(nodes, "w1")


def test_a_backup_begins_a_new_cluster_and_other_hosts_join_it(tmp_path: Path) -> None:
    key = tmp_path / "backup.key"
    key.write_bytes(b"k" * 32)
    file, secret = str(tmp_path / "b"), f"--key-file={key}"
    with nodes_in(tmp_path) as nodes:
        nodes.begins("old", "cluster", "init")
        nodes.start("old")
        eventually(lambda: nodes.client("old").try_("node", "ls").returncode == 0)
        nodes.client("old").deploy(process_service(replicas=2))
        nodes.client("old").run("cluster", "backup", file, secret)
        nodes.kill("old")
        shutil.rmtree(tmp_path / "old" / "data" / "raft")
        tokens = nodes.begins("n1", "cluster", "restore", file, secret)
        nodes.start("n1")
        eventually(lambda: leader(nodes) == "n1")
        nodes.joins("w1", tokens["worker"])
        eventually(lambda: len(nodes.client("n1").tasks("t_web")) == 2)
        found = {row["name"]: row["state"] for row in rows(nodes, "node", "ls")}
        assert {"n1": "ready", "old-n1": "down"}.items() <= found.items()
        again = nodes.client("n1").try_(
            "cluster", "restore", file, secret, f"--config={tmp_path}/x/node.toml",
            f"--data-dir={tmp_path}/n1/data", "--address=127.0.0.1:1", "--no-start",
        )  # fmt: skip
        assert again.returncode == 6
        assert "the data directory is not empty" in again.stderr
        assert [] == list((tmp_path / "x").iterdir())
