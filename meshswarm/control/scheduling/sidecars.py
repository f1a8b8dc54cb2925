"""Handle services whose tasks share the network, processes or memory of another service's tasks.

That is `service:NAME` in Compose's `network_mode`, `pid` and `ipc`. A *sidecar* is such a task,
its *main container* is the task in the same slot of the other service. Both run on one node, and a
sidecar ends with its main container, because a container's namespaces end with the container. So
the main container's node must suit both; this module joins what they need of it.
"""

from collections.abc import Collection, Iterator, Sequence
from functools import reduce

from attrs import evolve

from meshswarm.control.services.fallback_spec import fallback_spec
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.node import Availability
from meshswarm.model.placement import Placement
from meshswarm.model.powers import joined
from meshswarm.model.resources import Resources
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.task import Task, TaskStatus
from meshswarm.store.view import View


def sidecars_of(view: View, name: str) -> Sequence[Service]:
    """Return the services whose tasks run beside those of the named service, directly or through
    each other."""
    if name not in view.dependents:
        return ()
    found: dict[str, Service] = {}
    names = [name]
    while names:
        main = names.pop()
        for service_id in sorted(view.dependents.get(main, ())):
            service = view.services[service_id]
            follows = service.spec.task.main_service == main
            if follows and service.spec.name not in (name, *found):
                found[service.spec.name] = service
                names.append(service.spec.name)
    return tuple(found.values())


def sidecar_tasks(view: View, name: str, slot: int) -> list[TaskId]:
    """Return the sidecars' tasks in this slot of the service that have not ended.

    The resources that they hold on a node are free for their successors once the slot's next task
    runs there.
    """
    return [
        task_id
        for sidecar in sidecars_of(view, name)
        for task_id in sorted(view.tasks_by_service.get(sidecar.id, ()))
        if view.tasks[task_id].slot == slot and not view.tasks[task_id].status.state.is_terminal
    ]


def main_task_of(view: View, spec: TaskSpec, slot: int, node_id: NodeId | None) -> Task | None:
    """Return the task beside which the next sidecar with this spec runs; None if none has a node.

    `node_id` is the slot of a global service. During a move or a rollout a slot has two tasks: take
    the one that stays, then the healthy one.
    """
    main = view.service_named(spec.main_service or "")
    if main is None:
        return None
    rows = (view.tasks[task_id] for task_id in view.tasks_by_service.get(main.id, ()))
    found = [
        task
        for task in rows
        if task.slot == slot
        and task.is_live
        and task.node_id is not None
        and node_id in (None, task.node_id)
    ]
    return max(found, key=lambda task: _rank(view, task), default=None)


def _rank(view: View, task: Task) -> tuple[bool, bool, int, str]:
    node = view.nodes.get(task.node_id or NodeId(""))
    is_drained = node is not None and node.availability is Availability.DRAIN
    stays = not (task.leaves or is_drained or task.is_ahead)
    return (stays, task.is_healthy, task.created_at_ms, task.id)


def is_cut_off(view: View, task: Task) -> bool:
    """Return whether a sidecar has lost the namespaces that it shares, or is about to."""
    if task.network_task is None:
        return False
    main = view.tasks.get(task.network_task)
    return main is None or not main.is_live or _was_restarted_since(main.status, task.status)


def _was_restarted_since(main: TaskStatus, sidecar: TaskStatus) -> bool:
    """Return whether the main container was restarted in place after its sidecar had started.

    A restarted container has new namespaces. A container that was never restarted has a start time
    before `since_ms`. So a clock that was set back between the two starts does not look like a
    restart.
    """
    if main.started_at_ms is None or sidecar.started_at_ms is None:
        return False
    return main.started_at_ms > max(main.since_ms, sidecar.started_at_ms)


def with_sidecars(view: View, name: str, spec: TaskSpec, *, at_least: bool = False) -> TaskSpec:
    """Return the spec by which to place the service's task: with all that its sidecars need.

    The task's own devices come first. A global service is placed by its own spec; its sidecars run
    on some of its nodes. With `at_least`, a sidecar counts with the reservations of the old
    version that it may fall back to. A sidecar that some slot never had does not count for a
    spec that has run before.
    """
    sidecars = sidecars_of(view, name)
    main = view.service_named(name)
    if not sidecars or main is None or main.spec.mode.is_global:
        return spec
    if at_least and any(view.spec_of(task).task == spec for task in _placed(view, main)):
        slots = {task.slot for task in _placed(view, main)}
        sidecars = tuple(x for x in sidecars if slots <= {t.slot for t in _placed(view, x)})
    specs = [spec, *(sidecar.spec.task for sidecar in sidecars)]
    sizes = [spec, *(fallback_spec(view, sidecar) for sidecar in sidecars)] if at_least else specs
    together = {name, *(sidecar.spec.name for sidecar in sidecars)}
    return evolve(
        spec,
        constraints=tuple(dict.fromkeys(rule for other in specs for rule in other.constraints)),
        platform=next((other.platform for other in specs if other.platform), None),
        reservations=reduce(Resources.plus, (size.reservations for size in sizes)),
        devices=tuple(device for other in specs for device in other.devices),
        mounts=tuple(mount for other in specs for mount in other.mounts),
        options=joined(other.options for other in specs),
        placement=_joined_placement(specs, together),
    )


def _placed(view: View, service: Service) -> Iterator[Task]:
    """Yield the service's tasks that have or had a node."""
    rows = (view.tasks[task_id] for task_id in view.tasks_by_service.get(service.id, ()))
    return (task for task in rows if task.node_id is not None)


def _joined_placement(specs: Sequence[TaskSpec], together: Collection[str]) -> Placement:
    """Return the first spec's placement with the limits and the rules of the others.

    Rules about the services in `together` are left out. These run on one node anyway, and the first
    one to start would wait for the others.
    """
    own, *others = (spec.placement for spec in specs)
    limits = [
        placement.max_replicas_per_node
        for placement in (own, *others)
        if placement.max_replicas_per_node
    ]
    rules = (
        rule
        for placement in others
        for rule in placement.affinities
        if rule.service not in together
    )
    return evolve(
        own,
        max_replicas_per_node=min(limits, default=0),
        affinities=(*own.affinities, *rules),
    )


def with_main_services(view: View, service: Service) -> Service:
    """Return a global service with the constraints of the services beside whose tasks it runs.

    It has no slot on a node where they have no task.
    """
    mains = main_services_of(view, service)
    if not mains:
        return service
    specs = (member.spec.task for member in (service, *mains))
    constraints = tuple(dict.fromkeys(rule for spec in specs for rule in spec.constraints))
    task = evolve(service.spec.task, constraints=constraints)
    return evolve(service, spec=evolve(service.spec, task=task))


def main_services_of(view: View, service: Service) -> Sequence[Service]:
    """Return the services that this one follows: directly first, then through each other."""
    found: dict[str, Service] = {}
    main = view.service_named(service.spec.task.main_service or "")
    while main is not None and main.spec.name not in (service.spec.name, *found):
        found[main.spec.name] = main
        main = view.service_named(main.spec.task.main_service or "")
    return tuple(found.values())
