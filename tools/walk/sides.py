"""Run meshswarm or Compose in a project's folder, and inspect the engines directly."""

import os
import re
import subprocess
import sysconfig
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from attrs import frozen
from docker.errors import APIError

from tests.support.forked import run_forked
from tools.rig.engine import Engine
from tools.rig.rig import Rig
from tools.walk.app import ask
from tools.walk.project import Project

COMMAND_S = 150.0
"""A command that takes longer than this hangs."""

HUNG = 124
"""The exit code that stands for a hanging command."""

LISTEN_S = 5.0
"""How long a started container may take to listen."""

Done = subprocess.CompletedProcess[str]


@frozen(kw_only=True)
class Container:
    """A container of the project. It has facts if its app answers."""

    role: str
    id: str
    host: str
    address: str
    facts: Mapping[str, str]


class Side:
    """The official Compose binary with its engines. `Ours` is the other side."""

    project_label, service_label = "com.docker.compose.project", "com.docker.compose.service"

    def __init__(self, rig: Rig, engines: Sequence[Engine], folder: Path, project: Project) -> None:
        self.rig, self.engines, self.folder, self.project = rig, engines, folder, project
        self.environment = {
            "PATH": os.environ["PATH"],
            "HOME": str(rig.scratch / "home"),
            "DOCKER_HOST": engines[0].url,
            "DOCKER_BUILDKIT": "0",
        }
        self.rows = ""
        """The rows that the database has confirmed, each with a comma."""
        self._filters = {"label": f"{self.project_label}={project.name}"}

    def run(self, *words: str) -> Done:
        """Run a command to its end."""
        return subprocess.run(
            [Path(sysconfig.get_path("scripts"), "docker-compose"), *words],
            cwd=self.folder,
            env=self.environment,
            input="",
            capture_output=True,
            text=True,
            timeout=COMMAND_S,
        )

    def containers(self) -> list[Container]:
        """Return the project's containers, also the stopped ones."""
        found = []
        for engine in self.engines:
            with engine.api() as api:
                listed = api.containers(all=True, filters=self._filters)
            found += [self._looked_at(engine, container) for container in listed]
        return sorted(found, key=lambda container: (container.role, container.id))

    def running(self) -> list[Container]:
        """Return the containers whose app answers."""
        return [container for container in self.containers() if container.facts]

    def _looked_at(self, engine: Engine, listed: Mapping[str, Any]) -> Container:
        role, networks = self._role(listed["Labels"]), listed["NetworkSettings"]["Networks"]
        address = max((network["IPAddress"] for network in networks.values()), default="")
        facts: dict[str, str] = {}
        runs = listed["State"] == "running" and role not in ("migration", "")
        until_s = time.monotonic() + LISTEN_S * (8 if self.project.runs_postgres else 1)
        with self.rig.entered(engine.host):
            while runs and address and not (facts := ask(address, 80, "facts")):
                time.sleep(0.1)
                states = (
                    container["State"]["Running"] for container in engine.inspected(listed["Id"])
                )
                runs = any(states) and time.monotonic() < until_s
        return Container(role=role, id=listed["Id"], host=engine.host, address=address, facts=facts)

    def _role(self, labels: Mapping[str, str]) -> str:
        """Return the role of a container; "" for one of `run`."""
        if labels.get("com.docker.compose.oneoff") == "True":
            return ""
        name = labels.get(self.service_label, "").removeprefix(f"{self.project.name}_")
        return next((role for role, other in self.project.names.items() if other == name), "")

    def write(self, running: Sequence[Container], row: int) -> None:
        """Give the database a row, if it runs."""
        for container in (container for container in running if container.role == "db"):
            with self.rig.entered(container.host):
                if ask(container.address, 80, f"write?{row}"):
                    self.rows += f"{row},"

    def events(self, since_s: float) -> list[tuple[str, str]]:
        """Return each `start`, `kill` and `die` since then with its role, in the order of time."""
        found: list[Any] = []
        span: Any = {"since": f"{since_s:.6f}", "until": f"{time.time_ns() / 1e9:.6f}"}
        filters = {**self._filters, "event": ["start", "kill", "die"]}
        for engine in self.engines:
            with engine.api() as api:
                found += api.events(filters=filters, decode=True, **span)
        found.sort(key=lambda path: path["timeNano"])
        return [(path["Action"], self._role(path["Actor"]["Attributes"])) for path in found]

    def volumes(self) -> list[str]:
        """Return the project's named volumes that some engine has."""
        names = []
        for engine in self.engines:
            with engine.api() as api, suppress(APIError):
                names += [volume["Name"] for volume in api.volumes()["Volumes"] or ()]
        return [name for name in names if re.fullmatch(f"{self.project.name}_(data|uploads)", name)]


class Ours(Side):
    """`meshswarm` with the engines of its nodes. It builds with the first engine."""

    project_label, service_label = "com.docker.stack.namespace", "io.meshswarm.service"

    def __init__(self, rig: Rig, engines: Sequence[Engine], folder: Path, project: Project) -> None:
        super().__init__(rig, engines, folder, project)
        self.environment["MESHSWARM_CONTEXT"] = str(rig.scratch / "client.toml")
        self.environment["MESHSWARM_BACKUP_PASSPHRASE"] = "the passphrase of a walk"

    def run(self, *words: str) -> Done:
        """Run a command to its end."""
        try:
            return run_forked(words, self.environment, COMMAND_S, self.folder)
        except subprocess.TimeoutExpired as error:
            return subprocess.CompletedProcess(error.cmd, HUNG, "", "".join(error.__notes__))
