"""A stack `shop` of answerers on hosts of the rig, and the questions that tests ask of it."""

import asyncio
import json
import re
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any

from meshswarm.cli.contexts.connection import connect
from meshswarm.model.node import Node
from meshswarm.model.task import Task
from meshswarm.store.view import View
from tests.support.dev import Dev, eventually
from tools.rig.answerer import ask
from tools.rig.fleet import Fleet

PATIENT = {"MESHSWARM_LIVENESS_SUSPECT_MS": "6000", "MESHSWARM_LIVENESS_DOWN_MS": "12000"}
"""So that no node counts as lost because the machine is busy."""


def view(hosts: Fleet) -> View:
    """What the cluster knows, read without a process of its own: tests ask often."""

    async def read() -> View:
        async with connect(hosts.context) as client:
            return await client.read()

    return asyncio.run(read())


class Shop:
    def __init__(self, hosts: Fleet) -> None:
        self.hosts, self.rig, self.dev = hosts, hosts.rig, Dev(hosts.folder)

    def deploy(self, services: object, **more: object) -> str:
        """Deploy the stack, and return all that the command says."""
        file = self.hosts.folder / "shop.yml"
        file.write_text(json.dumps({"name": "shop", "services": services, **more}))
        done = self.dev.try_("deploy", str(file), "--timeout", "200", timeout_s=220)
        assert done.returncode == 0, done.stdout + done.stderr
        return done.stdout + done.stderr

    def run(self, *arguments: str) -> str:
        return self.dev.run(*arguments, timeout_s=220)

    def request(self, host: str, port: int, request: str = "who") -> Callable[[], Any]:
        return partial(ask, self.rig.address(host), port, request)

    def ask(self, host: str, port: int, request: str = "who") -> Any:
        return self.request(host, port, request)()

    def answers(self, host: str, port: int, request: str = "who") -> bool:
        with suppress(OSError):
            return "error" not in ask(self.rig.address(host), port, request, timeout_s=2)
        return False

    def await_answers(self, *ports: int) -> None:
        eventually(lambda: all(self.answers(h, port) for h in self.hosts.names for port in ports))

    def connected(self, host: str, port: int, kind: int = socket.SOCK_STREAM) -> socket.socket:
        connection = socket.socket(type=kind)
        connection.settimeout(20)
        connection.connect((self.rig.address(host), port))
        return connection

    def tasks(self, service: str) -> list[Task]:
        rows = view(self.hosts)
        tasks = rows.tasks_of(rows.find_service(f"shop_{service}").id)
        return [task for task in tasks if task.is_live]

    def addresses(self, service: str, network: str = "default") -> list[str]:
        return [task.addresses[f"shop_{network}"] for task in self.tasks(service)]

    def virtual(self, service: str, network: str = "default") -> str:
        rows = view(self.hosts)
        return rows.networks[f"shop_{network}"].services[rows.find_service(f"shop_{service}").id]

    def node(self, name: str) -> Node:
        return view(self.hosts).find_node(name)

    def execute(self, service: str, *command: str) -> str:
        one = self.hosts.running(f"shop_{service}")[0]
        return self.hosts.engines[one.host].docker("exec", one.id, *command)

    def netserver(self, host: str) -> int | None:
        """Return the process id of the host's netserver, or None."""
        found = re.search(r"pid=(\d+)", self.rig.run(host, "ss", "-Hlnpu", "sport = 4753"))
        return int(found[1]) if found else None

    def ours_in_kernel(self, host: str) -> list[str]:
        """Return the lines about a node's devices, entries and rules on its host."""
        listings = "ip -o link; ip rule; bridge fdb; iptables -w -S; nft list tables"
        lines = self.rig.run(host, "sh", "-c", listings).splitlines()
        ours = r"mswire|msvx|msbr\+|0x6d|meshswarm$"
        return sorted(line for line in lines if re.search(ours, line))
