"""A cluster on hosts of the rig: on each one an engine and a meshswarm node that runs containers.

with fleet("a", "b", "c") as hosts:      # this thread is on a fourth host, `clients`
    hosts.crash("a")                     # the power goes: node, engine, containers
    hosts.boot("a")
    hosts.stop_node("b")                 # an upgrade: containers run on
    hosts.start_node("b")
"""

import os
import signal
import subprocess
import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import IO

from attrs import frozen

from meshswarm.contexts.new_cluster import NewNode, write_cluster
from meshswarm.model.service import RuntimeKind
from tests.support.docker_engine import put_image
from tests.support.forked import Forked, start_server
from tools.rig.engine import Engine
from tools.rig.forked_node import fork_node
from tools.rig.rig import NAMESPACES, Rig, raised

CLIENTS = "clients"
"""The host where whoever drives the cluster is."""

PORT = 4747
STOP_S = 40.0
HIGHEST_PRIORITY = -20
LABEL = "io.meshswarm."


@frozen
class Running:
    """A container that runs a replica."""

    host: str
    slot: int
    id: str
    since: str
    """As the engine says it, to the nanosecond."""


class Fleet:
    """Hosts that are managers and workers at once; made by `fleet`."""

    def __init__(
        self,
        rig: Rig,
        live_restore: Collection[str],
        environment: Mapping[str, str],
        has_pools: bool = False,
        later: Collection[str] = (),
    ) -> None:
        self._has_pools = has_pools
        self.rig = rig
        self.names = [host for host in rig.hosts if host != CLIENTS]
        self.folder = rig.scratch
        self.context = rig.scratch / "client.toml"
        self.engines = {
            name: Engine(rig, name, live_restore=name in live_restore) for name in self.names
        }
        self._environment = {**os.environ, **environment}
        self._nodes: dict[str, Forked] = {}
        nodes = [self._node(name) for name in self.names if name not in later]
        key = rig.scratch / "client.key"
        write_cluster(nodes, name="fleet", client=self.context, client_key=key)

    def _node(self, name: str) -> NewNode:
        return NewNode(
            name=name,
            config=self.folder / f"{name}.toml",
            key=self.folder / f"{name}.key",
            address=f"{self.rig.address(name)}:{PORT}",
            data_dir=f"{name}.data",
            runtimes=(RuntimeKind.DOCKER,),
        )

    # --- hosts ------------------------------------------------------------------------------------

    def boot(self, *hosts: str) -> None:
        """Start these hosts side by side: the engine, with the tests' image, and then the node."""
        for host in hosts:
            self.engines[host].power_on()
        for host in hosts:
            self._prepare(host)
            self.start_node(host)

    def join(self, host: str, token: str) -> None:
        """Add one of the `later` hosts to the cluster, and start its node."""
        self._prepare(host)
        files, address = self.folder / host, f"--address={self.rig.address(host)}:{PORT}"
        places = (f"--name={host}", address, f"--config={files}.toml", f"--data-dir={files}.data")
        command = ("node", "join", token, *places, "--no-start")
        with self.spawn(host, command, subprocess.PIPE, {}) as joining:
            said = joining.communicate()
        if joining.returncode:
            raise RuntimeError(f"{host} cannot join: {said}")
        self.start_node(host)

    def _prepare(self, host: str) -> None:
        engine = self.engines[host]
        engine.await_answer()
        # As on real hosts, which are less kind to forwarded packets than a new namespace.
        self.rig.run(host, "iptables", "-w", "-P", "FORWARD", "DROP")
        self.rig.run(host, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/conf/all/rp_filter")
        with engine.api() as api:
            if not api.images() and (obstacle := put_image(api)):
                raise RuntimeError(obstacle)

    def crash(self, host: str) -> None:
        """End everything on the host at once."""
        if node := self._nodes.pop(host, None):
            node.kill()  # first, so that it cannot report the end of the others
        self.engines[host].crash()
        if node:
            node.wait()

    def wipe(self, *hosts: str) -> None:
        """Replace these hosts with empty ones, which have an engine without images, and no node."""
        for host in hosts:
            self.crash(host)
        for host in hosts:
            self.rig.erase(host)
            self.engines[host].power_on()
        for host in hosts:
            self.engines[host].await_answer()

    def start_node(self, host: str, **variables: str) -> None:
        """Start the host's node, with further variables; does not wait for it."""
        self._nodes[host] = fork_node(
            self.folder / f"{host}.toml",
            self._environment_of(host) | variables,
            NAMESPACES / self.rig.namespace(host),
            has_own_mounts=self._has_pools,
        )

    def start_node_at_once(self, host: str) -> None:
        """Start the host's node before all other work of this machine, since a lease is running.

        A start takes about a second of processor time. Beside the servers of other tests, a node
        gets a tenth of a core, and its tasks would be fenced before it is back.
        """
        self.start_node(host)
        pid = self._nodes[host].pid
        try:
            Path(f"/proc/{pid}/autogroup").write_text(str(HIGHEST_PRIORITY))
        except FileNotFoundError:  # this kernel does not share the cores among sessions
            os.setpriority(os.PRIO_PROCESS, pid, HIGHEST_PRIORITY)

    def spawn(
        self,
        host: str,
        arguments: Sequence[str],
        log: IO[bytes] | int,
        variables: Mapping[str, str],
    ) -> subprocess.Popen[bytes]:
        """Start a meshswarm command on the host. A node that it starts uses the host's engine."""
        command = [sys.executable, "-m", "meshswarm", *arguments]
        if self._has_pools:  # as under systemd; so the node's mounts end with it
            command = ["unshare", "--mount", *command]
        environment = {**self._environment_of(host), **variables}
        return self.rig.spawn(host, command, log, environment=environment)

    def _environment_of(self, host: str) -> dict[str, str]:
        return self._environment | {
            "MESHSWARM_AGENT_DOCKER_HOST": self.engines[host].url,
            "MESHSWARM_AGENT_VOLUME_POOL_DIR": str(self.folder / f"{host}.volumes"),
        }

    def stop_node(self, host: str) -> int:
        """Tell the host's node to end; its exit code."""
        node = self._nodes.pop(host)
        node.send_signal(signal.SIGTERM)
        return node.wait(STOP_S)

    def kill_node(self, host: str) -> None:
        """`kill -9` to the host's node alone."""
        node = self._nodes.pop(host)
        node.kill()
        node.wait()

    def signal_node(self, host: str, number: int) -> None:
        """Send a signal, such as SIGSTOP, to the host's node alone."""
        self._nodes[host].send_signal(number)

    # --- what runs --------------------------------------------------------------------------------

    def python_of(self, host: str) -> str:
        """Return the path of the interpreter that runs the host's node."""
        return os.readlink(f"/proc/{self._nodes[host].pid}/exe")

    def running(self, service: str) -> list[Running]:
        """The service's running containers on all hosts whose engine answers, by host and slot."""
        found = [
            task
            for host, engine in self.engines.items()
            if engine.answers()
            for task in self._running_on(host, engine, service)
        ]
        return sorted(found, key=lambda task: (task.host, task.slot))

    def _running_on(self, host: str, engine: Engine, service: str) -> Iterator[Running]:
        with engine.api() as api:
            listed = api.containers(quiet=True, filters={"label": f"{LABEL}service={service}"})
        for container in engine.inspected(*(container["Id"] for container in listed)):
            if container["State"]["Running"]:
                slot = int(container["Config"]["Labels"][f"{LABEL}slot"])
                yield Running(host, slot, container["Id"], container["State"]["StartedAt"])


@contextmanager
def fleet(
    *names: str,
    live_restore: Collection[str] = (),
    environment: Mapping[str, str] | None = None,
    daemon: Mapping[str, object] | None = None,
    has_pools: bool = False,
    later: Collection[str] = (),
) -> Iterator[Fleet]:
    """These hosts, booted, and this thread on a further one; all of it is gone afterwards.

    Volumes with a standby need `has_pools`. The nodes then see no mount that a test makes later.
    The hosts in `later` have only an engine, until they `join`.
    """
    start_server()
    with raised(*names, CLIENTS) as rig, rig.entered(CLIENTS):
        made = Fleet(rig, live_restore, environment or {}, has_pools, later)
        for engine in made.engines.values():
            engine.settings |= daemon or {}
        for host in later:
            made.engines[host].power_on()
        made.boot(*(name for name in names if name not in later))
        for host in later:
            made.engines[host].await_answer()
        yield made
