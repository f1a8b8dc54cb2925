"""Choose the tasks that names mean, and give each a label."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress

from meshswarm.errors import NotFound
from meshswarm.ids import TaskId
from meshswarm.model.service import Service
from meshswarm.model.task import Task
from meshswarm.reports.tasks import may_have_written
from meshswarm.reports.wording import node_name
from meshswarm.store.lookups.names import may_be_chance, task_by_id
from meshswarm.store.lookups.vitals import forgotten_tasks
from meshswarm.store.view import View

ID_LENGTH = 5
"""The number of characters of a task's id before its lines."""


def services_of(view: View, target: str) -> list[str]:
    """Return the services of a stack, or the last run of a job. Other targets stay as they are."""
    if view.service_named(target) is not None:
        return [target]
    if target in view.stacks:
        return services_with_logs(view, target)
    job = view.job_named(target)
    runs = () if job is None else view.runs_of(job.id)
    return [view.services[runs[-1].service_id].spec.name] if runs else [target]


def chosen_tasks(view: View, targets: Sequence[str]) -> list[Task]:
    """Return the tasks that these names mean, oldest first.

    A service or slot means all its tasks that ever ran.
    """
    found: dict[TaskId, Task] = {}
    for target in targets:
        found |= {task.id: task for task in _meant(view, target)}
    return sorted(found.values(), key=lambda task: task.created_at_ms)


def guesses(view: View, targets: Sequence[str]) -> Iterator[str]:
    """Yield a sentence for each short word that is taken for the beginning of an id."""
    for text in (target for target in targets if target not in view.service_ids):
        found = [
            service.spec.name
            for service in view.services.values()
            if may_be_chance(text, service.id)
        ]
        tasks = () if found else later_tasks(view, [text], ())
        for name in found or [task.name for task in tasks if may_be_chance(text, task.id)]:
            yield f"this shows {name}, whose id begins with {text!r}"


def later_tasks(view: View, targets: Sequence[str], stacks: Sequence[str]) -> list[Task]:
    """Return the tasks to follow in a later view, in which services may have come and gone."""
    found: dict[TaskId, Task] = {}
    for target in {
        *targets,
        *(name for stack in stacks for name in services_with_logs(view, stack)),
    }:
        with suppress(NotFound):
            found |= {task.id: task for task in _meant(view, target)}
    return sorted(found.values(), key=lambda task: task.created_at_ms)


def services_with_logs(view: View, stack: str) -> list[str]:
    """Return the stack's services, except those of `run`, whose output only their client gets."""
    return [
        service.spec.name for service in view.services_of(stack) if not service.spec.task.is_one_off
    ]


def _meant(view: View, target: str) -> list[Task]:
    name, _, slot = target.rpartition(".")
    service = view.service_named(target) or view.service_named(name)
    if service is None:
        try:
            service = view.find_service(target)
        except NotFound as no_service:
            try:
                return [_find_task(view, target)]
            except NotFound:
                message = f"there is no service or task {target!r}"
                raise NotFound(message, hint=no_service.hint) from None
    is_slot = service.spec.name == name
    tasks = _tasks_of_slot(view, service, slot) if is_slot else _tasks_of(view, service)
    return [task for task in tasks if may_have_written(task)]


def _find_task(view: View, target: str) -> Task:
    try:
        return view.tasks[task_by_id(target, view.tasks.values())]
    except NotFound:
        forgotten = (words.task for words in view.last_words.values())
        return view.last_words[task_by_id(target, forgotten)].task


def _tasks_of(view: View, service: Service) -> list[Task]:
    return [*forgotten_tasks(view, service.id), *view.tasks_of(service.id)]


def _tasks_of_slot(view: View, service: Service, slot: str) -> list[Task]:
    def is_meant(task: Task) -> bool:
        node = node_name(view, task.node_id)
        return slot.removesuffix(f"@{node}") in (str(task.slot), node, task.id)

    return [task for task in _tasks_of(view, service) if is_meant(task)]


def check_slots(view: View, targets: Sequence[str]) -> None:
    """Raise `NotFound` for a slot that does not exist. With `--follow` slots may come and go."""
    for target in targets:
        name, _, slot = target.rpartition(".")
        service = view.service_named(name)
        if view.service_named(target) is not None or service is None:
            continue
        if not _tasks_of_slot(view, service, slot):
            hint = f"meshswarm ps {name}"
            raise NotFound(f"service {name} has no task {slot}", hint=hint)


def labels(
    view: View,
    fresh: Sequence[Task],
    taken: Collection[str],
    nodes: Mapping[TaskId, str] = frozendict(),
) -> dict[TaskId, str]:
    """Return the label that begins each line of these tasks. `fresh` has the newest task last.

    A label names the task's slot and node. If a newer task in `fresh` has the same label, or if the
    label is `taken`, it also has the beginning of the task's id. `nodes` has the names of nodes
    that the view may lack.
    """
    found: dict[TaskId, str] = {}
    used = set(taken)
    for task in reversed(fresh):
        label = _label(task, nodes.get(task.id) or node_name(view, task.node_id))
        found[task.id] = _with_id(label, task.id) if label in used else label
        used.add(label)
    return found


def _with_id(label: str, task_id: TaskId) -> str:
    name, at, node = label.rpartition("@")
    return f"{name}.{task_id[:ID_LENGTH]}{at}{node}"


def _label(task: Task, node: str | None) -> str:
    slot = task.slot or node or task.id[:5]
    return f"{task.service_name}.{slot}@{node or '-'}"
