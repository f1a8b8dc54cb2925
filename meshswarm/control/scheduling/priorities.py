"""Find the priority with which a service is scheduled, and the tasks that it may preempt.

A database inherits the priority of its app, which would otherwise displace the data that it needs.
A negative priority marks a service as dispensable, so such a service inherits none. Only the specs
count, not what runs: a priority that changed during a takeover could end the takeover's claim.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence

from meshswarm.control.scheduling.sidecars import main_services_of
from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.host_data import data_paths
from meshswarm.model.service import Mode, RestartCondition, Service, ServiceSpec
from meshswarm.model.task import DesiredState, Reason, Task
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.lookups.volume_groups import can_start_groups, is_switching, members_of
from meshswarm.store.view import View

Links = Mapping[str, Sequence[str]]

_recent: tuple[object, object, Mapping[str, int]] = (None, None, {})
"""The last tables of services and groups, with the inherited priorities. A pass asks often."""


def priority_of(view: View, service: Service) -> int:
    """Return the service's own priority, or the greater one that it inherits."""
    global _recent
    services, groups, found = _recent
    if services is not view.services or groups is not view.volume_sets:
        found = inherited([row.spec for row in view.services.values()], view.volume_sets.values())
        _recent = view.services, view.volume_sets, found
    return found.get(service.spec.name, service.spec.priority)


def inherited(specs: Collection[ServiceSpec], groups: Iterable[VolumeGroup]) -> dict[str, int]:
    """Return the priorities that exceed a service's own, by the service's name."""
    important = sorted(
        (spec for spec in specs if spec.priority > 0), key=lambda spec: -spec.priority
    )
    if not important:
        return {}
    named = {spec.name: spec for spec in specs}
    uses = {spec.name: [rule.service for rule in spec.depends_on] for spec in specs}
    databases, beside = _first_databases(specs), _companions(specs, groups)
    needed, reached, found = set[str](), set[str](), dict[str, int]()
    for user in important:
        first = [user.name, *databases.get(user.stack or "", ())]
        keepers = [name for name in _reach(first, uses, needed) if _inherits(named[name])]
        inheriting = (named[name] for name in _reach(keepers, beside, reached))
        found |= {
            spec.name: user.priority for spec in inheriting if 0 <= spec.priority < user.priority
        }
    return found


def _reach(first: Iterable[str], links: Links, seen: set[str]) -> Iterator[str]:
    """Yield these services and all to which links lead, unless they were `seen`. Add them to it."""
    waiting = list(first)
    while waiting:
        if (name := waiting.pop()) in links and name not in seen:
            seen.add(name)
            waiting += links[name]
            yield name


def _first_databases(specs: Iterable[ServiceSpec]) -> Links:
    """Return each stack's services with a standby, without those that the user has ranked lower.

    PostgreSQL is only compared with its own kind, since the other service may well be its app.
    """
    stacks: defaultdict[str, list[ServiceSpec]] = defaultdict(list)
    for spec in specs:
        if spec.stack and spec.standby:
            stacks[spec.stack].append(spec)

    def is_first(spec: ServiceSpec, others: list[ServiceSpec]) -> bool:
        return all(x.priority <= spec.priority for x in others if _streams(x) or not _streams(spec))

    return {stack: [x.name for x in found if is_first(x, found)] for stack, found in stacks.items()}


def _companions(specs: Collection[ServiceSpec], groups: Iterable[VolumeGroup]) -> Links:
    """Return for each service those that move with it: by a shared namespace, or a volume group."""
    found: dict[str, list[str]] = {service.name: [] for service in specs}
    for spec in specs:
        if (main := spec.task.main_service or "") in found:
            found[spec.name].append(main)
            found[main].append(spec.name)
    databases = {service.name for service in specs if service.standby and service.priority >= 0}
    for row in groups:
        for name in databases.intersection(row.services):
            found[name] += row.services
    return found


def _streams(spec: ServiceSpec) -> bool:
    return spec.standby is not None and spec.standby.streams


def _inherits(spec: ServiceSpec) -> bool:
    """Return whether the service keeps data, and is not dispensable."""
    return spec.priority >= 0 and bool(spec.standby or volumes_of(spec.task) or data_paths(spec))


def lesser(view: View, priority: int) -> frozenset[ServiceId]:
    """Return the services that this priority may preempt."""
    found = frozenset(s.id for s in view.services.values() if priority_of(view, s) < priority)
    return found and found.difference(immovable(view))


def immovable(view: View) -> Iterator[ServiceId]:
    """Yield the streamed databases that will soon be synchronous, and their main containers.

    A stream moves only to a synchronous copy, and gets one only while its server runs.
    """
    for row in view.volume_sets.values():
        if row.stream.sync or row.obstacle or not (row.stream.candidate or is_switching(row)):
            continue
        has_candidate = any(
            can_start_groups(view, x.node_id) and not x.obstacle for x in row.standbys
        )
        if has_candidate and (service := view.service_named(row.stream.service)):
            yield from (member.id for member in (service, *main_services_of(view, service)))


def budget_of(view: View, service: Service, *, with_handovers: bool = True) -> float:
    """Return how many more slots of the service may be left without a healthy task.

    Infinite if the service has no limit. A slot that has two healthy tasks during a move does not
    make up for another slot. `with_handovers` counts a task as missing already if it will stop as
    soon as its successor is fetched.
    """
    spec = service.spec
    if spec.max_unavailable is None and spec.max_unavailable_percent is None:
        return float("inf")
    tasks = [view.tasks[task_id] for task_id in view.tasks_by_service.get(service.id, ())]
    work = {task.slot or task.node_id for task in tasks if task.is_live and task.is_healthy}
    if with_handovers:
        work -= {task.slot or task.node_id for task in tasks if task.is_ahead}
    wanted = _wanted(spec, tasks)
    return most_missing(spec, wanted) - max(0, wanted - len(work))


def most_missing(spec: ServiceSpec, wanted: int) -> float:
    """Return how many of `wanted` tasks the controllers may stop at a time; infinite without a
    limit.

    A percentage is rounded down, but to no less than 1, unless it is 0: otherwise no task of a
    small service could ever be moved.
    """
    if spec.max_unavailable_percent is not None:
        return wanted * spec.max_unavailable_percent // 100 or min(1, spec.max_unavailable_percent)
    return float("inf") if spec.max_unavailable is None else spec.max_unavailable


def _wanted(spec: ServiceSpec, tasks: Iterable[Task]) -> int:
    """Return how many slots should have a task.

    In a global service, slots whose task was preempted count too.
    """
    if spec.mode is Mode.REPLICATED:
        return spec.replicas
    if spec.mode is Mode.GLOBAL:
        return len({task.node_id for task in tasks if task.desired is not DesiredState.REMOVE})
    return len({task.slot or task.node_id for task in tasks if task.is_live})


def preemptible(view: View, node_id: NodeId, outranks: Collection[ServiceId]) -> Iterator[TaskId]:
    """Yield the node's tasks that are leaving it, and those of `outranks` that may be stopped."""
    victims: defaultdict[ServiceId, list[TaskId]] = defaultdict(list)
    for task in view.tasks_on(node_id):
        is_replaced = view.spec_of(task).task.restart.condition is not RestartCondition.NONE
        if not task.is_live:
            if task.ending is not Reason.VOLUME_TRANSFER or task.service_id in outranks:
                yield task.id
        elif task.service_id in outranks and is_replaced:
            victims[task.service_id].append(task.id)
    for service_id, task_ids in victims.items():
        budget = budget_of(view, view.services[service_id])
        yield from (task_id for spent, task_id in enumerate(task_ids) if spent < budget)


def turn_of(view: View, row: VolumeGroup) -> tuple[int, int, str]:
    """Sort volume groups in the order in which they get scarce capacity: the most important
    first."""
    own = max((spec.priority for spec in members_of(view, row)), default=0)
    services = filter(None, map(view.service_named, row.services))
    return -max([own, *(priority_of(view, service) for service in services)]), -own, row.id
