"""Find the services that the cluster cannot bring back by itself.

`ways_out` says what helps.
"""

from collections.abc import Iterator

from attrs import evolve, frozen

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.nowhere import why_nowhere
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.control.standby.prospects import prospect_of
from meshswarm.control.standby.takeovers import Wait, wait_of
from meshswarm.control.volumes.homes import home_of
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.formats.text_codes import GONE_FROM
from meshswarm.formats.wording import count, listed
from meshswarm.ids import NodeId
from meshswarm.model.service import Service
from meshswarm.model.task import Reason, Task
from meshswarm.reports.explain import standby as standby
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.standby import group_among
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import kept_for
from meshswarm.store.view import Table, View

TABLES: tuple[Table, ...] = tuple(
    dict.fromkeys((*standby.TABLES, *backups.TABLES, Table.NODE_POOLS))
)
"""The tables from which outages and their ways out are derived."""


@frozen(kw_only=True)
class Outage:
    """A service with replicas that wait for a person. The details are those of the first one."""

    service: str
    node_id: NodeId
    """The node that is lost, or from which the data is gone."""
    data: tuple[str, ...] = ()
    """The volumes and paths for which the replica waits; empty if it waits only for a node."""
    cause: str
    since_ms: int
    missing: int = 1
    desired: int = 1
    is_restoring: bool = False

    @property
    def is_total(self) -> bool:
        """Return whether no replica is left."""
        return self.missing == self.desired

    @property
    def state(self) -> str:
        """Return the words after `SERVICE is`."""
        how = "down" if self.is_total else f"{count(self.missing, 'replica')} short"
        return f"{how} until {'the restore ends' if self.is_restoring else 'you act'}"

    def __str__(self) -> str:
        return f"{self.service} is {self.state}: {self.cause}"


def outages(view: View) -> Iterator[Outage]:
    """Yield all outages, by the names of their services. This looks at every task."""
    doubted = {task.service_id for task in view.tasks.values() if _may_wait(view, task)}
    services = (service for service in view.sorted_services() if service.id in doubted)
    return filter(None, (outage_of(view, service) for service in services))


def outage_of(view: View, service: Service) -> Outage | None:
    """Return the outage of a service; None if it runs, or if the cluster is bringing it back."""
    if service.spec.mode.is_job or backups.is_trial(service):
        return None
    slots = slots_wanted(view, service)
    tasks = [slot.live for slot in slots if slot.live and _may_wait(view, slot.live)]
    if not tasks:
        return None
    state = PassState(view, view.clock_ms)
    found = [one for task in tasks if (one := _without_data(state, service, task))]
    if not found:
        return _without_node(state, tasks) if len(tasks) == len(slots) else None
    first = found[0]
    is_restoring = any(
        first.node_id == (row.replaces or row.node_id) and {*row.names} & {*first.data}
        for row in backups.restores_under_way(view)
        if row.swaps and not row.failure
    )
    return evolve(first, missing=len(found), desired=len(slots), is_restoring=is_restoring)


def _may_wait(view: View, task: Task) -> bool:
    has_no_node = task.node_id is None or is_lost(view, task.node_id)
    return (has_no_node or task.status.reason is Reason.MOUNT_FAILED) and task.is_live


def _without_data(state: PassState, service: Service, task: Task) -> Outage | None:
    """Return the outage of a replica whose data is on a lost node, or is gone from its node."""
    view, node_id, since_ms = state.view, task.node_id, task.status.since_ms or task.created_at_ms
    if node_id is not None and not is_lost(view, node_id):
        said = task.status.message  # only the text tells `DataGone` from other failed mounts
        data = tuple(name for name in kept_for(view, task) if GONE_FROM.format(name=name) in said)
        where = f"gone from {name_of(view, node_id)}"
    else:
        home = home_of(state, service, task.slot, view.spec_of(task).task)
        places = home.places if home is not None and home.is_firm else ()
        lost = {
            name: min(on) for name, on in places if all(is_lost(view, node_id) for node_id in on)
        }
        if not lost:
            return None
        node_id = min(lost.values())
        data = tuple(name for name, on in lost.items() if on == node_id)
        if _is_taken_over(view, data, node_id):
            return None
        node = view.nodes.get(node_id)
        where = f"on {name_of(view, node_id)}, which {'is down' if node else 'was removed'}"
        since_ms = node.since_ms if node else since_ms
    if not data:
        return None
    cause = f"{listed(data, most=3)} {'is' if len(data) == 1 else 'are'} {where}"
    name = service.spec.name
    return Outage(service=name, node_id=node_id, data=data, cause=cause, since_ms=since_ms)


def _is_taken_over(view: View, data: tuple[str, ...], node_id: NodeId) -> bool:
    """Return whether a standby takes the data over without anybody's word."""
    row = group_among(view, data, (node_id,))
    if row is not None and row.takeover is not None:
        is_lost_primary = row.takeover.target is None and not row.is_seized
        waits = is_lost_primary and wait_of(view, row, row.takeover) not in (Wait.OFFER, None)
        return not waits or standby.is_deputised(view, row)
    return row is not None and not prospect_of(view, row).command


def _without_node(state: PassState, tasks: list[Task]) -> Outage | None:
    """Return the outage of a service whose tasks are all on lost nodes, and fit no other node."""
    view, first = state.view, tasks[0]
    node, spec = view.nodes.get(first.node_id or NodeId("")), view.spec_of(first).task
    if node is None or not all(task.node_id and is_lost(view, task.node_id) for task in tasks):
        return None
    if view.node_pools or spec.main_service is not None:
        return None  # a pool may bring a node, and a sidecar comes back with its main container
    if first.slot and not why_nowhere(state, spec, first.service_name):
        return None
    return Outage(
        service=first.service_name,
        node_id=node.id,
        cause=f"{node.name} is down, and no other node fits the service",
        since_ms=node.since_ms,
        missing=len(tasks),
        desired=len(tasks),
    )
