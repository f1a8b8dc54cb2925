"""The client needs nothing that only Linux has, and all else says in one sentence what it needs."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.dev import dev_cluster

pytestmark = pytest.mark.slow

COMPOSE = """
services:
  web:
    x-meshswarm: {runtime: process}
    command: [sh, -c, "echo hello; exec sleep 1000"]
    stop_grace_period: 1s
"""

CLIENT_COMMANDS = (
    "compose config -f {home}/compose.yml",
    "plan {home}/compose.yml --name shop",
    "deploy {home}/compose.yml --name shop",
    "ps",
    "logs shop_web",
    "why shop_web",
    "exec shop_web -- true",
    "cp {home}/compose.yml shop_web:{home}/there.yml",
    "cp shop_web:{home}/there.yml {home}/back.yml",
    "service scale shop_web=2",
    "stack history shop",
    "secret create word {home}/compose.yml",
    "client add laptop --role admin",
    "client token laptop",
    "cluster status",
    "cluster token create",
    "node ls",
    "volume ls",
    "dashboard --print --url http://localhost:4780",
    "config init --out {home}/cluster --node n1=127.0.0.1:4747",
    "help start",
    "simulate --kill n1 --for 1m",
    "doctor",
    "cluster backup {home}/backup --passphrase-file {home}/phrase",
    "stack rm shop",
)

NODE_COMMANDS = (
    "dev",
    "dev status",
    "install --dry-run",
    "uninstall --dry-run",
    "cluster init",
    "cluster recover",
    "cluster restore {home}/backup",
    "node start",
    "node join token",
    "node leave",
    "node provider dev list",
    "doctor --config {home}/node.toml",
)

ON_WINDOWS = """
import os, signal, sys
sys.modules.update(dict.fromkeys("fcntl grp pty pwd resource termios tty".split()))
del os.geteuid, os.getuid, os.sysconf, os.O_CLOEXEC, signal.SIGHUP, signal.SIGKILL
from meshswarm.cli.main import main
os.name = "nt"
sys.exit(main(["ps"]))
"""


def on_macos(lines: tuple[str, ...], home: Path, **variables: str) -> dict[str, list]:
    """Return the exit code, the output and the errors of each command line."""
    folders = {"XDG_CONFIG_HOME": str(home), "XDG_STATE_HOME": str(home)}
    done = subprocess.run(
        [sys.executable, "-m", "tests.support.macos"],
        input=json.dumps([line.format(home=home).split() for line in lines]),
        env={**os.environ, **folders, "DOCKER_HOST": f"unix://{home}/none", **variables},
        capture_output=True,
        text=True,
        check=False,
    )
    assert 0 == done.returncode, done.stderr
    return dict(zip(lines, json.loads(done.stdout), strict=True))


def test_client_commands_work_without_linux(tmp_path: Path) -> None:
    (tmp_path / "compose.yml").write_text(COMPOSE)
    (tmp_path / "phrase").write_text("a long passphrase for this test")
    with dev_cluster(tmp_path, "--nodes", "1") as dev:
        outcomes = on_macos(CLIENT_COMMANDS, tmp_path, MESHSWARM_CONTEXT=str(dev.context))
    assert {} == {line: said for line, (code, *said) in outcomes.items() if code}
    assert "hello" in outcomes["logs shop_web"][1]
    assert COMPOSE == (tmp_path / "back.yml").read_text()


def test_node_commands_say_that_they_need_linux(tmp_path: Path) -> None:
    outcomes = on_macos((*NODE_COMMANDS, "doctor -o json"), tmp_path)
    findings = json.loads(outcomes.pop("doctor -o json")[1])
    assert ["context"] == [finding["check"] for finding in findings]
    refusal = [1, "", "error: nodes need Linux: run this command on a Linux host\n"]
    assert dict.fromkeys(NODE_COMMANDS, refusal) == outcomes


def test_windows_is_told_to_use_wsl_before_an_import_can_fail() -> None:
    command = [sys.executable, "-c", ON_WINDOWS]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    sentence = "error: on Windows, meshswarm needs WSL: run `wsl --install`, and install it there\n"
    assert (1, "", sentence) == (done.returncode, done.stdout, done.stderr)
