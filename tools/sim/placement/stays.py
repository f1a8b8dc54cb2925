"""Judge that nothing leaves a service down that could have stayed where it was.

A slot that runs has a right to its place. It keeps that right while it is stopped, and loses it
only for a reason that a user would accept: a changed spec, a lost or drained node, or a higher
priority. At rest, each slot with such a right must run, on whichever node.
"""

from collections.abc import Iterator

from attrs import evolve, frozen

from meshswarm.ids import NodeId
from meshswarm.model.node import Availability
from meshswarm.model.task import Reason, Task
from meshswarm.model.volume_group import TakeoverKind, VolumeGroup
from tools.sim.placement.capacity import (
    Apps,
    Need,
    fits,
    leaders_of,
    may_outrank,
    need_of_task,
    needs_on,
    unit_of,
)
from tools.sim.placement.cluster import Cluster
from tools.sim.placement.story import App

_ON_STANDBY = "was preempted when it fitted on its standby"


@frozen(kw_only=True)
class _Right:
    """A slot's right to a place."""

    task: Task
    """The last task that ran."""
    need: Need
    node_id: NodeId
    neighbours: frozenset[Need]
    """The slots that had a place on the node when the right arose."""
    apps: tuple[App | None, ...]
    """The slot's service and its leaders, as they were deployed then."""
    data_on: NodeId | None
    """The node with the data of the slot, or of a leader."""
    members: tuple[str, ...]
    """The services of the slot's volume group then."""
    how: str = "could have stayed on"


class Stays:
    """The rights of all slots."""

    def __init__(self, cluster: Cluster, apps: Apps) -> None:
        self._cluster, self._apps = cluster, apps
        self._rights: dict[str, _Right] = {}

    def watch(self) -> None:
        """Bring the rights up to date. Call this after each change of the cluster."""
        cluster, view = self._cluster, self._cluster.view
        present = {node_id: needs_on(view, node_id) for node_id in cluster.hosts}
        serving = {_key(task): task for task in cluster.running() if task.is_live}
        followed = {key: self._follow(right, present) for key, right in self._rights.items()}
        ended = {(x.need.service, x.node_id) for k, x in self._rights.items() if not followed[k]}
        self._rights = {
            key: right
            for key, right in followed.items()
            if right and not any((x, right.node_id) in ended for x in self._leaders(right.task))
        }
        settled = [task for task in serving.values() if self._is_settled(task)]
        places = {(task.service_name, task.node_id) for task in settled}
        for key, task in serving.items():
            node_id, old = task.node_id, self._rights.get(key)
            assert node_id is not None
            if task in settled and all((x, node_id) in places for x in self._leaders(task)):
                entitled = (x.need for x in self._rights.values() if x.node_id == node_id)
                row = self._volume_group_of(task)
                self._rights[key] = _Right(
                    task=task,
                    need=need_of_task(view, task),
                    node_id=node_id,
                    neighbours=frozenset((*present[node_id], *entitled)),
                    apps=self._deployed(task),
                    data_on=self._data_on(task),
                    members=row.services if row else (),
                )
            elif old is not None and old.node_id != node_id:
                del self._rights[key]

    def objections(self) -> Iterator[str]:
        """Yield a sentence for each slot that is down against its right. The cluster is at rest."""
        cluster = self._cluster
        running = {_key(task) for task in cluster.running()}
        for key, right in sorted(self._rights.items()):
            if key not in running and not {right.node_id, right.data_on} & cluster.off_since.keys():
                new = [
                    x for x in needs_on(cluster.view, right.node_id) if x not in right.neighbours
                ]
                taken = f", where {' and '.join(map(str, new))} came later" if new else ""
                yield f"{right.need} is down, but {right.how} {right.node_id}{taken}"

    def _follow(self, right: _Right, present: dict[NodeId, list[Need]]) -> _Right | None:
        """Return what has become of a right; None if it has ended."""
        task, cluster = right.task, self._cluster
        if right.apps != self._deployed(task) or not self._is_open(right.node_id, task):
            return None
        is_off = right.node_id in cluster.off_since or right.data_on in cluster.off_since
        if is_off and not (self._volume_of(task) and right.node_id == right.data_on):
            return None
        if (data_on := self._data_on(task)) != right.data_on:
            return self._after_move(evolve(right, data_on=data_on), present)
        latest = cluster.view.tasks.get(task.id, task)
        is_preempted = latest.ending is Reason.PREEMPTED and task.ending is not Reason.PREEMPTED
        if is_preempted and any(may_outrank(self._apps, x, task.service_name) for x in self._apps):
            return self._on_standby(evolve(right, task=latest), present)
        there = present[right.node_id]
        if right.need in there:
            return right
        first = [x for x in there if x in right.neighbours or self._comes_first(x, right)]
        return (
            right if self._fits(right, right.node_id, first) else self._on_standby(right, present)
        )

    def _after_move(self, right: _Right, present: dict[NodeId, list[Need]]) -> _Right | None:
        """Move the right with the data. If the slot cannot run there, it should have stayed."""
        row, target = self._volume_group_of(right.task), right.data_on
        if target is None or (
            row and row.last_switch and row.last_switch.kind is TakeoverKind.LOST
        ):
            return None
        if not self._fits(right, target, present[target]):
            return right
        neighbours = frozenset(present[target])
        return evolve(right, node_id=target, neighbours=neighbours, how="was moved to")

    def _on_standby(self, right: _Right, present: dict[NodeId, list[Need]]) -> _Right | None:
        """Give a displaced database a right to its only standby, if its whole unit fits there."""
        row, name = self._volume_group_of(right.task), right.need.service
        if row is None or len(row.standbys) != 1 or unit_of(self._apps, name) != {name}:
            return None
        if not self._apps[name].standby:
            return None  # its volume is about to leave the group
        node_id = row.standbys[0].node_id
        node = self._cluster.view.nodes[node_id]
        is_able = (
            node.availability is Availability.ACTIVE and node_id not in self._cluster.off_since
        )
        is_able &= not row.policy.streams or row.stream.sync == node_id
        if (
            not is_able
            or right.node_id != row.primary
            or not self._fits(right, node_id, present[node_id])
        ):
            return None
        neighbours = frozenset(present[node_id])
        return evolve(right, node_id=node_id, neighbours=neighbours, how=_ON_STANDBY)

    def _fits(self, right: _Right, node_id: NodeId, present: list[Need]) -> bool:
        """Return whether the slot can run on the node, with its unit's other slots that ran."""
        unit, host = unit_of(self._apps, right.need.service), self._cluster.hosts[node_id]
        beside = (x.need for x in self._rights.values() if x.task.node_id == right.task.node_id)
        needs = {right.need, *(need for need in beside if need.service in unit)}
        has_paths = host.has_path or not any(self._apps[x.service].needs_path for x in needs)
        return has_paths and fits(host, needs, present)

    def _comes_first(self, other: Need, right: _Right) -> bool:
        """Return whether the other slot may take the place. Replicas of a service are alike, and
        a database comes before the other users of its volume, and before the members of its group
        that have no standby of their own. On a standby, any database may."""
        name, app = right.need.service, self._apps.get(other.service)
        is_open = right.how == _ON_STANDBY or (app and app.volume == self._volume_of(right.task))
        is_open = is_open or (other.service in right.members and not self._apps[name].standby)
        is_database = bool(app and app.standby and is_open)
        return other.service == name or is_database or may_outrank(self._apps, other.service, name)

    def _is_settled(self, task: Task) -> bool:
        """Return whether the task is as its user wants it, on a node that the user wants to use."""
        view = self._cluster.view
        service = view.services.get(task.service_id)
        if service is None or task.node_id is None or task.slot > service.spec.replicas:
            return False
        return view.spec_of(task).task == service.spec.task and self._is_open(task.node_id, task)

    def _is_open(self, node_id: NodeId, task: Task) -> bool:
        """Return whether the task may stay. A database leaves a drained node only for a standby."""
        is_active = self._cluster.view.nodes[node_id].availability is Availability.ACTIVE
        app = self._apps.get(task.service_name)
        return is_active or bool(app and app.standby and not self._leaders(task))

    def _leaders(self, task: Task) -> list[str]:
        return sorted(leaders_of(self._apps, task.service_name))

    def _deployed(self, task: Task) -> tuple[App | None, ...]:
        return tuple(map(self._apps.get, (task.service_name, *self._leaders(task))))

    def _volume_of(self, task: Task) -> str:
        return next((app.volume for app in self._deployed(task) if app and app.volume), "")

    def _data_on(self, task: Task) -> NodeId | None:
        return self._cluster.holder_of(volume) if (volume := self._volume_of(task)) else None

    def _volume_group_of(self, task: Task) -> VolumeGroup | None:
        volume, rows = self._volume_of(task), self._cluster.view.volume_sets.values()
        return next((row for row in rows if volume in row.names), None)


def _key(task: Task) -> str:
    return f"{task.service_name}.{task.slot or task.node_id}"
