"""Keep tasks off nodes that are low on disk space and lack the tasks' images."""

from meshswarm.model.disk_use import images_of
from meshswarm.model.node import Availability, Node
from meshswarm.model.service import Service, TaskSpec
from meshswarm.store.view import View


def cannot_get_image(node: Node, spec: TaskSpec) -> bool:
    """Return whether the node is low on disk space, and lacks an image of the task."""
    facts = node.description
    return bool(facts.low_disk) and any(key not in facts.images for key in images_of(spec))


def waits_for_space(node: Node, spec: TaskSpec) -> bool:
    """Return whether a slot waits for disk space, so as not to lose its unnamed volumes there."""
    return node.availability is Availability.ACTIVE and cannot_get_image(node, spec)


def tell_low_disks(view: View, service: Service) -> list[str]:
    """Return a sentence for each low node that runs the service, or cannot get its image."""
    used = {task.node_id for task in view.tasks_of(service.id) if task.is_live}
    return [
        f"{node.name} is low on disk space and gets no new images: {node.description.low_disk}; "
        f"`meshswarm prune --node {node.name}` frees space"
        for node in view.sorted_nodes()
        if node.description.low_disk
        and (node.id in used or cannot_get_image(node, service.spec.task))
    ]
