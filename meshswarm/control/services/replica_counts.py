"""Count the replicas of a service: how many it should have, and how many run."""

from collections.abc import Iterable
from typing import NamedTuple

from meshswarm.model.node import NodeState
from meshswarm.model.service import Service
from meshswarm.model.task import Task, TaskState
from meshswarm.store.view import View


class Replicas(NamedTuple):
    """The counts that `service ls` and the metrics show."""

    desired: int
    """For a global service, the number of nodes with a live task."""
    running: int
    """A task whose node is down does not count: nobody knows whether it runs."""
    healthy: int


def replicas_of(view: View, service: Service, tasks: Iterable[Task]) -> Replicas:
    """Return the counts of the service with these tasks."""
    live = [task for task in tasks if task.is_live]
    running = [t for t in live if t.status.state is TaskState.RUNNING and not is_cut_off(view, t)]
    desired, run = service.spec.replicas, view.runs.get(service.id)
    if service.spec.mode.is_global:
        nodes = {task.node_id for task in live}
        desired = len(nodes) + (0 if run is None else run.completed + run.failed)
    return Replicas(desired, len(running), sum(task.is_healthy for task in running))


def is_cut_off(view: View, task: Task) -> bool:
    """Return whether the node of the task is down."""
    node = view.nodes.get(task.node_id) if task.node_id else None
    return node is not None and node.state is NodeState.DOWN
