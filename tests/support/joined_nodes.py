"""Nodes that `cluster init` and `node join` make, as processes on loopback."""

import json
import os
import signal
import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from meshswarm.agent.runtimes.process import runtime
from tests.support.dev import Dev, eventually
from tests.support.forked import Forked
from tools.bench.lab import command


def free_port() -> int:
    with socket.socket() as held:
        held.bind(("127.0.0.1", 0))
        return int(held.getsockname()[1])


class JoinedNodes:
    """A cluster that begins with one node. Each node has its files in a folder of its name."""

    def __init__(self, directory: Path, settings: dict[str, str] | None = None) -> None:
        self.directory = directory
        self.settings = settings or {}
        """Variables that override each node's settings."""
        self.processes: dict[str, Forked | subprocess.Popen[bytes]] = {}
        self.are_forked = True
        """If not, each node is a new interpreter, whose command line and variables `ps` shows."""
        self.dev = Dev(directory)
        """Speaks to the cluster as a user does."""
        self.tokens: dict[str, str] = {}
        """The tokens that `cluster init` has printed, by role."""

    def config(self, name: str) -> Path:
        return self.directory / name / "node.toml"

    def new_address(self, name: str) -> str:
        """Return the address on which a new node is to listen."""
        return f"127.0.0.1:{free_port()}"

    def place(self, name: str) -> list[str]:
        """Return the options that name the places of a new node."""
        return [
            f"--name={name}",
            f"--address={self.new_address(name)}",
            "--runtime=process",
            f"--config={self.config(name)}",
            f"--data-dir={self.directory / name / 'data'}",
            "--no-start",
        ]

    def init(self, name: str) -> None:
        """Begin the cluster on this node."""
        printed = self.dev.run("cluster", "init", *self.place(name))
        manager, worker = [line.split()[-1] for line in printed.splitlines() if "join" in line]
        self.tokens = {"manager": manager, "worker": worker}
        for file in ("client.toml", "client.key"):
            (self.directory / name / file).rename(self.directory / file)
        self.start(name)

    def join(self, name: str, role: str = "worker") -> None:
        """Add a node with a token of `cluster init`."""
        self.dev.run("node", "join", self.tokens[role], *self.place(name))
        self.start(name)

    def start(self, name: str) -> None:
        """Run the node. Its output goes to a log."""
        arguments = ("node", "start", "--config", str(self.config(name)))
        environment, log = {**os.environ, **self.settings}, self.log(name)
        if self.are_forked:
            self.processes[name] = Forked(arguments, environment, log, log)
            return
        with log.open("ab") as out:
            self.processes[name] = subprocess.Popen(
                command(*arguments), env=environment, stdout=out, stderr=out
            )

    def log(self, name: str) -> Path:
        return self.directory / f"{name}.log"

    def kill(self, name: str) -> None:
        """End the process of the node as a crash does. Its tasks run on."""
        process = self.processes.pop(name)
        process.send_signal(signal.SIGKILL)
        process.wait()

    def leader(self) -> str:
        """Return the name of the leader, as soon as there is one that answers."""
        found: list[str] = []

        def look() -> bool:
            done = self.dev.try_("cluster", "status", "-o", "json")
            found[:] = filter(None, [json.loads(done.stdout)["leader"] if done.stdout else None])
            return bool(found)

        eventually(look)
        return found[0]


@contextmanager
def joined_nodes(directory: Path, **settings: str) -> Iterator[JoinedNodes]:
    """Yield the nodes, of which none runs yet. In the end all are gone, with their tasks."""
    nodes = JoinedNodes(directory, settings)
    try:
        yield nodes
    finally:
        for process in nodes.processes.values():
            process.kill()
            process.wait()
        for agent in directory.glob("*/data/agent"):
            runtime.kill_all(agent)
