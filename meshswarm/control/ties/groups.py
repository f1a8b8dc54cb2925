"""Find the group of a service in a view, and the nodes that have its data and its tasks."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from meshswarm.control.scheduling.filters import suits
from meshswarm.control.ties.finding import Group, groups_of
from meshswarm.ids import NodeId
from meshswarm.model.host_data import data_paths, is_shared
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.model.task import Task
from meshswarm.model.volume import LostNode, MountKind
from meshswarm.store.lookups.volumes import name_for, owner_of, places_of
from meshswarm.store.view import View

_recent: Sequence[tuple[object, object, object, Mapping[str, Group]]] = ()
"""The groups of the last few views, each after the three tables from which they follow. A pass asks
for them with every task, and these tables seldom change."""


def groups_in(view: View) -> Mapping[str, Group]:
    """Return the group of each service and job that has one, by its name."""
    global _recent
    for services, jobs, networks, found in _recent:
        if services is view.services and jobs is view.jobs and networks is view.networks:
            return found
    groups = groups_of(specs_in(view), view.networks.keys())
    found = {name: group for group in groups for name in group.names}
    _recent = ((view.services, view.jobs, view.networks, found), *_recent[:3])
    return found


def specs_in(view: View) -> list[ServiceSpec]:
    """Return the specs of all services and jobs. A job stands for its runs."""
    services = (one for one in view.services.values() if owner_of(view, one) == one.spec.name)
    return [*(one.spec for one in services), *(job.spec.service for job in view.jobs.values())]


def group_of(view: View, service: Service) -> Group | None:
    """Return the group whose node the service's tasks must have; None if they may run anywhere."""
    groups = groups_in(view)
    group = groups.get(owner_of(view, service)) if groups else None
    return None if group is None or obstacle(group, view.nodes.values()) else group


def suits_all(group: Group) -> Callable[[Node], bool]:
    """Return a function that tells whether a node meets the constraints of all members."""
    checks = [check for one in group.members if (check := suits(one.task)) is not None]
    return lambda node: all(check(node) for check in checks)


def obstacle(group: Group, nodes: Iterable[Node]) -> str:
    """Return which rule of its members forbids that the group runs on one node; "" if none does."""
    for spec in group.members:
        placement = spec.task.placement
        if 0 < placement.max_replicas_per_node < spec.replicas:
            return f"`max_replicas_per_node` spreads {spec.name} over several nodes"
        for rule in placement.affinities:
            is_other = rule.service != spec.name or spec.replicas > 1
            if rule.is_required and rule.is_apart and is_other and rule.service in group.names:
                return f"{spec.name} must keep apart from {rule.service}"
    if any(map(suits_all(group), nodes)):
        return ""
    rules = (f"{one.name}: {rule}" for one in group.members for rule in one.task.constraints)
    named = "; ".join(rules)
    return "no node suits all of them" + (f" ({named})" if named else "")


def data_of(view: View, group: Group) -> dict[NodeId, list[str]]:
    """Return the volumes and paths for which the members' first slots wait, by their nodes."""
    found: dict[NodeId, list[str]] = {}
    for spec in group.members:
        held = view.held_volumes.get(f"{spec.name}.1")
        used = _data_names(spec) if held is not None else set()
        for name, node_id in sorted(places_of(held).items()) if held is not None else ():
            node = view.nodes.get(node_id)
            is_lost = node is None or node.state is NodeState.DOWN
            is_given_up = is_lost and spec.on_lost_node is LostNode.EMPTY
            if name in used and not is_given_up and name not in found.get(node_id, ()):
                found.setdefault(node_id, []).append(name)
    return found or _unnamed_of(view, group)


def _unnamed_of(view: View, group: Group) -> dict[NodeId, list[str]]:
    """Return the first slots with unnamed volumes, by the nodes on which the group can stay."""
    found: dict[NodeId, list[str]] = {}
    for name in group.names:
        held = view.held_volumes.get(f"{name}.1")
        if held is None or held.node_id is None or held.unnamed_of not in view.services:
            continue
        node = view.nodes.get(held.node_id)
        if node is None or node.state is NodeState.DOWN or 0 < node.drain_by_ms <= view.clock_ms:
            continue
        if suits_all(group)(node):
            found.setdefault(node.id, []).append(held.key)
    return found


def _data_names(spec: ServiceSpec) -> set[str]:
    volumes = (one for one in spec.task.mounts if one.kind is MountKind.VOLUME)
    names = [one.source for one in volumes if one.source and not (one.external or is_shared(one))]
    names += data_paths(spec) if spec.on_lost_node is LostNode.WAIT else ()
    return {name_for(name, spec.name, "1") for name in names}


def tasks_in(view: View, group: Group) -> Iterator[Task]:
    """Yield all tasks of the members, also those that have ended."""
    for name in group.names:
        job, service_id = view.job_named(name), view.service_ids.get(name)
        ids = view.runs_by_job.get(job.id, ()) if job else [service_id] if service_id else ()
        yield from (view.tasks[one] for own in ids for one in view.tasks_by_service.get(own, ()))


def is_apart(view: View, task: Task) -> bool:
    """Return whether the task runs where its group cannot join it.

    That is so if the group's data is on another node, or a member's constraints exclude this one.
    """
    service, node = view.services.get(task.service_id), view.nodes.get(task.node_id or NodeId(""))
    if service is None or node is None or (group := group_of(view, service)) is None:
        return False
    data = data_of(view, group)
    return node.id not in data if data else not suits_all(group)(node)


def company_in_words(group: Group, name: str) -> str:
    """Return with which services a member runs on one node and why, as a part of a sentence."""
    others = [one for one in group.names if one != name]
    more = f" and {len(others) - 3} more" if len(others) > 3 else ""
    return f"runs with {', '.join(others[:3])}{more}, since they {group.reasons(name)}"
