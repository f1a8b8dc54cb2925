"""Run meshswarm or Compose in a project's folder, and inspect the engines directly."""

import os
import re
import subprocess
import sysconfig
import time
from collections.abc import Mapping, Sequence
from contextlib import suppress
from itertools import groupby
from pathlib import Path
from typing import Any

from attrs import frozen
from docker.errors import APIError

from tests.support.forked import run_forked
from tools.rig.engine import Engine
from tools.rig.rig import Rig
from tools.walk.app import ask
from tools.walk.project import PAGES, Project
from tools.walk.sights import Replica, Sights

COMMAND_S = 150.0
"""A command that takes longer than this hangs."""

HUNG = 124
"""The exit code that stands for a hanging command."""

LISTEN_S = 5.0
"""How long a started container may take to listen."""

Done = subprocess.CompletedProcess[str]

NOTHING: Done = subprocess.CompletedProcess((), 0, "", "")


@frozen(kw_only=True)
class Container:
    """A container of the project. It has facts if its app answers."""

    role: str
    id: str
    host: str
    address: str
    facts: Mapping[str, str]
    number: int = 1
    """The number of the replica."""


class Side:
    """The official Compose binary with its engines. `Ours` is the other side."""

    project_label, service_label = "com.docker.compose.project", "com.docker.compose.service"
    number_label = "com.docker.compose.container-number"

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
        self.tokens: dict[str, str] = {}
        """The token of each role's last start."""
        self._filters = {"label": f"{self.project_label}={project.name}"}
        self._saved: dict[str, str] = {}

    def save(self, project: Project) -> dict[str, str | None]:
        """Edit the folder, and return the new text of each changed file; None if it is deleted."""
        self.project, files = project, project.files()
        paths = (x for x in self._saved | files if self._saved.get(x) != files.get(x))
        changed, self._saved = {path: files.get(path) for path in paths}, files
        for path, text in changed.items():
            file = self.folder / path
            if text is None:
                file.unlink()
                continue
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(text)
            if path in PAGES:
                file.chmod(PAGES[path])
                for owned in (file, file.parent):
                    os.chown(owned, project.owner, project.owner)
        return changed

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
        return sorted(found, key=lambda container: (container.role, container.number))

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
        return Container(
            role=role,
            id=listed["Id"],
            host=engine.host,
            address=address,
            facts=facts,
            number=int(listed["Labels"].get(self.number_label, 1)),
        )

    def _role(self, labels: Mapping[str, str]) -> str:
        """Return the role of a container; "" for one of `run`."""
        if labels.get("com.docker.compose.oneoff") == "True":
            return ""
        name = labels.get(self.service_label, "").removeprefix(f"{self.project.name}_")
        return next((role for role, other in self.project.names.items() if other == name), "")

    def write(self, running: Sequence[Container], row: int) -> None:
        """Give the database a row, if it runs."""
        for container in (container for container in running if container.role == "db"):
            if self.ask(container, f"write?{row}"):
                self.rows += f"{row},"

    def write_notes(self, running: Sequence[Container], row: int) -> None:
        """Let each container add its name to a new file in each of its writable mounts."""
        for (role, place), container in _by_replica(running).items():
            self.ask(container, f"note?note{row},{role}{place}")

    def sights(self) -> Sights:
        """Return what each container sees whose app answers."""
        seen = {key: self.ask(x, "sight") for key, x in _by_replica(self.running()).items()}
        return {replica: sight for replica, sight in seen.items() if sight}

    def ask(self, container: Container, page: str) -> dict[str, str]:
        """Return the answer of the container's app; empty if there is none."""
        with self.rig.entered(container.host):
            return ask(container.address, 80, page)

    def events(self, since_s: float) -> list[tuple[str, str]]:
        """Return each `start`, `kill` and `die` since then with its role, in the order of time."""
        return [(action, self._role(labels)) for action, labels in self._events(since_s)]

    def exit_codes(self, role: str, since_s: float) -> list[int]:
        """Return the exit code of each container of the role that has ended since then."""
        ends = (labels for action, labels in self._events(since_s) if action == "die")
        return [int(labels["exitCode"]) for labels in ends if self._role(labels) == role]

    def _events(self, since_s: float) -> list[tuple[str, Mapping[str, str]]]:
        found: list[Any] = []
        span: Any = {"since": f"{since_s:.6f}", "until": f"{time.time_ns() / 1e9:.6f}"}
        filters = {**self._filters, "event": ["start", "kill", "die"]}
        for engine in self.engines:
            with engine.api() as api:
                found += api.events(filters=filters, decode=True, **span)
        found.sort(key=lambda event: event["timeNano"])
        return [(event["Action"], event["Actor"]["Attributes"]) for event in found]

    def volumes(self) -> list[str]:
        """Return the project's named volumes that some engine has."""
        names = []
        for engine in self.engines:
            with engine.api() as api, suppress(APIError):
                names += [volume["Name"] for volume in api.volumes()["Volumes"] or ()]
        return [name for name in names if re.fullmatch(f"{self.project.name}_(data|uploads)", name)]


def _by_replica(running: Sequence[Container]) -> dict[Replica, Container]:
    return {
        (role, place): container
        for role, replicas in groupby(running, lambda container: container.role)
        for place, container in enumerate(replicas, 1)
    }


class Ours(Side):
    """`meshswarm` with the engines of its nodes. It builds with the first engine."""

    project_label, service_label = "com.docker.stack.namespace", "io.meshswarm.service"
    number_label = "io.meshswarm.slot"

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
