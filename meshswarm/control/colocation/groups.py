"""Find the group of a service in a view, and the nodes that have its data and its tasks."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from operator import attrgetter, is_
from typing import cast

from meshswarm.control.colocation.finding import ColocatedGroup, groups_of
from meshswarm.control.scheduling.filters import suits
from meshswarm.control.scheduling.loads import fixed_ports
from meshswarm.ids import NodeId
from meshswarm.model.host_data import data_paths, is_shared, may_run_apart, most_replicas
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.model.task import Reason, Task, TaskState
from meshswarm.model.volume import HeldVolumes, LostNode, MountKind
from meshswarm.store.lookups.ports import PortUsers
from meshswarm.store.lookups.restored import awaits_restore
from meshswarm.store.lookups.volumes import (
    RESTORED,
    name_for,
    names_on,
    owner_of,
    places_of,
    rows_with,
    slot_order,
)
from meshswarm.store.view import View

_LACKING = (Reason.NETWORK_FAILED, Reason.MOUNT_FAILED)
"""The reasons with which a node rejects a task because it lacks a network or a path."""

_recent: Sequence[tuple[object, object, object, Mapping[str, ColocatedGroup]]] = ()
"""A cache of the groups in the last few views, with the three tables that determine them. A pass
asks for the groups with every task, and these tables seldom change."""


def groups_in(view: View) -> Mapping[str, ColocatedGroup]:
    """Return the group of each service and job that has one, by its name."""
    global _recent
    for services, jobs, networks, found in _recent:
        if services is view.services and jobs is view.jobs and networks is view.networks:
            return found
    groups = groups_of(specs_in(view), view.networks.keys())
    found = {name: group for group in groups for name in group.names}
    _recent = ((view.services, view.jobs, view.networks, found), *_recent[:3])
    return found


def all_groups(view: View) -> list[ColocatedGroup]:
    """Return each group once."""
    return [group for name, group in groups_in(view).items() if name == group.names[0]]


def _kept[T](
    group: ColocatedGroup, key: str, tables: tuple[object, ...], compute: Callable[[], T]
) -> T:
    """Return the last result for this key, or compute it if one of the tables has changed."""
    known = group.known.get(key)
    if known is None or not all(map(is_, known[0], tables, strict=False)):
        known = group.known[key] = tables, compute()
    return cast("T", known[1])


def specs_in(view: View) -> list[ServiceSpec]:
    """Return the specs of all services and jobs. A job stands for its runs."""
    services = (
        service
        for service in view.services.values()
        if owner_of(view, service) == service.spec.name
    )
    lasting = (service.spec for service in services if not service.spec.task.is_one_off)
    return [*lasting, *(job.spec.service for job in view.jobs.values())]


def group_of(view: View, service: Service) -> ColocatedGroup | None:
    """Return the group whose node the service's tasks must have; None if they may run anywhere.

    A service that may not run on the group's node gets None, so that it can run elsewhere.
    """
    groups = groups_in(view)
    group = groups.get(owner_of(view, service)) if groups else None
    if group is None or conflict_of(group) or not (common := common_nodes(view, group)):
        return None
    if (suited := suits(service.spec.task)) is None:
        return group
    rows = map(view.nodes.get, data_of(view, group) or common)
    return group if any(node is None or suited(node) for node in rows) else None


def common_nodes(view: View, group: ColocatedGroup) -> frozenset[NodeId]:
    """Return the nodes that suit all members, ignoring members that no node suits."""

    def compute() -> frozenset[NodeId]:
        checks = filter(None, (suits(member.task) for member in group.members))
        each = ({node.id for node in view.servers() if check(node)} for check in checks)
        return frozenset(view.nodes).intersection(*filter(None, each))

    return _kept(group, "nodes", (view.nodes,), compute)


def suits_all(group: ColocatedGroup) -> Callable[[Node], bool]:
    """Return a function that tells whether a node meets the constraints of all members."""
    checks = [check for member in group.members if (check := suits(member.task)) is not None]
    return lambda node: all(check(node) for check in checks)


def obstacle(group: ColocatedGroup, nodes: Iterable[Node]) -> str:
    """Return which rule of its members forbids that the group runs on one node; "" if none does."""
    if conflict := conflict_of(group):
        return conflict
    if any(map(suits_all(group), nodes)):
        return ""
    rules = (
        f"{member.name}: {rule}" for member in group.members for rule in member.task.constraints
    )
    named = "; ".join(rules)
    return "no node suits all of them" + (f" ({named})" if named else "")


def conflict_of(group: ColocatedGroup) -> str:
    """Return why the members' tasks cannot share any node; "" if they can."""
    return _kept(group, "conflict", (), lambda: next(_conflicts(group), ""))


def _conflicts(group: ColocatedGroup) -> Iterator[str]:
    lasting = [
        member for member in group.members if most_replicas(member) and not member.mode.is_job
    ]
    names, ports = set(group.names), PortUsers(lasting)
    for spec in group.members:
        placement, most = spec.task.placement, most_replicas(spec)
        if 0 < placement.max_replicas_per_node < most:
            yield f"`max_replicas_per_node` spreads {spec.name} over several nodes"
        for rule in placement.affinities:
            is_other = rule.service != spec.name or most > 1
            if rule.is_required and rule.is_apart and is_other and rule.service in names:
                yield f"{spec.name} must keep apart from {rule.service}"
    for spec in lasting:
        for port in fixed_ports(spec.task):
            if most_replicas(spec) > 1:
                yield f"each replica of {spec.name} needs port {port.published} of its host"
            for other in (service for service, _ in ports.of(port) if service is not spec):
                yield f"{spec.name} and {other.name} both need port {port.published} of their host"


def data_of(view: View, group: ColocatedGroup) -> Mapping[NodeId, Sequence[str]]:
    """Return the volumes and paths for which the members' slots wait, by their nodes."""
    tables = view.held_volumes, view.nodes, view.services, view.clock_ms
    return _kept(group, "data", tables, lambda: _data_of(view, group))


def _data_of(view: View, group: ColocatedGroup) -> dict[NodeId, list[str]]:
    places = [
        (name, node_id)
        for spec in group.members
        for slot in map(str, range(1, max(1, spec.replicas if group.volumes else 1) + 1))
        if (held := view.held_volumes.get(f"{spec.name}.{slot}")) is not None
        for name, node_id in sorted(places_of(held).items())
        if name in _data_names(spec, slot) - group.volumes and _waits_for(view, spec, node_id)
    ]
    common = ((name, on) for name in sorted(group.volumes) for on in _nodes_with(view, group, name))
    found: dict[NodeId, list[str]] = {}
    for name, node_id in dict.fromkeys((*common, *places)):
        found.setdefault(node_id, []).append(name)
    return found or _unnamed_of(view, group)


def _waits_for(view: View, spec: ServiceSpec, node_id: NodeId) -> bool:
    """Return whether the service needs its data on this node, and may not start empty."""
    node = view.nodes.get(node_id)
    is_lost = node is None or node.state is NodeState.DOWN
    return spec.on_lost_node is LostNode.WAIT or not is_lost or awaits_restore(view, node_id)


def _nodes_with(view: View, group: ColocatedGroup, volume: str) -> list[NodeId]:
    """Return the nodes that have a volume of several tasks: one at most, unless it is split.

    If no slot waits for the volume, its last user counts. That may be a removed service or a
    restore.
    """

    def node_of(row: HeldVolumes) -> NodeId:
        return places_of(row)[volume]

    users = {spec.name: spec for spec in group.members if volume in _data_names(spec, "1")}
    rows = sorted(rows_with(view, volume), key=slot_order)
    waiting = {name for name, spec in users.items() if spec.on_lost_node is LostNode.WAIT}
    if own := [row for row in rows if row.service in waiting]:
        return list(dict.fromkeys(map(node_of, own)))
    rows = [
        row
        for row in rows
        if (row.slot.isdecimal() or row.slot == RESTORED)
        and (row.service in users or not _has_volumes_apart(view, row))
        and any(_waits_for(view, spec, node_of(row)) for spec in users.values())
    ]
    return [node_of(max(rows, key=attrgetter("placed_at")))] if rows else []


def _has_volumes_apart(view: View, held: HeldVolumes) -> bool:
    service = view.service_named(held.service)
    return service is not None and may_run_apart(service.spec)


def _unnamed_of(view: View, group: ColocatedGroup) -> dict[NodeId, list[str]]:
    """Return the first slots with unnamed volumes, by the nodes on which the group can stay."""
    found: dict[NodeId, list[str]] = {}
    for name in group.names:
        held = view.held_volumes.get(f"{name}.1")
        if held is None or held.node_id is None or held.unnamed_of not in view.services:
            continue
        node = view.nodes.get(held.node_id)
        if node is None or node.state is NodeState.DOWN or 0 < node.drain_by_ms <= view.clock_ms:
            continue
        if node.id in common_nodes(view, group):
            found.setdefault(node.id, []).append(held.key)
    return found


def _data_names(spec: ServiceSpec, slot: str) -> set[str]:
    volumes = (mount for mount in spec.task.mounts if mount.kind is MountKind.VOLUME)
    names = [
        mount.source
        for mount in volumes
        if mount.source and not (mount.external or is_shared(mount))
    ]
    names += data_paths(spec) if spec.on_lost_node is LostNode.WAIT else ()
    return {name_for(name, spec.name, slot) for name in names}


def node_being_left(view: View, group: ColocatedGroup) -> Node | None:
    """Return a node that a member's task must leave, while it could still write the first data.

    If other tasks started elsewhere meanwhile, the volume would be split.
    """
    for spec in group.members if group.volumes else ():
        has_data = not group.volumes.isdisjoint(_data_names(spec, "1"))
        for task in tasks_named(view, spec.name) if has_data else ():
            node = view.nodes.get(task.node_id or NodeId(""))
            if node is None or node.state is NodeState.DOWN or task.status.state.is_terminal:
                continue
            if task.leaves or not task.is_live or node.availability is Availability.DRAIN:
                return node
    return None


def has_own_part(view: View, group: ColocatedGroup, name: str, slot: int, node_id: NodeId) -> bool:
    """Return whether the member's slot has used one of the group's common volumes on this node."""
    held = view.held_volumes.get(f"{name}.{slot}")
    return held is not None and not group.volumes.isdisjoint(names_on(held, node_id))


def tasks_in(view: View, group: ColocatedGroup) -> Iterator[Task]:
    """Yield all tasks of the members, also those that have ended."""
    for name in group.names:
        yield from tasks_named(view, name)


def tasks_named(view: View, name: str) -> Iterator[Task]:
    """Yield all tasks of the service, or of the runs of the job, with this name."""
    job, service_id = view.job_named(name), view.service_ids.get(name)
    ids = view.runs_by_job.get(job.id, ()) if job else [service_id] if service_id else ()
    yield from (
        view.tasks[task_id] for own in ids for task_id in view.tasks_by_service.get(own, ())
    )


def rejections(view: View, name: str) -> dict[NodeId, int]:
    """Return the nodes that have rejected the member as it is now, and do not run it.

    Each node comes with the time of the rejected task. A network or a path may exist on one node
    only, so the member tries one node after another.
    """
    found: dict[NodeId, int] = {}
    for task in rejected_tasks(view, name):
        if task.node_id is not None and not _has_its_networks_now(view, task, task.node_id):
            found[task.node_id] = max(found.get(task.node_id, 0), task.created_at_ms)
    working = _running_on(view, name) if found else set()
    return {node_id: at_ms for node_id, at_ms in found.items() if node_id not in working}


def rejected_tasks(view: View, name: str) -> Iterator[Task]:
    """Yield the tasks of the member's present revision that lacked a network or a path."""
    for task in tasks_named(view, name):
        is_rejected = task.status.state is TaskState.REJECTED and task.status.reason in _LACKING
        service = view.services.get(task.service_id) if is_rejected else None
        if service is not None and task.revision == service.revision:
            yield task


def _has_its_networks_now(view: View, rejected: Task, node_id: NodeId) -> bool:
    """Return whether other tasks have since started on the node in all networks of the task."""
    if rejected.status.reason is not Reason.NETWORK_FAILED:
        return False
    rows = (view.tasks[task_id] for task_id in view.tasks_by_node.get(node_id, ()))
    later = (task for task in rows if (task.status.started_at_ms or 0) > rejected.status.since_ms)
    there = {use.name for task in later for use in view.spec_of(task).task.networks}
    return all(use.name in there for use in view.spec_of(rejected).task.networks)


def _meeting_point(view: View, group: ColocatedGroup) -> NodeId | None:
    """Return where the group meets after its members have tried different nodes; else None."""

    def compute() -> NodeId | None:
        if not any(task for name in group.names for task in rejected_tasks(view, name)):
            return None
        running = (t for t in tasks_in(view, group) if t.is_live and t.is_healthy and not t.leaves)
        counts = Counter(t.node_id for t in running if t.node_id and _is_open(view, t.node_id))
        return min(counts, key=lambda node_id: (-counts[node_id], node_id), default=None)

    return _kept(group, "meeting point", (view.tasks, view.nodes), compute)


def _is_open(view: View, node_id: NodeId) -> bool:
    node = view.nodes[node_id]
    is_active = node.availability is Availability.ACTIVE and not node.is_shutting_down
    return node.state is NodeState.READY and is_active and not node.is_unhealthy


def _running_on(view: View, name: str) -> set[NodeId]:
    live = (task for task in tasks_named(view, name) if task.is_live)
    return {t.node_id for t in live if t.node_id and t.status.state is TaskState.RUNNING}


def _given_up(view: View, group: ColocatedGroup) -> set[NodeId]:
    """Return the nodes that rejected a member, if it now runs on a node that rejected no member."""

    def compute() -> set[NodeId]:
        lacking = {name: nodes for name in group.names if (nodes := rejections(view, name))}
        bad = {node_id for nodes in lacking.values() for node_id in nodes}
        services = (name for name in lacking if name in view.service_ids)
        return bad if any(_running_on(view, name) - bad for name in services) else set()

    return _kept(group, "given up", (view.tasks,), compute)


def is_apart(view: View, task: Task) -> bool:
    """Return whether the task runs where its group cannot join it.

    That is so if the group's data is on another node, if a member cannot run on this one, or if
    the members have started on different nodes while they looked for a network or path.
    If the data is on several nodes, no move can join the group.
    """
    service, node = view.services.get(task.service_id), view.nodes.get(task.node_id or NodeId(""))
    if service is None or node is None or (group := group_of(view, service)) is None:
        return False
    if has_own_part(view, group, task.service_name, task.slot, node.id):
        return False
    data = data_of(view, group)
    if data:
        return len(data) == 1 and node.id not in data
    common, given_up = common_nodes(view, group), _given_up(view, group)
    if node.id not in common or node.id in given_up:
        return True
    target = _meeting_point(view, group) if task.is_healthy else None
    if target is None or target == node.id or target not in common or target in given_up:
        return False
    return target not in rejections(view, task.service_name)


def company_in_words(group: ColocatedGroup, name: str) -> str:
    """Return with which services a member runs on one node and why, as a part of a sentence."""
    others = [other for other in group.names[:4] if other != name]
    more = f" and {len(group.names) - 4} more" if len(group.names) > 4 else ""
    company = ", ".join(others[:3]) or "its other replicas"
    return f"runs with {company}{more}, since they {group.reasons(name)}"
