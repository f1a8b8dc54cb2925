"""Find the nodes that can talk to registries, and those that pull from one."""

from meshswarm.ids import NodeId
from meshswarm.model.node import Node, NodeRole, NodeState
from meshswarm.model.registry import registries_of
from meshswarm.model.service import RuntimeKind
from meshswarm.store.lookups.volume_transfers import specs_moving_to
from meshswarm.store.view import View


def engine_nodes(view: View) -> list[Node]:
    """Return the nodes whose engines can be asked now, the managers first."""
    found = (
        node
        for node in view.sorted_nodes()
        if node.state is NodeState.READY
        and RuntimeKind.DOCKER in node.description.runtimes
        and node.description.engine_version
    )
    return sorted(found, key=lambda node: node.role is not NodeRole.MANAGER)


def pulls_from(view: View, node_id: NodeId, host: str) -> bool:
    """Return whether a task that is live on the node, or moves there, needs this registry."""
    live = {
        (task.service_id, task.revision): task for task in view.tasks_on(node_id) if task.is_live
    }
    specs = [view.spec_of(task).task for task in live.values()] + specs_moving_to(view, node_id)
    return any(host in registries_of(spec, view.images) for spec in specs)
