"""Commands that only read load no code of nodes, because imports take most of their time."""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.dev import dev_cluster

pytestmark = pytest.mark.slow

COMPOSE = """
name: shop
services:
  web:
    x-meshswarm: {runtime: process}
    command: [sleep, "1000"]
"""

PROGRAM = """
import sys
from meshswarm.cli.main import main
code = main()
print(*sys.modules, file=sys.stderr)
sys.exit(code)
"""

UNNEEDED = {
    *("docker", "httpx2", "nacl", "rich", "yaml"),
    *("meshswarm.api", "meshswarm.cluster", "meshswarm.compose.load", "meshswarm.features"),
    *("meshswarm.forecast", "meshswarm.raft", "meshswarm.store.commands"),
}


def loaded_by(line: str, context: Path) -> set[str]:
    command = [sys.executable, "-c", PROGRAM, "--context", str(context), *line.split()]
    done = subprocess.run(command, input="", capture_output=True, text=True, check=False)
    assert 0 == done.returncode, done.stderr
    return set(done.stderr.splitlines()[-1].split())


def test_ps_logs_and_exec_load_only_the_client(tmp_path: Path) -> None:
    file = tmp_path / "compose.yml"
    file.write_text(COMPOSE)
    with dev_cluster(tmp_path, "--nodes", "1") as dev:
        assert "meshswarm.store.commands" in loaded_by(f"deploy {file}", dev.context)
        for line in ("ps", "logs --tail 1 shop_web", "exec shop_web true"):
            unneeded = UNNEEDED & loaded_by(line, dev.context)
            assert not unneeded, f"see `python -X importtime -m meshswarm {line}`"
