"""The programs in the manual's page on the Python client."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

from meshswarm.cli.manual import read_pages
from tests.support.dev import dev_cluster, process_service

pytestmark = pytest.mark.slow

CALLER = """
import asyncio, pathlib, sys
from meshswarm.cli.contexts.connection import connect

async def main():
    async with connect(pathlib.Path(sys.argv[1])) as client:
        print(await release(client))

asyncio.run(main())
"""


def test_the_programs_scale_and_deploy_services(tmp_path: Path) -> None:
    source, release = re.findall(r"```python\n(.*?)```", read_pages()["python"], re.DOTALL)
    program = tmp_path / "scale.py"
    program.write_text(source)
    with dev_cluster(tmp_path) as dev:
        dev.deploy(process_service(replicas=1))

        def run(service: str) -> "subprocess.CompletedProcess[str]":
            command = [sys.executable, str(program), str(dev.context), service, "3"]
            return subprocess.run(command, capture_output=True, text=True, check=False, timeout=60)

        done = run("t_web")
        assert (0, "") == (done.returncode, done.stderr)
        assert {"1", "2", "3"} == {line.split()[0] for line in done.stdout.splitlines()}
        done = run("nosuch")
        assert 1 == done.returncode
        assert done.stderr.startswith("error: there is no service 'nosuch'")

        (tmp_path / "compose.yaml").write_text(f"name: shop\n{process_service(replicas=1)}")
        (tmp_path / "release.py").write_text(f"{release}\n{CALLER}")
        command = [sys.executable, "release.py", str(dev.context)]
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert (0, "") == (done.returncode, done.stderr)
        assert "('shop_web', 'created')" in done.stdout
        assert 3 == len(dev.tasks("shop_web"))
