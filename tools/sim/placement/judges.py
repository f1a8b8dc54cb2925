"""Judge takeovers, explanations and capacity, by what a user can see of the cluster."""

from collections import defaultdict
from collections.abc import Iterator

from attrs import frozen

from meshswarm.ids import NodeId
from meshswarm.model.node import Availability, NodeState
from meshswarm.model.task import Reason
from meshswarm.model.volume import MountKind
from meshswarm.model.volume_group import CopyState
from meshswarm.reports.problems.volume_groups import findings
from meshswarm.reports.why import why
from meshswarm.store.lookups.volume_groups import sorted_groups
from meshswarm.store.lookups.volumes import places_of
from tools.sim.placement.capacity import (
    Apps,
    Need,
    excess,
    fits,
    may_outrank,
    need_of,
    needs_on,
    unit_of,
)
from tools.sim.placement.cluster import Cluster


def overcommitted(cluster: Cluster) -> Iterator[str]:
    """Yield a sentence for each node whose tasks take more than it has."""
    for node_id, host in cluster.hosts.items():
        needs = needs_on(cluster.view, node_id)
        if too_much := excess(host, needs):
            yield f"{', '.join(map(str, needs))} take {too_much} on {node_id}"


def split(cluster: Cluster) -> Iterator[str]:
    """Yield a sentence for each volume that tasks use, or have used, on two nodes."""
    view, nodes = cluster.view, defaultdict[str, set[str]](set)
    for task in cluster.running():
        for mount in view.spec_of(task).task.mounts:
            if mount.kind is MountKind.VOLUME:
                nodes[str(mount.source)].add(str(task.node_id))
    for held in view.held_volumes.values():
        for name, node_id in places_of(held).items():
            nodes[name].add(node_id)
    for name in sorted(name for name in nodes if len(nodes[name]) > 1):
        yield f"{name} has different files on {' and '.join(sorted(nodes[name]))}"


@frozen(kw_only=True)
class Promise:
    """The report that a copy can take over."""

    primary: NodeId
    services: tuple[str, ...]
    """The volume group's services that run."""
    standbys: dict[NodeId, list[Need]]
    """The nodes with a copy that is in sync, and their tasks."""


def promises(cluster: Cluster) -> Iterator[Promise]:
    """Yield a promise for each group with a copy in sync, of which `status` reports no problem."""
    view, running = cluster.view, cluster.running()
    for row in sorted_groups(view):
        there = {task.service_name for task in running if task.node_id == row.primary}
        services = tuple(name for name in row.services if name in there)
        whole = [standby.node_id for standby in row.standbys if standby.state is CopyState.WHOLE]
        found = (finding for name in services for finding in findings(view, cluster.now_ms, name))
        if (
            services
            and whole
            and not any(finding.is_trouble and not finding.is_loss for finding in found)
        ):
            standbys = {node_id: needs_on(view, node_id) for node_id in whole}
            yield Promise(primary=row.primary, services=services, standbys=standbys)


def broken(cluster: Cluster, apps: Apps, promise: Promise) -> Iterator[str]:
    """Yield a sentence if the loss of the primary, and nothing else, has left a service down."""
    running = {task.service_name for task in cluster.running()}
    newcomers = [
        need.service
        for node_id, before in promise.standbys.items()
        for need in needs_on(cluster.view, node_id)
        if need not in before and need.service not in promise.services
    ]
    if any(may_outrank(apps, other, name) for other in newcomers for name in promise.services):
        return
    if down := [name for name in promise.services if name not in running]:
        copy = f"the copy on {' and '.join(promise.standbys)} was reported as able to take over"
        yield (
            f"{' and '.join(down)} stayed down after the loss of {promise.primary}, although {copy}"
        )


def misexplained(cluster: Cluster, *, is_at_rest: bool) -> Iterator[str]:
    """Yield a sentence if `why` says that a node could take a task that the scheduler refuses."""
    view = cluster.view
    waits = (
        (Reason.NO_SUITABLE_NODE, Reason.NODE_DOWN) if is_at_rest else (Reason.NO_SUITABLE_NODE,)
    )
    for service in sorted(view.services.values(), key=lambda service: service.spec.name):
        for slot in why(view, service, cluster.now_ms).slots:
            able = [node for node, reasons in slot.refusals.items() if not reasons]
            if able and slot.reason in waits:
                name = f"{service.spec.name}.{slot.slot}"
                yield f"`why` says that {able[0]} could take {name}, which waits: {slot.message}"


def needlessly_waiting(cluster: Cluster, apps: Apps) -> Iterator[str]:
    """Yield a sentence if a task without data or bonds waits at rest, although a node is free.

    A node does not count as free if it has data or a copy for a unit of which a service is down.
    """
    view, running = cluster.view, {task.service_name for task in cluster.running()}
    units = (unit_of(apps, name) for name in apps if name not in running)
    volumes = {apps[name].volume for unit in units for name in unit} - {""}
    rows = (row for row in view.volume_sets.values() if volumes & row.volumes)
    kept = {*map(cluster.holder_of, volumes), *(x.node_id for row in rows for x in row.standbys)}
    nodes = (node for node in view.sorted_nodes() if node.availability is Availability.ACTIVE)
    free = [node.id for node in nodes if node.state is NodeState.READY and node.id not in kept]
    for task_id in sorted(task_id for waiting in view.unplaced.values() for task_id in waiting):
        task = view.tasks[task_id]
        app, spec = apps.get(task.service_name), view.spec_of(task).task
        if app is None or app.volume or unit_of(apps, app.name) != {app.name}:
            continue
        if app.sidecar_of or app.affinity or spec != app.spec().task:
            continue
        need = need_of(app.name, task.slot, spec)
        for node_id in (node_id for node_id in free if app.only_on in ("", node_id)):
            present = needs_on(view, node_id)
            is_new = all(str(other) != str(need) for other in present)
            if is_new and fits(cluster.hosts[node_id], [need], present):
                yield f"{need} fits on {node_id}, but waits: {task.status.message}"
