"""A real cluster of processes for tests: what `meshswarm dev --detach` starts, and its commands."""

import asyncio
import json
import os
import subprocess
import tempfile
import time
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from meshswarm.features.autoscale.decide.needs import serving_tasks
from meshswarm.store.view import View
from tests.support.forked import run_forked
from tests.support.patience import PATIENCE_S
from tools.bench.lab import Lab, seen

PATIENTLY = f"--timeout={PATIENCE_S:.0f}"
"""For a command that waits for what must happen."""

COMMAND_S = PATIENCE_S + 30
"""When a command is killed. Its own timeout comes first, since it then says what it waited for."""


class Dev:
    """One dev cluster, spoken to as a user does."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.greeting = ""
        """What `dev --detach` has said."""

    @property
    def context(self) -> Path:
        return self.directory / "client.toml"

    def try_(
        self, *arguments: str, timeout_s: float = COMMAND_S
    ) -> subprocess.CompletedProcess[str]:
        """`meshswarm ARGUMENTS` against this cluster, whatever its exit code."""
        environment = {
            **os.environ,
            "MESHSWARM_CONTEXT": str(self.context),
            "XDG_STATE_HOME": str(self.directory.parent / "state"),
            "NO_COLOR": "1",
        }
        return run_forked(arguments, environment, timeout_s)

    def run(self, *arguments: str, timeout_s: float = COMMAND_S) -> str:
        """What the command prints; it must succeed."""
        done = self.try_(*arguments, timeout_s=timeout_s)
        assert done.returncode == 0, f"{arguments}: {done.returncode}\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def rows(self, *arguments: str) -> Any:
        """What the command prints as JSON."""
        return json.loads(self.run(*arguments, "-o", "json"))

    def dev(self, *arguments: str, timeout_s: float = COMMAND_S) -> str:
        return self.run("dev", *arguments, "--data-dir", str(self.directory), timeout_s=timeout_s)

    def nodes(self) -> dict[str, Any]:
        """`dev status`, by node name."""
        rows = json.loads(self.dev("status", "-o", "json"))
        return {row["name"]: row for row in rows}

    def leader(self) -> str:
        """The leader's name, as soon as there is one."""
        found: list[str] = []

        def look() -> bool:
            found[:] = [name for name, row in self.nodes().items() if row["leader"]]
            return len(found) == 1

        eventually(look)
        return found[0]

    def tasks(self, service: str) -> list[dict[str, Any]]:
        """The service's running tasks."""
        rows = self.rows("service", "ps", service)
        return [row for row in rows if row["state"] == "running" and row["desired"] == "running"]

    def deploy(self, text: str, *arguments: str, name: str = "t") -> str:
        is_shared = self.directory.parent == Path(tempfile.gettempdir())
        file = (self.directory if is_shared else self.directory.parent) / "compose.yml"
        file.write_text(text)
        return self.run("deploy", str(file), "--name", name, PATIENTLY, *arguments)


@contextmanager
def dev_cluster(directory: Path, *arguments: str) -> Iterator[Dev]:
    """A running cluster of three nodes; ended, with all its tasks, whatever happens."""
    dev = Dev(directory / "dev")
    try:
        done = dev.try_("dev", "--detach", *arguments, "--data-dir", str(dev.directory))
        assert done.returncode == 0, f"{done.returncode}\n{done.stdout}\n{done.stderr}"
        dev.greeting = done.stderr
        yield dev
    finally:
        if dev.directory.exists():
            dev.try_("dev", "stop", "--data-dir", str(dev.directory))


def eventually(holds: Callable[[], bool]) -> None:
    """Return once it holds; fail after `PATIENCE_S`.

    A look often runs a command, and takes processor time from the cluster that it waits for. So
    the pause grows with the time waited.
    """
    began_s = time.monotonic()
    while not holds():
        waited_s = time.monotonic() - began_s
        assert waited_s < PATIENCE_S, "it did not come true in time"
        time.sleep(min(0.05 + waited_s / 10, 1.0))


def until_serving(dev: Dev, **counts: Container[int]) -> None:
    """Return once each named service has one of these numbers of serving tasks."""

    def holds(view: View) -> bool:
        services = {name: view.service_named(name) for name in counts}
        return all(
            service is not None and len(serving_tasks(view, service)) in counts[name]
            for name, service in services.items()
        )

    async def watch() -> None:
        async with Lab(dev.directory).client() as client:
            await seen(client, holds, PATIENCE_S)

    asyncio.run(watch())


def is_alive(pid: int | str) -> bool:
    """Whether the process runs (a zombie does not)."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text(encoding="ascii")
    except FileNotFoundError, ProcessLookupError:  # the latter if it ends while being read
        return False
    return stat.rsplit(")", 1)[1].split()[0] != "Z"


def process_service(*, replicas: int = 2, command_: str = "exec sleep 1000", more: str = "") -> str:
    """A Compose file with one service, `web`, of plain processes."""
    return f"""
services:
  web:
    x-meshswarm: {{runtime: process}}
    command: ["sh", "-c", {json.dumps(command_)}]
    stop_grace_period: 1s
    deploy:
      replicas: {replicas}
{more}
"""
