"""Try failed services again after a deploy, or after a push of their image."""

from collections.abc import Awaitable, Callable, Collection, Iterable
from contextlib import suppress

from attrs import evolve

from meshswarm.actions.events import Tell, info
from meshswarm.actions.stacks.contents import has_contents
from meshswarm.actions.waiting.slots import slot_name
from meshswarm.client import Client
from meshswarm.compose.convert.dependencies import ONCE
from meshswarm.compose.load import Loaded
from meshswarm.control.rollouts.turns import policy_of
from meshswarm.control.services.dependencies import runs_to_its_end
from meshswarm.control.services.restart import has_completed, restart_of, stays_down
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.control.services.slots import Slot
from meshswarm.errors import Denied, Invalid, NotFound, Unavailable
from meshswarm.formats.wording import count
from meshswarm.model.image import familiar
from meshswarm.model.job import RunPhase
from meshswarm.model.registry import images_needed
from meshswarm.model.service import Condition, RestartCondition, RestartPolicy, Service, ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.model.task import DesiredState, Reason, Task, TaskState
from meshswarm.store.commands import RestartService, ResumeRollout, RetryService
from meshswarm.store.handlers.files import is_as_asked
from meshswarm.store.view import Table, View

MAX_TOLD = 5
"""The number of tasks that are named. The others are counted."""

_TABLES = (Table.NODES, Table.SERVICES, Table.TASKS, Table.REVISIONS, Table.ROLLOUTS, Table.RUNS)
_WITHOUT_IMAGE = (Reason.IMAGE_NOT_FOUND, Reason.PULL_FAILED)


def with_same_tasks(
    before: View, specs: Iterable[ServiceSpec], unchanged: Collection[str]
) -> set[str]:
    """Return the services whose tasks a deploy leaves alone, even if it changes other settings."""
    return {
        spec.name
        for spec in specs
        if spec.name in unchanged
        or ((old := before.service_named(spec.name)) and is_as_asked(spec.task, old.spec.task))
    }


async def with_completed_kept(
    client: Client, before: View, loaded: Loaded, stack: StackSpec
) -> StackSpec:
    """Return the stack in which no completed service changes only because others wait for it.

    Such a service gets another default for its restart policy, and any change would run it again.
    """
    awaited = {
        dependency.service
        for spec in specs_of(loaded.spec)
        for dependency in spec.depends_on
        if dependency.condition is Condition.COMPLETED
    }
    usual = RestartPolicy(condition=RestartCondition.ON_FAILURE)
    earlier = (
        evolve(spec, task=evolve(spec.task, restart=usual))
        for spec in stack.services
        if spec.name in awaited and spec.task.restart == ONCE
    )
    same = {spec.name: spec for spec in earlier if with_same_tasks(before, [spec], ())}
    if not same:
        return stack
    view = await client.read(*_TABLES)
    kept = {name: spec for name, spec in same.items() if await _is_done(client, view, loaded, name)}
    return evolve(stack, services=tuple(kept.get(spec.name, spec) for spec in stack.services))


async def _is_done(client: Client, view: View, loaded: Loaded, name: str) -> bool:
    """Return whether the service has completed with the project's present configs and secrets."""
    service = view.service_named(name)
    if service is None or not await has_contents(client, loaded, service.spec.task):
        return False
    if (run := view.runs.get(service.id)) is not None:
        return run.phase is RunPhase.COMPLETE
    return all(has_completed(view, service, slot) for slot in slots_wanted(view, service))


async def try_again(
    client: Client, names: Collection[str], tell: Tell, *, starts_ended: bool = False
) -> None:
    """Give those of these services that have failed a new attempt.

    Services that have failed for good run again, rollouts that failures have paused continue, and
    tasks that wait after failures start at once. With `starts_ended`, completed services run again
    too.
    """
    if not names:
        return
    view = await client.read(*_TABLES)
    for name in sorted(names):
        if (service := view.service_named(name)) is not None:
            await _revive(client, view, service, tell, starts_ended=starts_ended)
    await _end_delays(client, view, waiting(view, names), tell)


async def start_ended(client: Client, names: Collection[str], tell: Tell) -> None:
    """Restart each of these services if all its tasks have ended by themselves."""
    view = await client.read(*_TABLES)
    for service in filter(None, map(view.service_named, sorted(names))):
        is_idle = not any(task.is_live for task in view.tasks_of(service.id))
        if is_idle and not service.spec.mode.is_job:
            await _revive(client, view, service, tell, starts_ended=True)


async def _revive(
    client: Client, view: View, service: Service, tell: Tell, *, starts_ended: bool
) -> None:
    """Run the service again or resume its rollout, if it has failed."""
    name, rollout = service.spec.name, view.rollouts.get(service.id)
    try:
        if _has_failed_for_good(view, service):
            await client.propose(RestartService(service_id=service.id))
            tell(info(f"{name} failed before; it runs again now"))
        elif rollout is not None and rollout.has_failed:
            step = policy_of(view, service).step
            await client.propose(ResumeRollout(service_id=service.id, step=step))
            tell(info(f"the rollout of {name} was paused after a failure; it continues now"))
        elif starts_ended and _has_ended(view, service):
            await client.propose(RestartService(service_id=service.id))
            tell(info(f"{name} had ended; it runs again now"))
    except (NotFound, Invalid) as error:  # the service is gone, or its rollout has ended meanwhile
        tell(info(f"{name} is not tried again: {error.message}"))


def _has_ended(view: View, service: Service) -> bool:
    """Return whether a slot has ended for good, although nothing waits for its completion."""
    rollout = view.rollouts.get(service.id)
    is_paused = rollout is not None and rollout.phase.is_paused
    if service.spec.mode.is_job or runs_to_its_end(view, service) or is_paused:
        return False
    ended = (slot for slot in slots_wanted(view, service) if slot.live is None)
    return any(stays_down(slot, service.spec.task.restart, service.revision) for slot in ended)


def _has_failed_for_good(view: View, service: Service) -> bool:
    """Return whether only a new revision would start the service's failed slots again.

    A new revision replaces all tasks. So it is not worth it while other slots run, unless their
    rollout has failed. A rollout that a user has paused stays as it is.
    """
    if (run := view.runs.get(service.id)) is not None:
        return run.phase is RunPhase.FAILED
    slots, rollout = slots_wanted(view, service), view.rollouts.get(service.id)
    if not any(_stays_failed(service, slot) for slot in slots):
        return False
    if rollout is not None and rollout.phase.is_paused:
        return rollout.has_failed
    return all(slot.live is None for slot in slots)


def _stays_failed(service: Service, slot: Slot) -> bool:
    """Return whether the slot's last task of the current revision has failed for good."""
    tried = evolve(
        slot, tasks=tuple(task for task in slot.tasks if task.revision == service.revision)
    )
    if tried.latest is None or tried.live is not None or tried.stopping:
        return False
    is_over = stays_down(tried, restart_of(service, service.spec.task), service.revision)
    return is_over is not None and tried.latest.status.state is not TaskState.COMPLETE


async def _end_delays(client: Client, view: View, tasks: list[Task], tell: Tell) -> None:
    """Start these waiting tasks at once."""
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
        service.spec.name: bool(image.digest)
        for service in view.services.values()
        for image in images_needed(service.spec.task)
        if (image.digest == digest if image.digest else familiar(image.image) == familiar(name))
    }
    if not users:
        return
    view = await client.read(Table.SERVICES, Table.TASKS, Table.ROLLOUTS)
    stuck = {service for service in users if _lacked_image(view, service)}
    if not all(users[service] for service in stuck):
        await arrived()
    for service_name in sorted(stuck):
        with suppress(Denied):  # a key that is limited to stacks leaves the others alone
            await try_again(client, [service_name], tell)


def _lacked_image(view: View, name: str) -> bool:
    """Return whether a task or the rollout of the service waits, since a node had no image."""
    service = view.service_named(name)
    if service is None:
        return False
    rollout = view.rollouts.get(service.id)
    lacking = [task for task in view.tasks_of(service.id) if task.status.reason in _WITHOUT_IMAGE]
    if rollout is not None and rollout.has_failed:
        return any(task.created_at_ms >= rollout.started_at_ms for task in lacking)
    return bool(lacking and waiting(view, (name,)))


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
