"""Find the last words of failed tasks."""

from meshswarm.ids import ServiceId
from meshswarm.model.last_words import MAX_OF_CLUSTER, MAX_OF_SERVICE, LastWords, failure_order
from meshswarm.model.task import Task
from meshswarm.store.view import View


def words_of(view: View, service_id: ServiceId) -> list[LastWords]:
    """Return the last words of a service's tasks, oldest first."""
    rows = (row for row in view.last_words.values() if row.task.service_id == service_id)
    return sorted(rows, key=lambda row: failure_order(row.task))


def forgotten_tasks(view: View, service_id: ServiceId) -> list[Task]:
    """Return the service's tasks of which only the last words are left, oldest first."""
    return [row.task for row in words_of(view, service_id) if row.task.id not in view.tasks]


def next_to_go(view: View, service_id: ServiceId) -> Task | None:
    """Return the task whose words must go before this service adds any; None if none must."""
    own = words_of(view, service_id)
    if len(own) >= MAX_OF_SERVICE:
        return own[0].task
    if len(view.last_words) >= MAX_OF_CLUSTER:
        return min((row.task for row in view.last_words.values()), key=failure_order)
    return None
