"""Give the nodes of a view engines."""

from attrs import evolve

from meshswarm.model.node import NodeDescription, NodeRole
from meshswarm.model.service import RuntimeKind
from meshswarm.store.view import View


def with_engine(view: View, name: str, version: str = "0.6.0", is_worker: bool = False) -> View:
    description = NodeDescription(
        arch="amd64", runtimes=(RuntimeKind.DOCKER,), engine_version="29", meshswarm_version=version
    )
    role = NodeRole.WORKER if is_worker else NodeRole.MANAGER
    node = evolve(view.find_node(name), description=description, role=role)
    return evolve(view, nodes=view.nodes.set(node.id, node))
