"""Clusters in memory whose nodes report how they are wired, and Compose files for them."""

from pathlib import Path
from typing import Any

from attrs import evolve

from meshswarm.cli.main import main
from meshswarm.ids import NodeId
from meshswarm.model.network import DEFAULT_POOL, NetworkUse, Wire
from meshswarm.model.node import NodeDescription, NodeRole, NodeState
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.store.commands import RegisterNode, SetNodeState
from meshswarm.store.view import Table, View
from tests.support.builders import NOW_MS, only, service_spec
from tests.support.fake_cluster import FakeClient, running, then

PLAIN = Wire(address="192.0.2.1", pool=DEFAULT_POOL, mtu=1_450)
KEYED = evolve(PLAIN, public_key="A" * 43 + "=", mtu=1_370)
ROOTLESS = evolve(PLAIN, obstacle="the overlay needs root: start the node as root")
LOOPBACK = evolve(PLAIN, address="127.0.0.1", obstacle="the cluster is on loopback")


def rewired(view: View, name: str, wire: Wire, role: NodeRole = NodeRole.MANAGER) -> View:
    """Return the view after the node has registered with this wire."""
    node_id = NodeId(f"id{name}")
    description = NodeDescription(runtimes=tuple(RuntimeKind), wire=wire)
    registration = RegisterNode(
        node_id=node_id,
        name=name,
        role=role,
        address=f"{name}:4747",
        incarnation=view.index + 1,
        labels={},
        description=description,
    )
    return then(
        view, registration, SetNodeState(node_id=node_id, state=NodeState.READY, message="")
    )


def wired(*wires: Wire) -> View:
    """Return a cluster of n1, n2, ... with these wires, after a pass of the controllers."""
    view = View(clock_ms=NOW_MS)
    for number, wire in enumerate(wires, 1):
        view = rewired(view, f"n{number}", wire)
    return running(view)


def settled(view: View, seconds: int = 3) -> View:
    """Return the view after controllers and agents have worked for some seconds."""
    for _ in range(seconds):
        view = running(view)
    return view


def member(name: str, *networks: str | NetworkUse, **fields: Any) -> ServiceSpec:
    """Return a service of containers in these networks."""
    uses = tuple(
        NetworkUse(name=network) if isinstance(network, str) else network for network in networks
    )
    return service_spec(name, runtime=RuntimeKind.DOCKER, image="x", networks=uses, **fields)


class WiredClient(FakeClient):
    """A cluster whose controllers run. Like a real one, it returns only the requested tables."""

    def __init__(self, view: View) -> None:
        super().__init__(view)
        self.on_change = running

    async def read(self, *tables: Table) -> View:
        return only(self.view, frozenset(tables or Table))

    def run(self, *words: str) -> int:
        """Run a command of the command line, and return its exit code."""
        return main(list(words), self.connect)

    def deploy(self, folder: Path, text: str, *words: str, name: str = "shop") -> int:
        """Deploy this text as a stack, and return the exit code."""
        file = folder / f"{name}.yml"
        file.write_text(text)
        return self.run("deploy", "-f", str(file), "-p", name, *words)
