"""Root on any manager runs commands with the key that follows from the node's own."""

import subprocess
from pathlib import Path

import pytest

from tests.support.dev import eventually
from tests.support.joined_nodes import joined_nodes
from tools.bench.lab import command

pytestmark = pytest.mark.slow


def test_the_right_to_run_commands_comes_and_goes_with_the_role(tmp_path: Path) -> None:
    def run(context: Path, *arguments: str) -> subprocess.CompletedProcess[str]:
        line = command("--context", str(context), *arguments)
        return subprocess.run(line, capture_output=True, text=True, check=False)

    with joined_nodes(tmp_path) as nodes:
        nodes.init("a")
        nodes.join("b", "manager")
        nodes.join("c")
        b, c, kept = nodes.config("b"), nodes.config("c"), tmp_path / "kept"
        eventually(lambda: "\nc " in run(b, "node", "ls").stdout)
        assert "c is a worker" in run(c, "node", "ls").stderr
        kept.write_text(run(b, "context", "show", "--line").stdout)
        assert run(kept, "node", "promote", "c").returncode == 0

        demoted = run(b, "node", "demote", "b")
        assert demoted.returncode == 0, demoted.stderr
        assert "b is a worker" in run(b, "node", "ls").stderr
        eventually(lambda: run(kept, "node", "ls").returncode != 0)

        assert run(c, "node", "promote", "b").returncode == 0
        eventually(lambda: run(b, "node", "ls").returncode == 0)
        nodes.kill("a")
        eventually(lambda: run(b, "client", "add", "anna", "--role=admin").returncode == 0)
