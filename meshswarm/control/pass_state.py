"""Collect one pass's commands, and apply each to a copy of the view as soon as it is decided."""

from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from contextlib import contextmanager
from functools import cached_property

from attrs import Factory, define, evolve

from meshswarm.control.nodes.liveness import ALWAYS_MS
from meshswarm.control.scheduling.filters import BY_RUNTIME, first_refusal
from meshswarm.control.scheduling.loads import (
    Claim,
    Load,
    Loads,
    More,
    by_node,
    followed,
    load_of,
    more_of,
    part_of,
)
from meshswarm.control.services.idle_slots import GONE, IdleSlots, ServiceSlots, drained_nodes
from meshswarm.control.volumes.home import Home
from meshswarm.control.volumes.users import VolumeUsers
from meshswarm.errors import MeshswarmError
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.job import FireVerdict
from meshswarm.model.node import Node
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.task import DesiredState, Task, TaskState
from meshswarm.store.apply import carry_out, carry_out_all
from meshswarm.store.commands import (
    AssignTask,
    CreateTask,
    ForgetTask,
    LoseTask,
    RevertService,
    SetDesired,
    Simple,
)
from meshswarm.store.handlers.placements import place_tasks
from meshswarm.store.persistent_map import Map
from meshswarm.store.topics.jobs import DecideFire
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Key, Table, View

MAX_COMMANDS = 500
"""How many commands one pass makes; the next pass follows at once with the rest. Applying this many
keeps each manager's event loop busy for 10 ms."""

MAX_REFUSED = 10
"""How many refusals of the store a pass reports; further ones are usually alike."""


class PassState:
    """The view as it will be after the pass, and the commands that lead to it.

    A full pass takes no more commands and sets `is_full`; the service in progress must then be
    looked at again. Commands that the store refuses are reported, not proposed. `view` is changed
    in place, so what was read from it holds only until the next command.
    """

    leads_since_ms = -ALWAYS_MS
    """When this manager became the leader. `decide` sets it."""
    successors_first = False
    """Whether to place successors before handling what depends on the replaced tasks."""
    has_met_claims = False
    """Whether a claim has counted against a task in this pass."""
    _sorted_in = _filed_in = 0
    """How many of the written rows `_changed_on` and `_changed_of` cover."""
    _ready_in: Map[NodeId, Node] | None = None
    _drained_in: Map[NodeId, Node] | None = None

    def __init__(
        self,
        view: View,
        now_ms: int,
        *,
        kept: Kept | None = None,
        most: int = MAX_COMMANDS,
        replaceable: Set[TaskId] | None = None,
        spared: Set[ServiceId] = frozenset(),
    ) -> None:
        self.now_ms = now_ms
        self.commands: list[Simple] = []
        self.refused: list[str] = []
        self.is_full = False
        self.wake_at_ms: int | None = None
        self.revisit: set[Key] = set()
        self.replaced: set[TaskId] = set()
        """Tasks that this pass replaces only because their successors seemed to find a node."""
        self._replaceable, self._spared = replaceable, spared
        self.loads: dict[NodeId, Load] = {}
        """The loads of the nodes' tasks that were computed already."""
        self.nominated: dict[NodeId, dict[TaskId, Claim]] = {}
        """The claims of the waiting tasks for which this pass preempts others."""
        self.promised: set[TaskId] = set()
        """Those waiting tasks."""
        self.disturbed: set[ServiceId] = set()
        """Services to visit again: they are preempted, or their main container has a node."""
        self.without_offer: dict[tuple[ServiceId, int], set[NodeId]] = {}
        """The nodes on which a service cannot preempt, by the number of commands at that time."""
        self.reverted: set[ServiceId] = set()
        """Services whose spec this pass has changed. Their tasks are left to the next pass."""
        self.leaving: Mapping[str, Collection[ServiceId]] | None = None
        """Removed services that still have tasks, by the names of their dependencies; None if not
        computed yet."""
        self.group_home: tuple[object, Home] | None = None
        """The last home that was found for co-located services, after the values that led to it.
        All slots of a service ask for it in a row."""
        self.group_nodes: dict[str, tuple[object, NodeId]] = {}
        """Each group that runs somewhere, with its node, by the name of its first member."""
        self.before = view
        """The view at the start of the pass."""
        self._transaction = Transaction(view, view.index, view.term, now_ms)
        # The commands will be committed about now, so `now_ms` stands for their log time.
        self._most = most
        self._kept = Kept() if kept is None else kept
        self._slots: dict[ServiceId, tuple[ServiceSlots, int]] = {}
        self._drained: frozenset[NodeId] = frozenset()
        self._changed_on: dict[NodeId, set[TaskId]] = {}
        """The tasks that this pass has written, by node."""
        self._changed_of: dict[ServiceId, list[TaskId]] = {}
        """The same tasks by service, in the order of the writes."""
        self._ready: dict[RuntimeKind, list[Node]] = {}
        self._as_stopping: Mapping[TaskId, Task] = {}

    @property
    def view(self) -> View:
        """Return the view with this pass's commands applied."""
        return self._transaction.view

    @property
    def changed(self) -> frozenset[Key]:
        """Return the rows that the commands have changed."""
        return frozenset(self._transaction.changed)

    @property
    def volume_users(self) -> VolumeUsers:
        """Return the users of each volume."""
        return self._kept.volume_users

    @property
    def is_quiet(self) -> bool:
        """Return whether neither the last pass on this view nor this one has decided anything."""
        return self.before is self._kept.quiet_view and not self.commands

    def do(self, command: Simple) -> None:
        """Add this command to the pass. If the store refuses it, note the reason."""
        refusal = self._try(command)
        if refusal:
            self._refuse(refusal)

    def _try(self, command: Simple) -> str:
        """Add this command to the pass; return why the store refuses it, empty if it does not."""
        if self.commands_left <= 0:
            self.is_full = True
            return ""
        before = self.view.tasks.get(command.task_id) if isinstance(command, SetDesired) else None
        outcome = carry_out(self._transaction, command)
        if outcome.error is not None:
            return outcome.error.message
        self.commands.append(command)
        if before is not None:
            self._follow_stop(before)
        else:
            self._follow_load(command)
        return ""

    def do_each(self, commands: Sequence[SetDesired | ForgetTask]) -> None:
        """Add these commands one after the other, much faster than by calls of `do`."""
        taken = commands[: max(0, self.commands_left)]
        self.is_full |= len(taken) < len(commands)
        for command, result in zip(taken, carry_out_all(self._transaction, taken), strict=True):
            if isinstance(result, MeshswarmError):
                self._refuse(result.message)
            else:
                self.commands.append(command)
                self._follow_load(command)

    def _refuse(self, message: str) -> None:
        if len(self.refused) < MAX_REFUSED:
            self.refused.append(message)

    def do_all(
        self, commands: Sequence[CreateTask | AssignTask], loads: Mapping[NodeId, Load]
    ) -> None:
        """Add these commands, each of which creates or places a task; the pass must have space for
        all.

        `loads` are the resulting loads of the nodes, as far as the caller knows them.
        """
        assert len(commands) <= self.commands_left, (
            f"{len(commands)} commands, at most {self.commands_left}"
        )
        errors = place_tasks(self._transaction, commands)
        for error in errors:
            if error is not None:
                self._refuse(error.message)
        done = [command for command, error in zip(commands, errors, strict=True) if error is None]
        self.commands += done
        if len(done) == len(commands):
            for command in commands:
                if command.node_id not in loads:
                    self._follow_load(command)
            self.loads.update(loads)
        else:
            for command in commands:
                if command.node_id is not None:
                    self.loads.pop(command.node_id, None)

    @property
    def commands_left(self) -> int:
        """Return how many more commands this pass takes."""
        return self._most - len(self.commands)

    def end(self) -> None:
        """Take no more commands, as a full pass does. The next pass comes at once."""
        self._most, self.is_full = len(self.commands), True
        self.wake(self.now_ms)

    def revert(self, command: RevertService) -> None:
        """Roll a service back; the next pass, which comes at once, handles its tasks.

        A new task names the version of its service, and that is known only once this command is
        committed.
        """
        self.do(command)
        self.reverted.add(command.service_id)
        self.look_again(command.service_id, self.now_ms)

    def decide_fire(self, command: DecideFire) -> None:
        """Decide a job's scheduled run; the next pass, which comes at once, creates its tasks.

        If the store refuses the run, it is skipped: without a decision it would be due
        forever.
        """
        before = self.view.services
        refusal = self._try(command)
        if refusal:
            self.do(evolve(command, verdict=FireVerdict.SKIP, message=refusal))
        for run in self.view.runs_of(command.job_id):
            if run.service_id not in before:
                self.reverted.add(run.service_id)
                self.look_again(run.service_id, self.now_ms)

    def may_replace(self, task: Task) -> bool:
        """Return whether this pass may replace the task if its successor seems to find a node.

        After a first attempt at a pass, `decide` allows fewer tasks, or spares whole services.
        """
        is_replaceable = self._replaceable is None or task.id in self._replaceable
        return is_replaceable and task.service_id not in self._spared

    def stranded(self) -> frozenset[TaskId]:
        """Return the tasks in `replaced` whose successors have no node at the end of the pass.

        A task that was to leave its node is stranded too if its successor is no better off. So is
        a task whose successor was not created because the pass is full or has ended early.
        """
        rows = (self.view.tasks[task_id] for task_id in self.replaced if task_id in self.view.tasks)
        return frozenset(row.id for row in rows if self._is_stranded(row))

    def successors_of(self, replaced: Task) -> list[Task]:
        """Return the other live tasks in the task's numbered slot."""
        rows = self.slots_of(replaced.service_id).rows_of((replaced.slot,))
        return [task for task in rows if task.is_live and task.id != replaced.id]

    def _is_stranded(self, replaced: Task) -> bool:
        unhealthy = self.unhealthy_for(self.view.spec_of(replaced).task)
        left = unhealthy if replaced.node_id in unhealthy else {replaced.node_id}
        successors = self.successors_of(replaced)
        if not successors:  # a global task (slot 0) is replaced on its own node, so it is safe
            return self.is_full and replaced.slot > 0
        return any(
            task.node_id is None
            or (replaced.leaves and task.revision == replaced.revision and task.node_id in left)
            for task in successors
            if task.id not in self.promised
        )

    @cached_property
    def unhealthy_nodes(self) -> frozenset[NodeId]:
        """Return the nodes that get only tasks that fit nowhere else. A pass judges them first."""
        return frozenset(
            node.id for node in self.view.nodes.values() if node.conditions and node.is_unhealthy
        )

    def unhealthy_for(self, spec: TaskSpec) -> frozenset[NodeId]:
        """Return those of `unhealthy_nodes` whose conditions harm a task with this spec."""
        nodes = self.view.nodes
        return frozenset(
            node for node in self.unhealthy_nodes if nodes[node].is_unhealthy_for(spec.runtime)
        )

    def wake(self, at_ms: int) -> None:
        """Make another pass at this instant, even if no row changes."""
        self.wake_at_ms = at_ms if self.wake_at_ms is None else min(self.wake_at_ms, at_ms)

    def look_again(self, service_id: ServiceId, at_ms: int) -> None:
        """Look at this service again at this instant, even if no row changes."""
        self.wake(at_ms)
        self.revisit.add((Table.SERVICES, service_id))

    def is_due(self, service_id: ServiceId, at_ms: int) -> bool:
        """Return whether this instant has come. If it has not, look at the service again then."""
        if at_ms > self.now_ms:
            self.look_again(service_id, at_ms)
        return at_ms <= self.now_ms

    def load_of(self, node_id: NodeId) -> Load:
        """Return the load of the node's tasks. To judge by it, use `scheduling.occupancy`."""
        load = self.loads.get(node_id)
        if load is None:
            load = self.loads[node_id] = self._load_of_tasks(node_id)
        return load

    def hold(self, node_id: NodeId, task_id: TaskId, more: More) -> None:
        """Claim the node for a waiting task, for the rest of the pass."""
        claim = Claim(more.name, "by its priority", Load().claiming(more))
        self.nominated.setdefault(node_id, {})[task_id] = claim

    def held_on(self, node_id: NodeId) -> Collection[Claim]:
        """Return the claims that `hold` has made on the node."""
        return self.nominated.get(node_id, {}).values()

    def release(self, task_ids: Collection[TaskId]) -> None:
        """End the claims that `hold` has made for these tasks."""
        for claims in self.nominated.values():
            for task_id in claims.keys() & task_ids:
                del claims[task_id]

    def _load_of_tasks(self, node_id: NodeId) -> Load:
        """Return the load of the node's tasks: as it was before the pass, with this pass's changes.

        The cache never gets these changes, since they may not be committed.
        """
        before, touched = self.before, self._transaction.touched
        if self._sorted_in != len(touched):
            for changed_node, task_ids in by_node(
                before, self.view, touched[self._sorted_in :]
            ).items():
                self._changed_on.setdefault(changed_node, set()).update(task_ids)
            self._sorted_in = len(touched)
        load = self._kept.loads.of(self.before, node_id)
        if node_id not in self._changed_on:
            return load
        now = followed(load, before, self.view, self._changed_on[node_id])
        return load_of(self.view, node_id) if now is None else now

    def load_without(self, node_id: NodeId, task_ids: Collection[TaskId]) -> Load:
        """Return the node's load except for these tasks."""
        load = self.load_of(node_id).minus(part_of(self.view, node_id, task_ids))
        if load is None:
            return load_of(self.view, node_id, without=task_ids)
        for task_id in task_ids:
            if (task := self._as_stopping.get(task_id)) is not None and task.node_id == node_id:
                load = load.with_one_stopping(task.service_name, -1)
        return load

    @contextmanager
    def as_stopping(self, tasks: Collection[Task]) -> Iterator[None]:
        """Count these running tasks as stopping in all loads, while successors are placed."""
        placed = [(task.node_id, task) for task in tasks if task.node_id is not None]
        for node_id, task in placed:
            self.loads[node_id] = self.load_of(node_id).with_one_stopping(task.service_name)
        self._as_stopping = {task.id: task for task in tasks}
        try:
            yield
        finally:
            self._as_stopping = {}
            for node_id, _ in placed:
                self.loads.pop(node_id, None)

    def slots_of(self, service_id: ServiceId) -> ServiceSlots:
        """Return the service's slots as they are now."""
        nodes, written = self.view.nodes, self._written_of(service_id)
        if self._drained_in is not nodes:
            drained = drained_nodes(self.view)
            if drained != self._drained:
                self._slots.clear()
            self._drained_in, self._drained = nodes, drained
        known = self._slots.get(service_id)
        service = self.view.services.get(service_id)
        is_new = known is None or known[0].revision != (service.revision if service else GONE)
        seen = 0 if is_new or known is None else known[1]
        ids = written[seen:]
        if is_new or known is None:
            self._kept.resting.doubt(service_id, ids)
            slots = self._kept.resting.of(self.view, service_id, self._drained)
        else:
            slots = known[0]
            slots.look_at(self.view, ids)
        # This pass's commands may not be committed, so the next pass must read these rows again.
        self._kept.resting.doubt(service_id, ids)
        self._slots[service_id] = (slots, len(written))
        return slots

    def _written_of(self, service_id: ServiceId) -> list[TaskId]:
        touched = self._transaction.touched
        for key in (TaskId(key) for kind, key in touched[self._filed_in :] if kind is Table.TASKS):
            if task := self.view.tasks.get(key) or self.before.tasks.get(key):
                self._changed_of.setdefault(task.service_id, []).append(key)
        self._filed_in = len(touched)
        return self._changed_of.get(service_id, [])

    def candidates(self, spec: TaskSpec) -> Sequence[Node]:
        """Return the nodes that are ready for tasks of this runtime, in no order."""
        nodes = self.view.nodes
        if self._ready_in is not nodes:
            self._ready_in, self._ready = nodes, {}
        if spec.runtime not in self._ready:
            nothing = Load()
            self._ready[spec.runtime] = [
                node
                for node in nodes.values()
                if first_refusal(BY_RUNTIME, node, spec, nothing, "") is None
            ]
        return self._ready[spec.runtime]

    def _follow_stop(self, before: Task) -> None:
        """Update the load of the task's node after a change of the task's desired state."""
        self.release((before.id,))
        after, node_id = self.view.tasks[before.id], before.node_id
        load = None if node_id is None else self.loads.get(node_id)
        if node_id is None or load is None or after.status.state >= TaskState.COMPLETE:
            return
        if before.desired <= DesiredState.RUNNING < after.desired:
            self.loads[node_id] = load.with_one_stopping(before.service_name)

    def _follow_load(self, command: Simple) -> None:
        """Update the loads after a command. Only these commands place tasks or stop placed ones."""
        match command:
            case CreateTask() | AssignTask():
                if command.node_id is not None and command.node_id in self.loads:
                    task = self.view.tasks[command.task_id]
                    more = more_of(self.view.spec_of(task).task, task.service_name)
                    load = self.loads[command.node_id]
                    self.loads[command.node_id] = load.plus(more, command.devices)
            case LoseTask() | SetDesired():
                self.release((command.task_id,))
                node_id = self.view.tasks[command.task_id].node_id
                if node_id is not None:
                    self.loads.pop(node_id, None)
            case _:
                return


@define
class Kept:
    """Results that were computed from rows, and hold while these rows are unchanged. They alter no
    decision."""

    loads: Loads = Factory(Loads)
    resting: IdleSlots = Factory(IdleSlots)
    volume_users: VolumeUsers = Factory(VolumeUsers)
    quiet_view: View | None = None
    """The view of the last pass, if that pass has decided nothing."""
