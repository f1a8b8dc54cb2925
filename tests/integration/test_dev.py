"""A real cluster, killed piece by piece: the service is back without anyone's help."""

import json
import os
import re
import signal
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path

import httpx2
import pytest

from tests.support.dev import Dev, dev_cluster, eventually, is_alive, process_service
from tests.support.patience import PATIENCE_S
from tools.bench.lab import command

pytestmark = pytest.mark.slow

STATUS_KEYS = {"name", "raft_state", "term", "last_index", "commit_index", "applied_index"}


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Dev]:
    with dev_cluster(tmp_path_factory.mktemp("shared")) as dev:
        yield dev


@pytest.fixture
def dev(shared: Dev) -> Iterator[Dev]:
    """A cluster without services, for the tests that leave its nodes running."""
    yield shared
    for stack in shared.rows("stack", "ls"):
        shared.run("stack", "rm", stack["name"])
    eventually(lambda: not shared.rows("ps"))


def _pids(dev: Dev, service: str = "t_web") -> set[int]:
    return {int(task["runtime_id"]) for task in dev.tasks(service)}


def _settled(dev: Dev, replicas: int, service: str = "t_web") -> bool:
    pids = _pids(dev, service)
    return len(pids) == replicas and all(is_alive(pid) for pid in pids)


def test_a_deploy_runs_is_seen_and_goes(dev: Dev) -> None:
    dev.deploy(process_service(replicas=3))
    assert _settled(dev, 3)
    assert {task["node"] for task in dev.tasks("t_web")} == {"n1", "n2", "n3"}

    service = dev.rows("service", "ls")[0]
    assert {"name": "t_web", "stack": "t", "mode": "replicated"}.items() <= service.items()
    assert (3, 3, 3) == (service["desired"], service["running"], service["healthy"])
    assert [("t", 1)] == [(row["name"], row["services"]) for row in dev.rows("stack", "ls")]
    for row in dev.rows("node", "ls"):
        assert {"id", "name", "role", "state", "availability", "runtimes", "leader"} <= set(row)
        assert row["state"] == "ready"
        assert "process" in row["runtimes"]
    status = dev.rows("cluster", "status")
    assert status["leader"] == dev.leader()
    assert all(STATUS_KEYS <= set(node) for node in status["nodes"])
    states = sorted(node["raft_state"] for node in status["nodes"])
    assert ["Follower", "Follower", "Leader"] == states
    assert "put stack t" in dev.run("cluster", "log")

    before = _pids(dev)
    assert "unchanged" in dev.deploy(process_service(replicas=3)).lower()
    assert before == _pids(dev), "deploying the same again touches nothing"
    dev.run("service", "scale", "t_web=5")
    assert _settled(dev, 5)
    assert before < _pids(dev), "scaling keeps what runs"
    dev.run("service", "scale", "t_web=1")
    assert _settled(dev, 1)

    pids = _pids(dev)
    dev.run("stack", "rm", "t")
    assert [] == dev.rows("stack", "ls")
    eventually(lambda: not any(is_alive(pid) for pid in pids))


def test_a_changed_service_is_replaced_and_the_others_stay(dev: Dev) -> None:
    two = process_service(replicas=2) + process_service(replicas=1).replace(
        "services:\n  web:", "  db:"
    )
    dev.deploy(two)
    web, db = _pids(dev), _pids(dev, "t_db")
    dev.deploy(two.replace("exec sleep 1000", "exec sleep 2000", 1))
    assert db == _pids(dev, "t_db")
    assert not web & _pids(dev)
    assert _settled(dev, 2)
    dev.deploy(process_service(replicas=2))
    assert ["t_web"] == [row["name"] for row in dev.rows("service", "ls")]
    eventually(lambda: not any(is_alive(pid) for pid in db))


def test_a_killed_process_is_replaced(dev: Dev) -> None:
    dev.deploy(process_service(replicas=2))
    victim = min(_pids(dev))
    os.kill(victim, signal.SIGKILL)
    eventually(lambda: _settled(dev, 2) and victim not in _pids(dev))
    rows = dev.rows("service", "ps", "t_web", "--all")
    ended = next(row for row in rows if row["runtime_id"] == str(victim))
    assert ("failed", "stopped") == (ended["state"], ended["reason"])


def test_leadership_moves_on_demand(dev: Dev) -> None:
    successor = next(name for name in dev.nodes() if name != dev.leader())
    dev.run("cluster", "elect", successor)
    assert successor == dev.leader()


def test_logs_of_all_replicas_are_read_over_the_mesh(dev: Dev) -> None:
    say = "echo started slot $$MESHSWARM_SLOT; exec sleep 1000"
    dev.deploy(process_service(replicas=3, command_=say))
    logs = dev.run("service", "logs", "t_web")
    assert all(f"started slot {slot}" in logs for slot in (1, 2, 3))


def test_commands_and_files_go_to_any_replica(dev: Dev, tmp_path: Path) -> None:
    dev.deploy(process_service(replicas=3), name="any")  # earlier tests have left events of `t`
    for slot in ("1", "2", "3"):  # each on another node, and asked by way of one manager
        words = ("sh", "-c", "echo slot $MESHSWARM_SLOT; exit 4")
        done = dev.try_("exec", f"any_web.{slot}", "--", *words)
        assert (f"slot {slot}\n", 4) == (done.stdout, done.returncode), done.stderr
    sent = tmp_path / "sent"
    sent.write_bytes(os.urandom(3_000_000))
    dev.run("cp", str(sent), f"any_web.2:{tmp_path}/there")
    dev.run("cp", f"any_web.3:{tmp_path}/there", str(tmp_path / "back"))
    assert sent.read_bytes() == (tmp_path / "back").read_bytes()
    used = json.loads(dev.run("top", "-o", "json"))
    assert {"any_web.1", "any_web.2", "any_web.3"} == {row["name"] for row in used["tasks"]}
    assert all(row["memory_bytes"] > 0 for row in used["tasks"] + used["nodes"])
    reported = [json.loads(line) for line in dev.run("events", "-o", "json").splitlines()]
    assert {"any_web.1", "any_web.2", "any_web.3"} <= {e["name"] for e in reported if e["node"]}
    assert "asked: put stack any" in dev.run("service", "events", "any_web")
    missing = dev.try_("cp", "any_web.1:/no/such/file", str(tmp_path))
    assert (1, True) == (missing.returncode, "/no/such/file" in missing.stderr)


def test_a_node_that_was_cut_off_stops_what_is_no_longer_its_own(tmp_path: Path) -> None:
    with dev_cluster(tmp_path) as dev:
        dev.deploy(process_service(replicas=3))
        frozen = next(name for name in dev.nodes() if name != dev.leader())
        old = {int(t["runtime_id"]) for t in dev.tasks("t_web") if t["node"] == frozen}
        assert old
        dev.dev("pause", frozen)
        eventually(
            lambda: _settled(dev, 3) and frozen not in {t["node"] for t in dev.tasks("t_web")}
        )
        assert all(is_alive(pid) for pid in old), "the frozen agent still has its own"
        dev.dev("resume", frozen)
        eventually(lambda: not any(is_alive(pid) for pid in old))
        eventually(lambda: all(row["state"] == "ready" for row in dev.rows("node", "ls")))
        assert _settled(dev, 3)


def test_a_lost_leader_is_replaced_with_its_tasks_and_comes_back(tmp_path: Path) -> None:
    browser = httpx2.Client(trust_env=False, follow_redirects=True, timeout=PATIENCE_S)
    with dev_cluster(tmp_path) as dev, browser:
        dev.deploy(process_service(replicas=3))
        dev.run("cluster", "elect", "n1")  # which serves the dashboard first
        (link,) = re.findall(r"^dashboard: (http://\S+)$", dev.greeting, re.MULTILINE)
        page = browser.get(link).raise_for_status().url
        assert f"docker -H unix://{dev.directory}/n1/state/docker.sock\n" in dev.greeting
        reported = dev.dev("kill", "leader", timeout_s=90)
        assert "new leader" in reported
        assert "n1" != dev.leader()
        eventually(lambda: _settled(dev, 3) and "n1" not in {t["node"] for t in dev.tasks("t_web")})
        assert "down" == {row["name"]: row["state"] for row in dev.rows("node", "ls")}["n1"]
        assert [200, 200] == [browser.get(url).status_code for url in (page, link)]
        dev.run("service", "scale", "t_web=4")
        assert _settled(dev, 4)
        dev.dev("start", "n1")
        eventually(lambda: all(row["state"] == "ready" for row in dev.rows("node", "ls")))
        assert _settled(dev, 4)


def test_the_dashboard_command_logs_one_browser_in_until_it_ends(tmp_path: Path) -> None:
    opened, browser = tmp_path / "opened", tmp_path / "browser"
    browser.write_text(f'#!/bin/sh\necho "$1" > {opened}.part; mv {opened}.part {opened}\n')
    browser.chmod(0o700)
    with dev_cluster(tmp_path, "--nodes", "1") as dev:
        arguments = command("--context", str(dev.context), "dashboard")
        with subprocess.Popen(arguments, env={**os.environ, "BROWSER": str(browser)}) as process:
            try:
                eventually(opened.exists)
                with httpx2.Client(
                    trust_env=False, follow_redirects=True, timeout=PATIENCE_S
                ) as http:
                    link = opened.read_text().strip()
                    assert [200, 403] == [http.get(link).status_code for _ in range(2)]
                assert "session" in {row["kind"] for row in dev.rows("client", "credentials")}
            finally:
                process.terminate()
        assert 0 == process.returncode
        assert ["standing_link"] == [row["kind"] for row in dev.rows("client", "credentials")]


def test_a_stopped_cluster_resumes_with_its_services(tmp_path: Path) -> None:
    with dev_cluster(tmp_path) as dev:
        dev.deploy(process_service(replicas=2))
        pids = _pids(dev)
        dev.dev("stop")
        assert not any(is_alive(pid) for pid in pids)
        dev.dev("--detach")
        eventually(lambda: _settled(dev, 2))


def test_refusals_are_clear_and_harmless(tmp_path: Path) -> None:
    with dev_cluster(tmp_path) as dev:
        unknown = dev.try_("service", "ps", "nope")
        assert unknown.returncode == 5
        assert "there is no service 'nope'" in unknown.stderr
        assert "hint:" in unknown.stderr

        file = tmp_path / "bad.yml"
        file.write_text("services:\n  web:\n    imagee: x\n    replicas: [\n")
        bad = dev.try_("deploy", str(file))
        assert bad.returncode == 3
        assert "bad.yml:" in bad.stderr

        nowhere = "      placement: {constraints: [node.labels.disk == ssd]}\n"
        file.write_text(process_service(replicas=1, more=nowhere))
        waits = dev.try_("deploy", str(file), "--name", "p", "--timeout", "2")
        assert waits.returncode == 8
        why = dev.run("why", "p_web")
        assert "node.labels.disk" in why
        assert all(name in why for name in ("n1", "n2", "n3"))

        # Foreign bytes on the mesh port: refused, and nobody notices.
        addresses = [line for line in dev.context.read_text().splitlines() if "address" in line]
        host, port = addresses[0].split('"')[1].rsplit(":", 1)
        for rubbish in (b"GET / HTTP/1.1\r\n\r\n", os.urandom(4096), b"\xff" + b"\x00" * 63):
            with socket.create_connection((host, int(port)), timeout=5) as connection:
                connection.sendall(rubbish)
        dev.deploy(process_service(replicas=1))

        leader = dev.leader()
        for name in dev.nodes():
            if name != leader:
                dev.dev("kill", name)
        lonely = dev.try_("service", "ls")
        assert lonely.returncode == 7
        assert all(name in lonely.stderr for name in ("n1", "n2", "n3"))
        write = dev.try_("service", "scale", "t_web=2")
        assert write.returncode == 7
        status = dev.try_("cluster", "status", "-o", "json")
        assert status.returncode == 7
        assert json.loads(status.stdout)["leader"] is None
