"""Find the nodes that a restored cluster has left behind."""

import re

from meshswarm.formats.text_codes import GONE
from meshswarm.ids import NodeId
from meshswarm.model.node import Node
from meshswarm.store.view import View


def awaits_restore(view: View, node_id: NodeId | None) -> bool:
    """Return whether the node was left behind, and a repository may have its data."""
    node = view.nodes.get(node_id) if node_id and view.backup_plans else None
    return node is not None and node.message == GONE


def old_nodes(view: View) -> list[Node]:
    """Return the nodes that await a restore, by name."""
    return [node for node in view.sorted_nodes() if awaits_restore(view, node.id)]


def former_name(node: Node) -> str:
    """Return the name that an old node had in the original cluster."""
    return re.sub(r"^old\d*-", "", node.name)


def inherited_labels(view: View, name: str) -> dict[str, str]:
    """Return the labels of the old node whose name a new node takes."""
    old = old_nodes(view) if view.backup_plans else ()
    return next((dict(node.labels) for node in old if former_name(node) == name), {})
