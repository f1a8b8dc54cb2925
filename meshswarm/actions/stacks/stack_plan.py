"""Plan a deploy service by service, as values for people and programs. Pure."""

from collections.abc import Collection, Iterator, Mapping, Sequence

from attrs import Factory, frozen

from meshswarm.actions.stacks.changes import project_paths, renews_certificate, renews_job_secret
from meshswarm.actions.stacks.spec_changes import SpecChange, changes_of
from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.turns import order_for, with_order
from meshswarm.control.services.slots import slots_of
from meshswarm.control.standby.wanted import volumes_in
from meshswarm.forecast.forecast import ServiceForecast
from meshswarm.formats.wording import count
from meshswarm.model.rollout import UpdateOrder
from meshswarm.model.service import Service
from meshswarm.store.handlers.files import is_reload
from meshswarm.store.lookups.standby import groups_by_volume
from meshswarm.store.view import View

ACTIONS = {"created": "create", "removed": "remove"}
"""The planned action for each effect that the cluster reports. All other effects mean a change."""

UNCHANGED = "unchanged"

DEPENDENCY = SpecChange(field="dependency", verb="changed")
"""The reason for the restart of a service that follows the updates of another one."""

CERTIFICATE = SpecChange(field="certificate", verb="changed")
SECRET = SpecChange(field="secret", verb="changed")

SOURCES = SpecChange(field="sources of the image", verb="changed")
"""The reason for a new image whose digest only the build will tell."""


@frozen(kw_only=True)
class PlannedTask:
    """A task that would start on another node than before, or that no node takes yet."""

    slot: str
    """The slot's name, or the service's if its whole release waits."""
    node: str | None
    """None if no node takes the task."""
    message: str = ""
    """The reason why no node takes the task."""


@frozen(kw_only=True)
class PlannedService:
    """The planned change of one service or job. Its attributes are the keys of `-o json`."""

    name: str
    action: str
    """create, change or remove."""
    changes: tuple[SpecChange, ...] = ()
    replaced: int = 0
    """The number of running tasks that would be replaced."""
    at_once: int = 0
    """The number of tasks that are replaced at the same time. 0 means all."""
    order: str | None = None
    """stop-first or start-first; None if no task is replaced."""
    tasks: tuple[PlannedTask, ...] = ()

    @property
    def replacing(self) -> str:
        """How its running tasks are replaced, in words."""
        pace = f"{self.at_once} at a time" if self.at_once else "all at once"
        return f"replaces {count(self.replaced, 'task')}, {pace}, {self.order}"

    def lines(self) -> Iterator[str]:
        """Yield a line for the service, and one for each of its changes and tasks."""
        yield f"{self.action} {self.name}"
        for change in self.changes:
            yield f"  {change}"
        if self.replaced:
            yield f"  {self.replacing}"
        for task in self.tasks:
            where = f"on {task.node}" if task.node else f"waits: {task.message}"
            yield f"  {task.slot} {where}"


@frozen(kw_only=True)
class StackPlan:
    """The changes that a deploy would make."""

    stack: str
    services: tuple[PlannedService, ...] = Factory(tuple)
    """The services that change, in the order in which the cluster begins to change them."""
    unchanged: int = 0


def plan_of(
    stack: str,
    before: View,
    after: View,
    effects: Sequence[tuple[str, str]],
    forecasts: Mapping[str, ServiceForecast],
    rebuilt: Collection[str] = (),
) -> StackPlan:
    """Return the plan.

    `after` is the view with the new stack, and `effects` are the changes in it. The services and
    jobs in `rebuilt` get an image from changed sources.
    """
    changed = [
        (name, effect)
        for name, effect in effects
        if effect != UNCHANGED or renews_job_secret(before, after, name)
    ]
    return StackPlan(
        stack=stack,
        services=tuple(
            _service(name, effect, before, after, forecasts.get(name), name in rebuilt)
            for name, effect in changed
        ),
        unchanged=len(effects) - len(changed),
    )


def _service(
    name: str,
    effect: str,
    before: View,
    after: View,
    forecast: ServiceForecast | None,
    is_rebuilt: bool,
) -> PlannedService:
    action = ACTIONS.get(effect, "change")
    old, new = before.service_named(name), after.service_named(name)
    tasks = () if forecast is None or action == "remove" else _tasks(forecast)
    sources = (SOURCES,) if is_rebuilt else ()
    renewed = (CERTIFICATE,) if renews_certificate(before, after, name) else ()
    if old is None or new is None:
        secret = (SECRET,) if renews_job_secret(before, after, name) else ()
        return PlannedService(name=name, action=action, changes=sources + secret, tasks=tasks)
    replaced = _replaced(before, old, new, is_rebuilt)
    changes = sources + renewed + changes_of(old.spec, new.spec, project_paths(before, after))
    return PlannedService(
        name=name,
        action=action,
        changes=changes + ((DEPENDENCY,) if effect == "restarted" else ()),
        replaced=replaced,
        at_once=new.spec.update.parallelism if replaced else 0,
        order=_order(after, new).value if replaced else None,
        tasks=tasks,
    )


def _order(after: View, service: Service) -> UpdateOrder:
    """Return the order that the rollout takes for the service's first healthy slot."""
    for slot in slots_of(after.tasks_of(service.id)):
        if slot.live is not None and slot.live.is_healthy:
            return order_for(PassState(after, after.clock_ms), service, slot)
    return with_order(after, service.spec, service.spec.update).order


def _replaced(before: View, old: Service, new: Service, is_rebuilt: bool) -> int:
    """Return how many live tasks have an older revision and would be replaced."""
    is_kept = new.revision == old.revision or is_reload(old.spec.task, new.spec.task)
    if is_kept and not (is_rebuilt or _changes_pool(before, old, new)):
        return 0
    live = len({task.slot or task.node_id for task in before.tasks_of(old.id) if task.is_live})
    return live if new.spec.mode.is_global else min(live, new.spec.replicas)


def _changes_pool(before: View, old: Service, new: Service) -> bool:
    """Return whether the service restarts because its volumes enter or leave the volume pool."""
    is_in_pool = any(name in groups_by_volume(before) for name in volumes_in(old.spec, 1))
    was, now = (service.spec.standby and service.spec.standby.streams for service in (old, new))
    return (was is not None) == is_in_pool and was != now


def _tasks(forecast: ServiceForecast) -> tuple[PlannedTask, ...]:
    """Return the tasks that move to another node, and those that no node takes."""
    moved = [
        PlannedTask(slot=move.slot, node=move.to_node) for move in forecast.moved if move.to_node
    ]
    waiting = [
        PlannedTask(slot=outage.slot, node=None, message=outage.message or outage.reason)
        for outage in forecast.down
        if not outage.was_down or outage.is_new or not forecast.wanted_before
    ]
    if forecast.held_up and not waiting:
        waiting = [PlannedTask(slot=forecast.name, node=None, message=forecast.held_up)]
    return (*moved, *waiting)
