"""Put the copies of volume groups into words. The view needs `TABLES`."""

from meshswarm.control.standby.candidates import takers_of
from meshswarm.control.standby.capacity import lack_on_primary
from meshswarm.control.standby.leaving import is_failing
from meshswarm.control.standby.prospects import prospect_of, without_capacity
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.formats.wording import listed, size, span
from meshswarm.model.node import NodeState
from meshswarm.model.standby import CopyState, Standby, VolumeGroup
from meshswarm.model.standby_messages import CopyStatus, Statuses
from meshswarm.model.task import TaskState
from meshswarm.store.lookups.standby import why_cannot_start
from meshswarm.store.lookups.volume_transfers import name_of, tasks_using
from meshswarm.store.view import Table, View

TABLES = (
    *(Table.NODES, Table.SERVICES, Table.JOBS, Table.RUNS, Table.NETWORKS),
    *(Table.HELD_VOLUMES, Table.VOLUME_SETS, Table.TASKS, Table.REVISIONS, Table.ROLLOUTS),
    Table.VOLUME_TRANSFERS,
)


def is_deputised(view: View, row: VolumeGroup) -> bool:
    """Return whether the primary's node stays stopped, while its standbys still hear its deputy."""
    primary, takers = view.nodes.get(row.primary), takers_of(view, row)
    if primary is None or not primary.restart_ms or primary.is_shutting_down or not takers:
        return False
    if row.stream.sync is not None or row.may_have_other_writer:
        return False
    is_open = row.takeover is not None and row.is_lost and not row.takeover.is_accepted
    return is_open and not row.is_seized and all(standby.offer is None for standby in takers)


def if_silent(view: View, row: VolumeGroup) -> str:
    """Return the future of a task whose volume group is on a silent node."""
    if is_deputised(view, row):
        return "it keeps running while its node is stopped"
    if is_lost(view, row.primary) or without_capacity(view, row):
        return str(prospect_of(view, row))
    if row.policy.streams and not has_sync(view, row):
        return f"it waits for that node, because no copy of {row.title} that is up is synchronous"
    if takers := takers_in_words(view, row):
        return f"if it stays silent, the standby on {takers} takes over"
    return f"it waits for that node, because no other that is up has a copy of {row.title} in sync"


def takers_in_words(view: View, row: VolumeGroup) -> str:
    """Return the nodes that could take the volume group over: `b or c`."""
    return listed(
        sorted(name_of(view, standby.node_id) for standby in takers_of(view, row)), " or "
    )


def has_sync(view: View, row: VolumeGroup) -> bool:
    """Return whether the synchronous copy is among those that could take over."""
    return any(standby.node_id == row.stream.sync for standby in takers_of(view, row))


def _awaits_database(view: View, row: VolumeGroup) -> bool:
    """Return whether no copy can be made, because PostgreSQL does not fit or fails to start."""
    if not row.policy.streams:
        return False
    states = (task.status.state for task in tasks_using(view, row.primary, row.names))
    is_down = TaskState.RUNNING not in states
    return bool(lack_on_primary(view, row)) or (is_down and is_failing(view, row))


def copy_state(view: View, row: VolumeGroup, standby: Standby) -> str:
    """Return the words that follow "the copy"."""
    if standby.obstacle:
        return "is stuck"
    if standby.state is not CopyState.COPYING:
        return f"is {row.state_in_words(standby)}"
    if _awaits_database(view, row):
        return "cannot be made until PostgreSQL runs again"
    return "is under way, and cannot take over yet"


def copies_in_lines(view: View, row: VolumeGroup, statuses: Statuses) -> list[str]:
    """Return the node, the state and the lag of each copy."""
    lines = [
        _line(view, row, standby, statuses.get((row.id, standby.node_id)))
        for standby in row.standbys
    ]
    return lines or ["no copy"]


def _line(view: View, row: VolumeGroup, standby: Standby, status: CopyStatus | None) -> str:
    more = "lag unknown"
    if standby.node_id in view.nodes and (
        why_unhealthy := view.nodes[standby.node_id].why_unhealthy
    ):
        return f"{name_of(view, standby.node_id)} unhealthy: {why_unhealthy}"
    if standby.state is CopyState.COPYING and _awaits_database(view, row):
        return f"{name_of(view, standby.node_id)} waits until PostgreSQL runs"
    if status is None and is_lost(view, standby.node_id):
        return f"{name_of(view, standby.node_id)} gets no writes, node is down"
    if status is None:
        more = "no answer"
    elif standby.state is CopyState.COPYING:
        more = f"{size(status.received_bytes)} received"
    elif status.lag_ms is not None:
        more = f"lag {span(status.lag_ms)}"
    said = f"{name_of(view, standby.node_id)} {row.state_in_words(standby)}"
    said += "" if row.policy.streams and more.startswith("lag") else f", {more}"
    primary = view.nodes.get(row.primary)
    if primary and primary.state is NodeState.SUSPECT and row.stream.sync and not row.services:
        said += f" when {primary.name} was last heard"
    return ", ".join(
        filter(None, (said, standby.obstacle, why_cannot_start(view, row, standby.node_id)))
    )
