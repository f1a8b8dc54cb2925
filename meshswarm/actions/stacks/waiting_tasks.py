"""End the restart delays of failed tasks after a deploy, or after a push of their image."""

from collections.abc import Awaitable, Callable, Collection
from contextlib import suppress

from meshswarm.actions.events import Tell, info
from meshswarm.actions.waiting.slots import slot_name
from meshswarm.client import Client
from meshswarm.errors import Denied, NotFound, Unavailable
from meshswarm.formats.wording import count
from meshswarm.model.image import familiar
from meshswarm.model.registry import images_needed
from meshswarm.model.task import DesiredState, Reason, Task
from meshswarm.store.commands import RetryService
from meshswarm.store.view import Table, View

MAX_TOLD = 5
"""The number of tasks that are named. The others are counted."""

_WITHOUT_IMAGE = (Reason.IMAGE_NOT_FOUND, Reason.PULL_FAILED)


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


async def wake_users(
    client: Client, name: str, digest: str, arrived: Callable[[], Awaitable[None]], tell: Tell
) -> None:
    """Start the tasks at once that wait because they lacked an image that has just been pushed.

    `arrived` returns once the nodes have the image. Only tasks without a digest need that.
    """
    view = await client.read(Table.SERVICES)
    users = {
        service.spec.name: bool(one.digest)
        for service in view.services.values()
        for one in images_needed(service.spec.task)
        if (one.digest == digest if one.digest else familiar(one.image) == familiar(name))
    }
    if not users:
        return
    view = await client.read(Table.SERVICES, Table.TASKS)
    stuck = {
        task.service_name
        for task in waiting(view, users)
        if any(one.status.reason in _WITHOUT_IMAGE for one in view.tasks_of(task.service_id))
    }
    if not all(users[service] for service in stuck):
        await arrived()
    for service_name in sorted(stuck):
        with suppress(Denied):  # a key that is limited to stacks leaves the others alone
            await try_again(client, [service_name], tell)


def waiting(view: View, names: Collection[str]) -> list[Task]:
    """Return the tasks of these services that wait for a restart delay to end, in order."""
    services = (view.service_named(name) for name in sorted(names))
    return [
        task
        for service in services
        if service is not None
        for task in sorted(view.tasks_of(service.id), key=lambda task: (task.slot, task.id))
        if task.is_live
        and task.desired <= DesiredState.READY
        and task.not_before_ms > view.clock_ms
    ]
