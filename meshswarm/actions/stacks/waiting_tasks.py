"""End the restart delays of failed tasks when their service is deployed again."""

from collections.abc import Collection

from meshswarm.actions.events import Tell, info
from meshswarm.actions.waiting.slots import slot_name
from meshswarm.client import Client
from meshswarm.errors import NotFound, Unavailable
from meshswarm.formats.wording import count
from meshswarm.model.task import DesiredState, Task
from meshswarm.store.commands import RetryService
from meshswarm.store.view import Table, View

MAX_TOLD = 5
"""The number of tasks that are named. The others are counted."""


async def try_again(client: Client, names: Collection[str], tell: Tell) -> None:
    """Start the tasks of these services that wait after failures at once, since the cause of the
    failures may be gone."""
    if not names:
        return
    view = await client.read(Table.NODES, Table.SERVICES, Table.TASKS)
    tasks = waiting(view, names)
    for service_id in dict.fromkeys(task.service_id for task in tasks):
        try:
            await client.propose(RetryService(service_id=service_id))
        except NotFound:
            continue  # somebody has removed the service
        except Unavailable as error:  # a manager still has to be upgraded
            tell(info(f"tasks that failed start after their delays: {error.message}"))
            return
    for task in tasks[:MAX_TOLD]:
        failures = count(task.attempt, "failure")
        tell(info(f"{slot_name(view, task)} waited after {failures}; it is tried again now"))
    if len(tasks) > MAX_TOLD:
        tell(info(f"{count(len(tasks) - MAX_TOLD, 'more task')} that waited: tried again now"))


def waiting(view: View, names: Collection[str]) -> list[Task]:
    """Return the tasks of these services that wait for a restart delay to end, in order."""
    services = (view.service_named(name) for name in sorted(names))
    return [
        task
        for service in services
        if service is not None
        for task in sorted(view.tasks_of(service.id), key=lambda task: (task.slot, task.id))
        if task.is_live
        and task.desired is DesiredState.READY
        and task.not_before_ms > view.clock_ms
    ]
