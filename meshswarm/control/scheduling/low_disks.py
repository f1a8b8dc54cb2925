"""Keep tasks off nodes that are low on disk space and lack the tasks' images."""

from meshswarm.model.disk_use import images_of
from meshswarm.model.node import Availability, Node
from meshswarm.model.service import TaskSpec


def cannot_get_image(node: Node, spec: TaskSpec) -> bool:
    """Return whether the node is low on disk space, and lacks an image of the task."""
    facts = node.description
    return bool(facts.low_disk) and any(key not in facts.images for key in images_of(spec))


def waits_for_space(node: Node, spec: TaskSpec) -> bool:
    """Return whether a slot waits for disk space, so as not to lose its unnamed volumes there."""
    return node.availability is Availability.ACTIVE and cannot_get_image(node, spec)
