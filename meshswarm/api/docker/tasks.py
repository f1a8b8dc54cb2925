"""List and inspect tasks."""

import json
from collections.abc import Iterator

from starlette.requests import Request
from starlette.responses import Response

from meshswarm.api.docker.bodies import list_reply
from meshswarm.api.docker.endpoint import Filters, endpoint, filters_of, find, state_for
from meshswarm.api.docker.specs.shape import STACK_LABEL
from meshswarm.api.docker.swarm import INIT_AT_MS
from meshswarm.api.docker.task_rows import DESIRED_STATES, TaskWriter, desired_of, shown_labels
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.task import DesiredState, Task
from meshswarm.store.lookups.docker_swarm import swarm_of
from meshswarm.store.view import View

FILTERS = ("id", "name", "label", "service", "node", "desired-state", "runtime", "_up-to-date")


async def list_tasks(request: Request) -> Response:
    """Answer with the tasks that pass the filters. `label` means the labels of their services."""
    view = await state_for(request)
    return list_reply(request, task_list(view, filters_of(request, FILTERS)))


def task_list(view: View, filters: Filters) -> Iterator[str | None]:
    """Return the rows for `list_reply`. Raises at once if a filter is wrong."""
    filters = filters.with_words("desired-state", DESIRED_STATES)
    services = {find("service", x, view.services, view.service_ids).id for x in filters["service"]}
    nodes = {find("node", text, view.nodes, view.node_ids).id for text in filters["node"]}
    owners = sorted(services or view.tasks_by_service)
    if not filters.equals("runtime", "container"):
        owners = []
    return _rows(view, owners, nodes, filters)


def _rows(
    view: View, owners: list[ServiceId], nodes: set[NodeId], filters: Filters
) -> Iterator[str | None]:
    writer = TaskWriter(view)
    init_at_ms = json.loads(swarm_of(view).posted).get(INIT_AT_MS, 0)
    is_narrow = bool(filters.given.keys() & {"id", "name", "desired-state", "_up-to-date"})
    for service_id in owners:
        service = view.services.get(service_id)
        if service and "label" in filters and not filters.labelled(shown_labels(view, service)):
            yield None
            continue
        for task_id in view.tasks_by_service.get(service_id, ()):
            task = view.tasks[task_id]
            is_left_out = (
                (nodes and task.node_id not in nodes)
                or (is_narrow and not _passes(view, task, filters))
                or ((service is None or task.desired is DesiredState.REMOVE) and not _stops(task))
                or (service is None and task.created_at_ms <= init_at_ms)  # of the swarm before
                or (service is None and not filters.labelled({STACK_LABEL: task.stack or ""}))
            )
            yield None if is_left_out else writer.text(task)


def _stops(task: Task) -> bool:
    """Return whether a task that is being removed still runs.

    Ended ones are hidden: `docker stack rm --detach=false` never returns if they vanish later.
    """
    return not task.status.state.is_terminal


def _passes(view: View, task: Task, filters: Filters) -> bool:
    service = view.services.get(task.service_id)
    is_job = service is not None and service.spec.mode.is_job
    is_current = service is not None and task.revision == service.revision
    return (
        filters.begins("id", task.id)
        and filters.begins("name", task.name)
        and filters.equals("desired-state", desired_of(view, task, is_job=is_job))
        and (is_current or "_up-to-date" not in filters)
    )


async def inspect_task(request: Request) -> Response:
    """Answer with one task."""
    view = await state_for(request)
    text = TaskWriter(view).text(named_task(view, request.path_params["id"]))
    return Response(text + "\n", media_type="application/json")


def named_task(view: View, text: str) -> Task:
    """Return the task with this id, beginning of an id, or name: `SERVICE.SLOT.ID`."""
    task = view.tasks.get(TaskId(text.rpartition(".")[2]))
    return find("task", text, view.tasks, {task.name: task.id} if task else {})


ROUTES = (endpoint("GET", "/tasks", list_tasks), endpoint("GET", "/tasks/{id}", inspect_task))
