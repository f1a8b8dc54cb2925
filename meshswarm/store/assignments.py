"""Tell an agent its assignments: its node's tasks with their specs, and its volume groups."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import chain

from attrs import Factory, evolve, frozen

from meshswarm.entry.services import route_ports
from meshswarm.formats import codec
from meshswarm.ids import Index, NodeId, ServiceId, TaskId
from meshswarm.model.entry import ENTRY
from meshswarm.model.host_data import fenced
from meshswarm.model.registry import NeededImage, images_needed
from meshswarm.model.service import ServiceSpec, TaskSpec
from meshswarm.model.task import DesiredState, Health, Task, TaskState
from meshswarm.model.volume import LostNode
from meshswarm.model.volume_group import GroupPeer, VolumeGroup
from meshswarm.store.commands import RegisterNode
from meshswarm.store.lookups.backups import rehearsed_by
from meshswarm.store.lookups.volume_groups import (
    has_moved,
    is_candidate,
    members_of,
    peers_of,
    sorted_groups,
    spare_epochs,
    volume_group_of,
)
from meshswarm.store.lookups.volumes import (
    kept_for,
    retains_unnamed,
    running_spec,
    unnamed_of_removed,
)
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, is_earlier
from meshswarm.store.view import Key, Table, View, task_order

# --- volume groups --------------------------------------------------------------------------------


@frozen(kw_only=True)
class GroupAssignment:
    """A volume group that a node owns, is a failover candidate for, or may have old data of."""

    row: VolumeGroup
    images: tuple[NeededImage, ...] = ()
    """The images that a standby needs for a takeover."""
    peers: tuple[GroupPeer, ...] = ()
    specs: Mapping[str, TaskSpec] = Factory(dict)
    """The services, by name, of which the node must check whether it could start them."""
    spare_epochs: tuple[int, ...] = ()
    """The epochs whose old data the node may delete when it needs the space."""


def group_assignments_of(view: View, node_id: NodeId) -> tuple[GroupAssignment, ...]:
    """Return the node's volume groups, by id."""
    found = []
    for row in sorted_groups(view):
        must_check = is_candidate(view, row, node_id)
        spare = spare_epochs(row, node_id) if node_id in view.nodes else ()
        if must_check or spare or row.concerns(node_id):
            members = members_of(view, row) if row.standby(node_id) else ()
            images = dict.fromkeys(image for spec in members for image in images_needed(spec.task))
            services = filter(None, map(view.service_named, row.services)) if must_check else ()
            specs = {service.spec.name: service.spec.task for service in services}
            given = GroupAssignment(row=row, images=tuple(images), peers=peers_of(view, row))
            found.append(evolve(given, specs=specs, spare_epochs=spare))
    return tuple(found)


# --- tasks ----------------------------------------------------------------------------------------


PART = 50
"""How many tasks one part of a change has. A part takes a millisecond to make and encode."""

_Sent = tuple[DesiredState, int, float | None, tuple[str, ...], str, tuple[int, ...]]
_Slots = tuple[tuple[ServiceId, int], ...]


@frozen(kw_only=True)
class SessionHello:
    """The request with which an agent opens its session."""

    registration: RegisterNode


@codec.stored_as(volume_group="volume_set")
@frozen(kw_only=True)
class Assignment:
    """One task of a node, with its spec."""

    task: Task
    spec: TaskSpec
    kept_volumes: tuple[str, ...] = ()
    """Volumes and paths that have held data on this node. The task waits if one of them is gone."""
    volume_group: str = ""
    """The volume group with volumes of the task, which starts only on that group's primary."""
    route_ports: tuple[int, ...] = ()
    """The ports of its routes. A container without a check starts until it listens on them."""


@codec.stored_as(volume_groups="volume_sets")
@frozen(kw_only=True)
class AssignmentChange:
    """One message of a session: first all assignments (`full`), then the changes.

    The agent stops and removes the tasks that a full set lacks or that `removed` names. They no
    longer belong to the node.
    """

    full: bool
    index: Index
    """The log index of the state from which this change was made."""
    upserts: tuple[Assignment, ...] = ()
    removed: tuple[TaskId, ...] = ()
    volume_groups: tuple[GroupAssignment, ...] | None = None
    """All groups of the node; None if they are as before, which in a `full` change means none."""
    retained: _Slots | None = None
    """The slots whose unnamed volumes stay on the node even without a task. None is as above."""


def assignments_of(view: View, node_id: NodeId) -> dict[TaskId, Assignment]:
    """Return the node's assignments, including dead tasks that are kept as history.

    LOST tasks are left out. They no longer belong to the node, even if it returns.
    """
    return {
        task.id: _assignment_of(view, task)
        for task in view.tasks_on(node_id)
        if _is_of(node_id, task)
    }


class SentAssignments:
    """Remembers which assignments the agent of one node has, to send only what has changed.

    Changes of the observed status alone are not sent, because the agent itself reported them.
    """

    def __init__(self, node_id: NodeId) -> None:
        self._node_id = node_id
        self._sent: dict[TaskId, _Sent] = {}
        self._groups: tuple[GroupAssignment, ...] = ()
        self._retained: _Slots = ()

    def all(self, view: View) -> AssignmentChange:
        """Return all assignments, as the first message of a session."""
        return _joined(list(self.all_in_parts(view)))

    def next(self, view: View, keys: Iterable[Key] | None) -> AssignmentChange | None:
        """Return the changes in a later view; None if nothing has changed.

        `keys` are the rows that differ in the later view; None if any row may differ.
        """
        change = _joined(list(self.next_in_parts(view, keys)))
        is_empty = not change.upserts and not change.removed and change.volume_groups is None
        return None if is_empty and change.retained is None else change

    def all_in_parts(self, view: View) -> Iterator[AssignmentChange]:
        """Yield all assignments in parts of at most `PART` tasks."""
        self._sent.clear()
        self._groups, self._retained = (), ()
        own = view.tasks_by_node.get(self._node_id, ())
        ordered = sorted(own, key=lambda task_id: task_order(view.tasks[task_id]))
        yield from self._parts(view, ordered, full=True, of_data=True)

    def next_in_parts(self, view: View, keys: Iterable[Key] | None) -> Iterator[AssignmentChange]:
        """Yield the changes in a later view in parts. If nothing has changed, all are empty."""
        concerned: Iterable[TaskId]
        if keys is None:
            own = view.tasks_by_node.get(self._node_id, ())
            concerned = chain(self._sent, (task_id for task_id in own if task_id not in self._sent))
        else:
            concerned = {TaskId(key) for table, key in keys if table is Table.TASKS}
        yield from self._parts(view, sorted(concerned), full=False, of_data=keys is None)

    def _parts(
        self, view: View, task_ids: Sequence[TaskId], *, full: bool, of_data: bool
    ) -> Iterator[AssignmentChange]:
        """Yield the changes of these tasks, in at least one part. `of_data` adds `retained`."""
        groups = group_assignments_of(view, self._node_id)
        first = self._part(view, task_ids[:PART], full=full)
        if of_data and (now := _retained_in(view).get(self._node_id, ())) != self._retained:
            first, self._retained = evolve(first, retained=now), now
        yield first if groups == self._groups else evolve(first, volume_groups=groups)
        self._groups = groups
        for start in range(PART, len(task_ids), PART):
            yield self._part(view, task_ids[start : start + PART], full=full)

    def _part(self, view: View, task_ids: Iterable[TaskId], *, full: bool) -> AssignmentChange:
        upserts: list[Assignment] = []
        removed: list[TaskId] = []
        for task_id in task_ids:
            task = view.tasks.get(task_id)
            if task is not None and _is_of(self._node_id, task):
                before = self._sent.get(task_id)
                if (now := _sent_of(view, task, before)) != before:
                    self._sent[task_id] = now
                    upserts.append(_assignment_of(view, task))
            elif self._sent.pop(task_id, None) is not None:
                removed.append(task_id)
        return AssignmentChange(
            full=full, index=view.index, upserts=tuple(upserts), removed=tuple(removed)
        )


_recent: tuple[View | None, dict[NodeId, _Slots]] = (None, {})
"""The last result of `_retained_in` after its view, for which all nodes ask in turn."""


def _retained_in(view: View) -> dict[NodeId, _Slots]:
    """Return the slots whose unnamed volumes stay without a task, by their nodes.

    Those are the slots of removed services, and those that a takeover may move or has moved.
    """
    global _recent
    if _recent[0] is not view:
        found: dict[NodeId, set[tuple[ServiceId, int]]] = {}
        for held in view.held_volumes.values():
            services = dict(held.unnamed_left)
            if held.unnamed_of and held.node_id and retains_unnamed(view, held):
                services[held.node_id] = held.unnamed_of
            for node_id, service_id in services.items():
                if service_id in view.services and held.slot.isdecimal():
                    found.setdefault(node_id, set()).add((service_id, int(held.slot)))
            slot = int(held.slot) if held.slot.isdecimal() else 0
            for node_id, service_id in unnamed_of_removed(view, held):
                if not is_earlier(view.nodes[node_id], WITH_SAFE_DEFAULTS):  # it cannot prune them
                    found.setdefault(node_id, set()).add((service_id, slot))
        _recent = view, {node_id: tuple(sorted(slots)) for node_id, slots in found.items()}
    return _recent[1]


def _joined(parts: Sequence[AssignmentChange]) -> AssignmentChange:
    """Join the parts of one change."""
    return evolve(
        parts[0],
        upserts=tuple(chain.from_iterable(part.upserts for part in parts)),
        removed=tuple(chain.from_iterable(part.removed for part in parts)),
    )


class Encoder:
    """Encodes a change part by part, so that no step takes long."""

    def __init__(self) -> None:
        self._full, self._index = False, Index(0)
        self._upserts: list[bytes] = []
        self._removed: list[bytes] = []
        self._groups: list[bytes] | None = None
        self._retained = b""

    def add(self, part: AssignmentChange) -> None:
        """Encode the next part."""
        self._full, self._index = part.full, part.index
        self._upserts += map(_encoded, part.upserts)
        self._removed += map(_encoded, part.removed)
        if part.volume_groups is not None:
            self._groups = list(map(_encoded, part.volume_groups))
        if part.retained is not None:
            self._retained = _encoded([list(pair) for pair in part.retained])

    def whole(self) -> bytes:
        """Return the encoded change, or no bytes if it is empty."""
        has_tasks = self._full or self._upserts or self._removed
        if not (has_tasks or self._retained or self._groups is not None):
            return b""
        fields = {
            "full": _encoded(self._full),
            "index": _encoded(self._index),
            "upserts": b"".join([codec.array_head(len(self._upserts)), *self._upserts]),
            "removed": b"".join([codec.array_head(len(self._removed)), *self._removed]),
        }
        if self._groups is not None:
            fields["volume_sets"] = b"".join([codec.array_head(len(self._groups)), *self._groups])
        if self._retained:
            fields["retained"] = self._retained
        pairs = ((codec.text(name), value) for name, value in fields.items())
        return b"".join([codec.map_head(len(fields)), *chain.from_iterable(pairs)])


def _encoded(value: object) -> bytes:
    return codec.dumps_in_order(codec.unstructure(value))


def _assignment_of(view: View, task: Task) -> Assignment:
    spec = running_spec(view, task)
    if task.hostname:
        spec = evolve(spec, options={**spec.options, "hostname": task.hostname})
    kept = kept_for(view, task) if spec.mounts and task.status.state < TaskState.STARTING else ()
    assignment = Assignment(
        task=task, spec=spec, kept_volumes=kept, volume_group=_group_id(view, task)
    )
    return evolve(assignment, route_ports=route_ports_of(view, task))


def _group_id(view: View, task: Task) -> str:
    row = volume_group_of(view, task)
    return "" if row is None else row.id


def concerns_all_nodes(before: View, after: View, changed: Iterable[Key]) -> bool:
    """Return whether these rows may change assignments whose tasks are as they were.

    That is so if a user has forgotten volumes, has removed a service with unnamed volumes, or has
    changed a route's port or how a service treats its data; and if a volume group, its images or
    its peers may have changed.
    """
    for table, key in changed:
        if table is Table.VOLUME_SETS or (table is Table.NODES and has_moved(before, after, key)):
            return True
        if table is Table.HELD_VOLUMES and key in before.held_volumes:
            held = after.held_volumes.get(key)
            if held is None or held.placed_at >= held.version:
                return True
        elif table is Table.SERVICES:
            old, new = (view.services.get(ServiceId(key)) for view in (before, after))
            if old and not new and _has_unnamed(after, old.id):
                return True
            if old and new and _data_rules(old.spec) != _data_rules(new.spec):
                return True
            if old and new and route_ports(old.spec) != route_ports(new.spec):
                return True
            if old and new and old.revision != new.revision and _is_in_group(after, new.spec):
                return True
    return False


def _has_unnamed(view: View, service_id: ServiceId) -> bool:
    return any(held.unnamed_of == service_id for held in view.held_volumes.values())


def _is_in_group(view: View, spec: ServiceSpec) -> bool:
    return any(spec.name in row.services for row in view.volume_sets.values())


def _data_rules(spec: ServiceSpec) -> tuple[LostNode, float | None]:
    return spec.on_lost_node, fenced(spec, spec.task).stop_after_s


def _is_of(node_id: NodeId, task: Task) -> bool:
    """Return whether the task belongs to the node. A task that was lost with its node does not."""
    return task.node_id == node_id and task.status.state is not TaskState.LOST


def _sent_of(view: View, task: Task, before: _Sent | None) -> _Sent:
    """Return the values whose changes are sent to the agent."""
    spec = running_spec(view, task)
    kept = before[3] if before else ()
    if spec.mounts and task.status.state < TaskState.STARTING:
        kept = kept_for(view, task)
    is_starting = task.status.state < TaskState.RUNNING or task.status.health is Health.STARTING
    ports = route_ports_of(view, task) if is_starting or before is None else before[5]
    return task.desired, task.revision, spec.stop_after_s, kept, _group_id(view, task), ports


def route_ports_of(view: View, task: Task) -> tuple[int, ...]:
    """Return the ports that the entry uses now. Labels can change them without a new revision."""
    service = view.services.get(task.service_id) if ENTRY in view.service_ids else None
    return () if service is None else route_ports(rehearsed_by(view, service.spec) or service.spec)
