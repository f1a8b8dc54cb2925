"""Clusters that grow and shrink with commands, while a client writes and services run."""

import os
import subprocess
from pathlib import Path

import pytest

from tests.support.dev import eventually, is_alive, process_service
from tests.support.joined_nodes import JoinedNodes, joined_nodes
from tests.support.writer import writing
from tools.bench.lab import command

pytestmark = pytest.mark.slow

PATIENT = {"MESHSWARM_LIVENESS_DOWN_MS": "60000"}
"""So that no task moves because a node starts slowly on a busy machine."""


def roles(nodes: JoinedNodes) -> dict[str, str]:
    rows = nodes.dev.rows("node", "ls")
    return {row["name"]: "manager" if row["role"] == "leader" else row["role"] for row in rows}


def test_managers_come_and_go_while_a_client_writes_and_services_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with joined_nodes(tmp_path / "nodes", **PATIENT) as nodes:
        nodes.init("n1")
        nodes.join("n2")
        nodes.join("n3")
        nodes.dev.deploy(process_service(replicas=3))
        before = {task["id"]: int(task["runtime_id"]) for task in nodes.dev.tasks("t_web")}
        with writing(nodes.dev.context) as writer:
            nodes.dev.run("node", "promote", "n2", "n3")
            assert dict.fromkeys(("n1", "n2", "n3"), "manager") == roles(nodes)
            writer.has_written_more()

            nodes.join("n4", "manager")
            nodes.join("n5", "manager")
            eventually(lambda: voters(nodes) == {"n1", "n2", "n3", "n4", "n5"})
            writer.has_written_more()

            # The leader dies while it carries out a change. Another manager completes the change.
            leader = nodes.leader()
            leaving = next(name for name in ("n4", "n5") if name != leader)
            nodes.dev.run("node", "demote", "--no-wait", leaving)
            nodes.kill(leader)
            writer.has_written_more()
            nodes.start(leader)
            eventually(lambda: leaving not in voters(nodes) and len(voters(nodes)) == 4)
            nodes.dev.run("node", "leave", "--config", str(nodes.config(leaving)))
            other = "n4" if leaving == "n5" else "n5"
            leave_without_context(nodes, other)
            assert voters(nodes) == {"n1", "n2", "n3"}
            writer.has_written_more()

            nodes.dev.run("node", "demote", "n1")
            nodes.dev.run("node", "demote", "n2")
            assert roles(nodes) == {"n1": "worker", "n2": "worker", "n3": "manager"}
            writer.has_written_more()

        kept = {row["name"] for row in nodes.dev.rows("config", "ls")}
        assert set(writer.acknowledged) <= kept
        eventually(lambda: len(nodes.dev.tasks("t_web")) == 3)
        after = {task["id"]: int(task["runtime_id"]) for task in nodes.dev.tasks("t_web")}
        assert after == before
        assert all(is_alive(pid) for pid in after.values())


def test_a_worker_that_managers_do_not_reach_stays_a_worker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As behind NAT: it opens connections, and nobody answers at its address."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with joined_nodes(tmp_path / "nodes", **PATIENT) as nodes:
        nodes.init("n1")
        place = nodes.place("n2")
        nodes.dev.run("node", "join", nodes.tokens["worker"], *place)
        settings = nodes.config("n2")
        address = next(option for option in place if "address" in option).partition("=")[2]
        text = settings.read_text()
        assert f'listen = "{address}"' in text
        settings.write_text(text.replace(f'listen = "{address}"', 'listen = "127.0.0.1:0"'))
        nodes.start("n2")
        eventually(lambda: roles(nodes) == {"n1": "manager", "n2": "worker"})
        refused = nodes.dev.try_("node", "promote", "n2")
        assert refused.returncode == 7
        assert f"n1 does not reach it at {address}" in refused.stderr
        assert roles(nodes) == {"n1": "manager", "n2": "worker"}


def test_workers_are_promoted_one_after_the_other(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """n2 has to reach n3, which started before n2 was a manager."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    with joined_nodes(tmp_path / "nodes", **PATIENT) as nodes:
        nodes.init("n1")
        nodes.join("n2")
        nodes.join("n3")
        eventually(lambda: len(roles(nodes)) == 3)
        for name in ("n2", "n3"):
            nodes.dev.run("node", "promote", name)
        assert set(roles(nodes).values()) == {"manager"}


def leave_without_context(nodes: JoinedNodes, name: str) -> None:
    """Take the node out as on its own host, which knows no cluster as a client."""
    environment = {**os.environ, "XDG_CONFIG_HOME": str(nodes.directory / "nobody")}
    environment.pop("MESHSWARM_CONTEXT", None)
    leave = command("node", "leave", "--config", str(nodes.config(name)))
    subprocess.run(leave, env=environment, check=True, timeout=60)


def voters(nodes: JoinedNodes) -> set[str]:
    """Return the names of the managers that vote."""
    rows = nodes.dev.rows("cluster", "status")["nodes"]
    return {row["name"] for row in rows if row["votes"]}
