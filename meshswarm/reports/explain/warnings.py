"""Collect the nodes' warnings about healthy tasks, for example about a limit that an engine
ignored."""

from meshswarm.model.service import Service
from meshswarm.model.task import Reason, TaskState
from meshswarm.store.view import View


def warnings_of(view: View, service: Service) -> list[str]:
    """Return the warnings about a service's running tasks, each of them once, with its nodes."""
    nodes: dict[str, set[str]] = {}
    for task in view.tasks_of(service.id):
        status = task.status
        if status.state is TaskState.RUNNING and status.reason is Reason.NONE and status.message:
            node = view.nodes.get(task.node_id) if task.node_id is not None else None
            nodes.setdefault(status.message, set()).add(node.name if node else "its node")
    name = service.spec.name
    return [f"{name} on {', '.join(sorted(where))}: {said}" for said, where in nodes.items()]
