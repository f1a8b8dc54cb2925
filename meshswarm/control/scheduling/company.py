"""Find tasks that need another service on their node, and run without it.

A task is placed beside that service (`affinity`), but the other task may leave the node later.
"""

from meshswarm.control.scheduling.sidecars import with_sidecars
from meshswarm.ids import NodeId
from meshswarm.model.node import Availability, NodeState
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.task import Task
from meshswarm.store.view import View


def needed_by(view: View, service: Service) -> tuple[str, ...]:
    """Return the other services that must run on the node of each task of this service."""
    return _needed(view, service.spec.name, service.spec.task)


def missing(view: View, task: Task) -> str:
    """Return the first service that must run on the task's node but does not; empty if all do."""
    if task.node_id is None:
        return ""
    names = _needed(view, task.service_name, view.spec_of(task).task)
    return next((name for name in names if not _is_on(view, name, task.node_id)), "")


def is_left_behind(view: View, task: Task) -> bool:
    """Return whether a service that the task needs beside it runs on other nodes only.

    Tasks that will leave their own node do not count. Otherwise two services that need each other
    could change places for ever.
    """
    name = missing(view, task)
    return bool(name) and any(_stays(view, other) for other in _tasks_of(view, name))


def alone(view: View, service: Service, name: str) -> list[Task]:
    """Return the service's live tasks on nodes without the named service, by id.

    Return none if the named service runs on no node where it stays.
    """
    others = _tasks_of(view, name)
    if not any(_stays(view, other) for other in others):
        return []
    nodes = {other.node_id for other in others if other.is_live}
    found = (task for task in view.tasks_of(service.id) if task.is_live and task.node_id)
    return sorted((task for task in found if task.node_id not in nodes), key=lambda task: task.id)


def _needed(view: View, name: str, spec: TaskSpec) -> tuple[str, ...]:
    """Return the targets of the required affinities. Those of sidecars count: they share a node."""
    if not spec.placement.affinities and name not in view.dependents:
        return ()
    rules = with_sidecars(view, name, spec).placement.affinities
    return tuple(
        rule.service
        for rule in rules
        if rule.is_required and not rule.is_apart and rule.service != name
    )


def _is_on(view: View, name: str, node_id: NodeId) -> bool:
    rows = (view.tasks[task_id] for task_id in view.tasks_by_node.get(node_id, ()))
    return any(task.is_live and task.service_name == name for task in rows)


def _stays(view: View, task: Task) -> bool:
    """Return whether the task runs, is healthy and will stay on its node."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    if node is None or node.state is not NodeState.READY:
        return False
    is_calm = node.availability is not Availability.DRAIN and not task.leaves
    return task.is_live and task.is_healthy and is_calm


def _tasks_of(view: View, name: str) -> list[Task]:
    service = view.service_named(name)
    return [] if service is None else view.tasks_of(service.id)
