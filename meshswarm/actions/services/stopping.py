"""Stop services, and start them again as they were."""

from collections.abc import Collection, Iterable
from functools import partial
from graphlib import TopologicalSorter

from meshswarm.actions.events import Accepted, Event, Recorder, Result, Tell, ignore
from meshswarm.actions.services.change import Make, change
from meshswarm.actions.waiting.slots import Goal
from meshswarm.actions.waiting.wait import WAIT_S
from meshswarm.client import Client
from meshswarm.errors import Conflict
from meshswarm.formats.wording import listed
from meshswarm.model.service import Service
from meshswarm.store.commands import Command, PutService
from meshswarm.store.lookups.stopped import is_stopped, started, stopped
from meshswarm.store.view import Table, View


def unnamed_loss(view: View, names: Collection[str]) -> str:
    """Return a sentence about the data that goes with the tasks of these services, or ""."""
    tasks = (one for one in view.tasks.values() if one.is_live and one.status.has_unnamed_volumes)
    if not (losing := sorted({one.service_name for one in tasks}.intersection(names))):
        return ""
    return f"this deletes the unnamed volumes of {listed(losing)}; only named volumes outlive tasks"


async def stop(
    client: Client,
    names: Iterable[str],
    *,
    with_unnamed: bool = False,
    wait_s: float | None = WAIT_S,
    tell: Tell = ignore,
) -> Result:
    """End all tasks of the services, and remember their replicas, mode and autoscaling.

    :raises Conflict: if unnamed volumes would be deleted, unless `with_unnamed` allows that.
    """

    def make(name: str, view: View) -> Command:
        service = _lasting(view, name)
        if not with_unnamed and (loss := unnamed_loss(view, [service.spec.name])):
            raise Conflict(loss, hint=f"to accept that: meshswarm stop --yes {name}")
        return PutService(spec=stopped(service.spec), version=service.version)

    ordered = _dependencies_first(await client.read(Table.SERVICES), names)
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
    specs = [view.find_service(name).spec for name in names]
    for spec in specs:  # the list grows
        for needed in filter(None, (view.service_named(one.service) for one in spec.depends_on)):
            if (
                is_stopped(needed.spec)
                and needed.spec.stack == spec.stack
                and needed.spec not in specs
            ):
                specs.append(needed.spec)
    ordered = _dependencies_first(view, (spec.name for spec in specs))
    makes = (partial(make, name) for name in ordered)
    return await _change(client, makes, "started", wait_s, tell)


async def _change(
    client: Client, makes: Iterable[Make], word: str, wait_s: float | None, tell: Tell
) -> Result:
    """Change the services, and call the effect `word` where the cluster says "scaled"."""
    record = Recorder(tell)

    def reword(event: Event) -> None:
        if isinstance(event, Accepted):
            effects = ((name, word if one == "scaled" else one) for name, one in event.effects)
            event = Accepted(tuple(effects))
        record(event)

    await change(client, *makes, goal=Goal(any_revision=True), wait_s=wait_s, tell=reword)
    return record.result


def _dependencies_first(view: View, names: Iterable[str]) -> list[str]:
    """Sort the services. A dependency without replicas counts as met, so the order matters."""
    wanted = {view.find_service(name).spec.name for name in names}
    specs = (one.spec for one in view.sorted_services() if one.spec.name in wanted)
    needs = {spec.name: [one.service for one in spec.depends_on] for spec in specs}
    return [name for name in TopologicalSorter(needs).static_order() if name in wanted]


def _lasting(view: View, name: str) -> Service:
    service = view.find_service(name)
    if service.spec.mode.is_job:
        raise Conflict(
            f"{name} is a job, which ends by itself",
            hint=f"meshswarm job cancel {name}; meshswarm service restart {name}",
        )
    return service
