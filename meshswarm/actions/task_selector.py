"""Find the task that a user means: by service, slot or id. Pure."""

from collections.abc import Callable

from meshswarm.errors import Conflict, NotFound, Unavailable
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import Service
from meshswarm.model.task import Task, TaskState
from meshswarm.reports.wording import node_name
from meshswarm.store.lookups.names import SURE_ID_LENGTH, may_be_chance, task_by_id, too_short
from meshswarm.store.view import View


def running_task(view: View, target: str) -> Task:
    """Return the running task that the user means.

    `target` is `SERVICE`, `SERVICE.SLOT`, `SERVICE.NODE`, or the id or name of a task. For a
    service that is the healthy task with the smallest slot, and for a slot the newest task.
    Tasks on nodes that answer come first.

    :raises NotFound: if there is no such task or service.
    :raises Conflict: if the task or service does not run.
    :raises Unavailable: if the task's node is down.
    """
    task = _running_task(view, target)
    node = _node_of(view, task)
    if node is not None and node.state is NodeState.DOWN:
        raise Unavailable(
            f"{label(view, task)} cannot be reached: its node {node.name} is down",
            hint=f"meshswarm why {task.service_name}",
        )
    return task


def _running_task(view: View, target: str) -> Task:
    found = _service_and_slot(view, target)
    if found is None:
        task = _by_id(view, target)
        if task.status.state is not TaskState.RUNNING:
            raise _not_running(f"task {task.id} is {task.status.state.label}", task.service_name)
        return task
    service, slot = found
    running = [
        task
        for task in view.tasks_of(service.id)
        if task.status.state is TaskState.RUNNING and (slot is None or slot(task))
    ]
    if not running:
        raise _not_running(f"no task of {target} runs", service.spec.name)

    def rank(task: Task) -> tuple[bool, bool, int, int]:
        node = _node_of(view, task)
        is_silent = node is not None and node.state in (NodeState.SUSPECT, NodeState.DOWN)
        return (is_silent, not task.is_healthy, task.slot, -task.created_at_ms)

    return min(running, key=rank)


def _node_of(view: View, task: Task) -> Node | None:
    return view.nodes.get(task.node_id) if task.node_id is not None else None


def label(view: View, task: Task) -> str:
    """Return the task's name for users: `SERVICE.SLOT`, or `SERVICE.NODE` for a global service."""
    return f"{task.service_name}.{task.slot or node_name(view, task.node_id)}"


def _service_and_slot(
    view: View, target: str
) -> tuple[Service, Callable[[Task], bool] | None] | None:
    """Return the service, and a test for its tasks if a slot is named."""
    service = view.service_named(target) or _service_by_id(view, target)
    if service is not None:
        return service, None
    name, _, slot = target.rpartition(".")
    service = view.service_named(name)
    if service is None:
        return None

    def is_meant(task: Task) -> bool:
        node = node_name(view, task.node_id)
        return slot.removesuffix(f"@{node}") == (str(task.slot) if task.slot else node)

    return service, is_meant


def _service_by_id(view: View, text: str) -> Service | None:
    """Return the service whose id begins with the text, unless that of a task does."""
    if len(text) < SURE_ID_LENGTH or any(key.startswith(text) for key in view.tasks):
        return None
    return view.find_service(text) if any(key.startswith(text) for key in view.services) else None


def _by_id(view: View, target: str) -> Task:
    name = target.rpartition(".")[0]
    message = f"there is no service, slot or task {target!r}"
    if any(may_be_chance(target, key) for key in (*view.tasks, *view.services)):
        raise NotFound(message, hint=f"{too_short(target)}; {view.no_service(target)}")
    try:
        return view.tasks[task_by_id(target, view.tasks.values())]
    except NotFound:
        raise NotFound(message, hint=view.no_service(name or target)) from None


def _not_running(what: str, service: str) -> Conflict:
    return Conflict(what, hint=f"meshswarm ps {service}; meshswarm why {service}")
