"""Stop services, and start them again as they were."""

from collections.abc import Collection, Iterable
from functools import partial

from meshswarm.actions.events import Accepted, Event, Recorder, Result, Tell, ignore, warning
from meshswarm.actions.services.change import Make, change
from meshswarm.actions.stacks.changes import completed
from meshswarm.actions.stacks.waiting_tasks import start_ended
from meshswarm.actions.waiting.slots import WaitGoal
from meshswarm.actions.waiting.wait import TABLES, WAIT_S
from meshswarm.client import Client
from meshswarm.errors import Conflict
from meshswarm.formats.wording import listed
from meshswarm.model.service import Service
from meshswarm.model.task import Reason
from meshswarm.store.commands import Command, PutService, SetGrace
from meshswarm.store.lookups.replacements import dependents_of
from meshswarm.store.lookups.stopped import is_stopped, started, stopped
from meshswarm.store.lookups.volumes import running_spec
from meshswarm.store.view import Table, View


def unnamed_loss(view: View, names: Collection[str]) -> str:
    """Return a sentence about the data that goes with the tasks of these services, or ""."""
    kept = (task for task in view.tasks.values() if task.is_live or task.ending is Reason.STOPPED)
    tasks = (task for task in kept if task.status.has_unnamed_volumes)
    if not (losing := sorted({task.service_name for task in tasks}.intersection(names))):
        return ""
    return f"this deletes the unnamed volumes of {listed(losing)}; only named volumes outlive tasks"


async def set_grace(client: Client, names: Iterable[str], grace_s: float, *, tell: Tell) -> None:
    """Give the present tasks of these services `grace_s` seconds to stop."""
    view = await client.read(*TABLES)
    for service in map(view.find_service, names):
        await client.propose(SetGrace(service_id=service.id, grace_s=grace_s))
        specs = (running_spec(view, task) for task in view.tasks_of(service.id) if task.is_live)
        if any(spec.stop_after_s and spec.stop_grace_period_s < grace_s for spec in specs):
            tell(warning(f"{service.spec.name} is fenced, so it gets only its `stop_grace_period`"))


async def stop(
    client: Client, names: Iterable[str], *, wait_s: float | None = WAIT_S, tell: Tell = ignore
) -> Result:
    """End all tasks of the services, and remember their replicas, mode and autoscaling."""

    def make(name: str, view: View) -> Command:
        service = _lasting(view, name)
        return PutService(spec=stopped(service.spec), version=service.version)

    ordered = dependencies_first(await client.read(Table.SERVICES), names)
    makes = (partial(make, name) for name in reversed(ordered))
    return await _change(client, makes, "stopped", wait_s, tell)


async def start(
    client: Client, names: Iterable[str], *, wait_s: float | None = WAIT_S, tell: Tell = ignore
) -> Result:
    """Undo `stop`, first for the stopped services of their stack that these depend on."""

    def make(name: str, view: View) -> Command:
        service = _lasting(view, name)
        return PutService(spec=started(service.spec), version=service.version)

    view = await client.read(Table.SERVICES)
    specs = [view.find_service(name, to_act=True).spec for name in names]
    named = {spec.name for spec in specs}
    for spec in specs:  # the list grows
        for needed in filter(
            None, (view.service_named(dependency.service) for dependency in spec.depends_on)
        ):
            if needed.spec.stack == spec.stack and needed.spec not in specs:
                specs.append(needed.spec)
    ordered = dependencies_first(view, (x.name for x in specs if x.name in named or is_stopped(x)))
    await start_ended(client, named, tell)
    makes = (partial(make, name) for name in ordered)
    return await _change(client, makes, "started", wait_s, tell)


async def _change(
    client: Client, makes: Iterable[Make], word: str, wait_s: float | None, tell: Tell
) -> Result:
    """Change the services, and call the effect `word` where the cluster says "scaled"."""
    record = Recorder(tell)

    def reword(event: Event) -> None:
        if isinstance(event, Accepted):
            effects = (
                (name, word if effect == "scaled" else effect) for name, effect in event.effects
            )
            event = Accepted(tuple(effects))
        record(event)

    await change(client, *makes, goal=WaitGoal(any_revision=True), wait_s=wait_s, tell=reword)
    return record.result


def dependencies_first(view: View, names: Iterable[str]) -> list[str]:
    """Sort the services. A dependency without replicas counts as met, so the order matters."""
    wanted = dict.fromkeys(view.find_service(name, to_act=True).spec.name for name in names)
    return sorted(wanted, key=lambda name: -len(dependents_of(view, [name])))


def lasting_services(view: View, stack: str) -> list[str]:
    """Return the services that stop and start with their stack, so that no migration runs again."""
    specs, over = (service.spec for service in view.services_of(stack)), completed(view, stack)
    return [
        spec.name
        for spec in specs
        if not (spec.mode.is_job or spec.task.is_one_off or spec.name in over)
    ]


def _lasting(view: View, name: str) -> Service:
    service = view.find_service(name, to_act=True)
    if service.spec.mode.is_job:
        raise Conflict(
            f"{name} is a job, which ends by itself",
            hint=f"meshswarm job cancel {name}; meshswarm service restart {name}",
        )
    return service
