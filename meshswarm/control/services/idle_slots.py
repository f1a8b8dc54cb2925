"""Track which slots of a service need no look until one of their rows changes.

A slot is *at rest* while its only task is meant to run, may keep its node and has the current
revision. Without a rollout no controller would change such a slot. It may have a few ended tasks
too, as every slot has after a node was lost. A pass builds and judges only the other slots, so its
cost follows the size of the change, not the number of replicas.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from itertools import chain, islice
from operator import itemgetter

from meshswarm.control.ordered_set import Ordered
from meshswarm.control.services.scale_down import FinishedSlots, Surplus
from meshswarm.control.services.slots import Slot, slots_of
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.node import Availability
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.task import DesiredState, Reason, Task, TaskState
from meshswarm.store.view import Key as Changed
from meshswarm.store.view import Table, View

HISTORY = 5
"""How many ended tasks of each slot are kept for users to see. A restart policy that counts more
attempts keeps more."""

Key = tuple[int, str]
"""A slot's number, and in a global service its node."""


GONE = 0
"""The revision number of a removed service. All tasks of such a service must be removed."""


WaitKey = tuple[int, str]
"""A task's revision and message."""


class ServiceSlots:
    """One service's slots, grouped by what they need.

    The groups are: slots at rest; slots whose only task waits for a node; slots with another
    revision that wait for their turn in a rollout; finished slots; slots that are being removed;
    and *restless* slots, which are all others.
    """

    def __init__(
        self,
        revision: int,
        drained: frozenset[NodeId],
        rows: dict[TaskId, Task],
        is_job: bool = False,
    ) -> None:
        self.revision, self.drained, self.is_job = revision, drained, is_job
        """The groups depend on the revision, the drained nodes and the mode. If one of them
        changes, the service gets a new object."""
        self._rows = rows
        """The tasks by id. The services share this map."""
        self._slots: dict[Key, set[TaskId]] = {}
        self._restless = Ordered[Key]()
        self._ended = Ordered[Key]()
        """Slots with ended tasks that may have to be forgotten."""
        self._waiting: defaultdict[WaitKey, Ordered[Key]] = defaultdict(Ordered)
        """Slots whose only task waits for a node, by the task's revision and message."""
        self.left = Ordered[int]()
        """Numbers of the slots that are being removed. New slots may reuse them."""
        self.surplus = Surplus()
        """The slots that are not being removed, in the order in which to scale them down."""
        self.outdated = Ordered[int]()
        """Numbers of the slots that work at another revision and wait for their turn."""
        self.never_begun = Ordered[int]()
        """Numbers of the slots whose task has another revision and no node yet."""
        self.settled: set[int] = set()
        """Numbers of the slots at rest that no rollout has to watch any more."""
        self._unsettled = Ordered[int]()
        """Numbers of the slots at rest that a rollout may still have to watch."""
        self.finished = FinishedSlots()
        self._superseded = Ordered[Key]()
        """A job's slots with tasks of earlier runs that have to be stopped or forgotten."""
        self._settled_by: UpdatePolicy | None = None
        self._free_from = 1
        """All slots below this number have a task."""

    @property
    def waiting(self) -> int:
        """Return how many slots wait for a node."""
        return sum(map(len, self._waiting.values()))

    @property
    def under_way(self) -> int:
        """Return how many slots are at rest or wait for a node."""
        return len(self._unsettled) + len(self.settled) + self.waiting

    def first_under_way(self, most: int) -> list[Slot]:
        """Return some of the slots that are at rest or wait for a node, `most` at most."""
        waiting = (number for keys in self._waiting.values() for number, _ in keys)
        return self.numbered(islice(chain(self._unsettled, self.settled, waiting), most))

    def superseded(self, most: int) -> list[Slot]:
        """Return a job's first slots with tasks of earlier runs to remove, `most` at most."""
        return self._of(self._superseded.first(most))

    def others(self) -> list[Slot]:
        """Return the restless slots, in order."""
        return slots_of(self.restless_rows())

    def numbered(self, numbers: Iterable[int]) -> list[Slot]:
        """Return the slots with these numbers, in order."""
        return slots_of(self.rows_of(numbers))

    def first_others(self, most: int) -> list[Slot]:
        """Return the first restless slots, `most` at most."""
        return self._of(self._restless.first(most))

    def ended(self, most: int) -> list[Slot]:
        """Return the first slots with ended tasks that may have to be forgotten, `most` at most."""
        return self._of(self._ended.first(most))

    def rows_of(self, numbers: Iterable[int]) -> list[Task]:
        """Return the tasks of the slots with these numbers."""
        found = (self._slots.get((number, ""), ()) for number in numbers)
        return [self._rows[task_id] for members in found for task_id in members]

    def restless_rows(self) -> list[Task]:
        """Return the tasks of the restless slots, in the order of the slots."""
        return [self._rows[task_id] for key in self._restless for task_id in self._slots[key]]

    @property
    def waiting_revisions(self) -> list[int]:
        """Return the revisions of the tasks that wait for a node."""
        return sorted({revision for revision, _ in self._waiting})

    def waiting_rows(
        self, revision: int, most: int, *, unless_told: str | None = None
    ) -> list[Task]:
        """Return the first `most` tasks of a revision that wait for a node, in the order of their
        slots.

        Tasks whose message is `unless_told` are left out.
        """
        groups = [
            members.first(most)
            for (number, message), members in self._waiting.items()
            if number == revision and message != unless_told
        ]
        first = sorted(chain.from_iterable(groups))[:most]
        rows = [self._rows[task_id] for key in first for task_id in self._slots[key]]
        return [row for row in rows if not row.status.state.is_terminal]

    def settle(self, policy: UpdatePolicy, is_settled: Callable[[Task], bool]) -> Iterable[int]:
        """Find the slots at rest that a rollout by this policy need not watch; return the
        others."""
        if policy != self._settled_by:
            for number in sorted(self.settled):
                self._unsettled.add(number)
            self.settled, self._settled_by = set(), policy
        for number in list(self._unsettled):
            tasks = self.rows_of((number,))
            is_alone = sum(task.revision == self.revision for task in tasks) == 1
            if is_alone and all(is_settled(task) for task in tasks if task.is_live):
                self._unsettled.discard(number)
                self.settled.add(number)
        return self._unsettled

    def everyone(self) -> list[Slot]:
        """Return all slots, in order."""
        return self._of(self._slots)

    def free(self, most: int) -> Iterator[int]:
        """Return the numbers from 1 to `most` that no slot has, in order."""
        while (self._free_from, "") in self._slots:
            self._free_from += 1
        return (n for n in range(self._free_from, most + 1) if (n, "") not in self._slots)

    def look_first(self, view: View, service_id: ServiceId) -> None:
        """Read all rows of the service for the first time."""
        tasks, slots = view.tasks, self._slots
        rows = {i: tasks[i] for i in view.tasks_by_service.get(service_id, ())}
        self._rows.update(rows)
        for task_id, task in rows.items():
            key = (task.slot, "") if task.slot else _key_of(task)
            if key in slots:
                slots[key].add(task_id)
            else:
                slots[key] = {task_id}
        # Two sorts by plain values are several times faster than one by pairs.
        for key in sorted(sorted(slots, key=itemgetter(1)), key=itemgetter(0)):
            self._judge(view, key, slots[key])

    def look_at(self, view: View, task_ids: Iterable[TaskId]) -> None:
        """Read these rows of the service again, and move their slots to the right groups."""
        touched: set[Key] = set()
        new: set[Key] = set()
        for task_id in task_ids:
            before, task = self._rows.get(task_id), view.tasks.get(task_id)
            if before is task and task is not None:
                continue
            if before is not None and self._waiting:
                self._forget_waiting(_key_of(before), before)
            if before is not None and (task is None or _key_of(task) != _key_of(before)):
                self._slots[_key_of(before)].discard(task_id)
                touched.add(_key_of(before))
            if task is None:
                self._rows.pop(task_id, None)
                continue
            self._rows[task_id] = task
            key = _key_of(task)
            if key not in self._slots:
                self._slots[key] = set()
                new.add(key)
            self._slots[key].add(task_id)
            touched.add(key)
        for key in touched:
            members = self._slots[key]
            if key not in new:
                self._leave_all(key)
            if members:
                self._judge(view, key, members)
            else:
                del self._slots[key]
                self.surplus.drop(key[0])
                self.left.discard(key[0])
                self._free_from = min(self._free_from, key[0] or self._free_from)

    def _leave_all(self, key: Key) -> None:
        """Remove the slot from the groups."""
        if self._waiting:
            for task_id in self._slots[key]:
                self._forget_waiting(key, self._rows[task_id])
        self._restless.discard(key)
        self._ended.discard(key)
        self.outdated.discard(key[0])
        self.never_begun.discard(key[0])
        self.settled.discard(key[0])
        self._unsettled.discard(key[0])
        self.finished.discard(key[0])
        self._superseded.discard(key)

    def forget(self) -> None:
        """Drop the rows of these slots from the shared map."""
        for members in self._slots.values():
            for task_id in members:
                self._rows.pop(task_id, None)

    def _of(self, keys: Iterable[Key]) -> list[Slot]:
        return slots_of(self._rows[task_id] for key in keys for task_id in self._slots[key])

    def _judge(self, view: View, key: Key, members: set[TaskId]) -> None:
        """Put a slot that is in no group into its group."""
        tasks = [self._rows[task_id] for task_id in members]
        if len(tasks) == 1 and self._add_plain(key, tasks[0]):
            return
        is_left = self._note_use(key[0], tasks)
        self._note_ended(key, tasks)
        if self.is_job and any(t.revision != self.revision and not _is_going(t) for t in tasks):
            self._superseded.add(key)
        if is_left:
            return
        if self.revision == GONE:
            is_idle = all(map(_is_going, tasks))
        else:
            is_idle = bool(key[0]) and (
                self.finished.add(view, tasks) or self._add_live(key, tasks)
            )
        if not is_idle:
            self._restless.add(key)

    def _add_plain(self, key: Key, task: Task) -> bool:
        """Put a slot with one task into its group, if that task is current and meant to run.

        Returns whether it is. Nearly all slots are like this, so they skip the other checks.
        """
        number, state = key[0], task.status.state
        is_current = task.revision == self.revision != GONE
        if not (number and is_current and task.is_live):
            return False
        self.left.discard(number)
        self.surplus.put(number, task.node_id if state is TaskState.RUNNING else None)
        if not self._add_live(key, [task]):
            self._restless.add(key)
        return True

    def _add_live(self, key: Key, tasks: list[Task]) -> bool:
        """Put the slot into the group of its live task; return whether there is such a group."""
        left = self._left(tasks)
        if left is None:
            return False
        if self._is_at_rest(left):
            self._unsettled.add(key[0])
        elif self._waits_for_rollout(left, tasks):
            self.outdated.add(key[0])
        elif self._only_waits(left, tasks):
            self._waiting[_wait_key(left)].add(key)
            if left.revision != self.revision:
                self.never_begun.add(key[0])
        else:
            return False
        return True

    def _note_ended(self, key: Key, tasks: list[Task]) -> None:
        """Note whether the slot has ended tasks to forget."""
        least = 0 if self.revision == GONE else HISTORY
        over = [task for task in tasks if task.status.state.is_terminal]
        if len(over) > least or any(task.desired is DesiredState.REMOVE for task in over):
            self._ended.add(key)

    def _note_use(self, number: int, tasks: list[Task]) -> bool:
        """Note where the slot's task runs; return whether the slot is being removed."""
        if not number or self.revision == GONE:
            return False
        if all(task.desired is DesiredState.REMOVE for task in tasks):
            self.surplus.drop(number)
            self.left.add(number)
            return True
        self.left.discard(number)
        live = tasks[0] if len(tasks) == 1 else slots_of(tasks)[0].live
        is_running = live is not None and live.is_live and live.status.state is TaskState.RUNNING
        self.surplus.put(number, live.node_id if live is not None and is_running else None)
        return False

    def _forget_waiting(self, key: Key, task: Task) -> None:
        """Note that the slot, which had this row, no longer waits with this message."""
        members = self._waiting.get(_wait_key(task))
        if members is not None:
            members.discard(key)
            if not members:
                del self._waiting[_wait_key(task)]

    def _left(self, tasks: list[Task]) -> Task | None:
        """Return the slot's only task, apart from up to `HISTORY` ended ones; None if there are
        more."""
        if len(tasks) > 1:
            left = [task for task in tasks if not _is_history(task, self.is_job)]
            if len(left) != 1 or len(tasks) - 1 > HISTORY:
                return None
            tasks = left
        return tasks[0]

    def _is_at_rest(self, task: Task) -> bool:
        return task.revision == self.revision and self._may_stay(task)

    def _waits_for_rollout(self, task: Task, tasks: list[Task]) -> bool:
        """Return whether the slot has a healthy task of another revision, and never had one of the
        current revision. Only a rollout changes such a slot."""
        return task.is_healthy and self._may_stay(task) and not self._has_tried(tasks)

    def _has_tried(self, tasks: list[Task]) -> bool:
        """Return whether the slot has had a task of the current revision."""
        return any(task.revision == self.revision for task in tasks)

    def _may_stay(self, task: Task) -> bool:
        """Return whether the task is meant to run and may keep its node."""
        return (
            task.node_id is not None
            and task.desired is DesiredState.RUNNING
            and task.status.state < TaskState.COMPLETE
            and task.node_id not in self.drained
            and not task.leaves
        )

    def _only_waits(self, task: Task, tasks: list[Task]) -> bool:
        """Return whether the slot only waits for a node.

        A slot does not count if a rollout stopped an older task that had a node (see
        `rollouts.turns.is_out_of_reach`).
        """
        if task.revision == self.revision:
            is_quiet = all(
                other.node_id is None or other.revision == self.revision for other in tasks
            )
        else:
            is_quiet = not self._has_tried(tasks)
        return (
            is_quiet
            and task.node_id is None
            and task.desired is DesiredState.RUNNING
            and task.status.state < TaskState.COMPLETE
            and task.status.reason is not Reason.WAITS_FOR_ROOM
        )


class IdleSlots:
    """The slots of all services as last seen, including removed services that still have tasks.

    The cost of a pass must not grow with the number of tasks, so only rows that may have changed
    are read again.
    """

    def __init__(self) -> None:
        self._rows: dict[TaskId, Task] = {}
        self._known: dict[ServiceId, ServiceSlots] = {}
        self._unsure: dict[ServiceId, set[TaskId]] = {}
        """Tasks whose rows may have changed, for the services in `_known`."""

    def note_changes(self, view: View, changed: frozenset[Changed] | None) -> None:
        """Note that a newer view has replaced the last one, and which rows may differ (None:
        all)."""
        if changed is None:
            self.forget()
            return
        touched: set[ServiceId] = set()
        for table, name in changed:
            task_id = TaskId(name)
            if table is Table.TASKS:
                task = view.tasks.get(task_id) or self._rows.get(task_id)
                if task is not None:
                    self.doubt(task.service_id, (task_id,))
                    touched.add(task.service_id)
            elif table is Table.SERVICES:
                touched.add(ServiceId(name))
        if len(self._known) > len(view.services) + len(view.tasks_by_service):
            touched.update(self._known)  # a task that a pass has deleted leads to no service
        for service_id in touched.intersection(self._known):
            if service_id not in view.services and service_id not in view.tasks_by_service:
                self._known.pop(service_id).forget()
                self._unsure.pop(service_id, None)

    def forget(self) -> None:
        """Drop the slots of all services."""
        self._known, self._rows, self._unsure = {}, {}, {}

    def doubt(self, service_id: ServiceId, task_ids: Iterable[TaskId]) -> None:
        """Read these rows again when the service's slots are asked for next."""
        if service_id in self._known:
            self._unsure.setdefault(service_id, set()).update(task_ids)

    def of(self, view: View, service_id: ServiceId, drained: frozenset[NodeId]) -> ServiceSlots:
        """Return the service's slots as they are in the view. `drained` are the drained nodes."""
        service = view.services.get(service_id)
        revision = service.revision if service is not None else GONE
        is_job = service is not None and service.spec.mode.is_job
        known, basis = self._known.get(service_id), (revision, drained, is_job)
        unsure = self._unsure.pop(service_id, ())
        if known is not None and (known.revision, known.drained, known.is_job) == basis:
            known.look_at(view, unsure)
            return known
        if known is not None:
            known.forget()
        known = self._known[service_id] = ServiceSlots(revision, drained, self._rows, is_job)
        known.look_first(view, service_id)
        return known


def _wait_key(task: Task) -> WaitKey:
    return (task.revision, task.status.message)


def _is_going(task: Task) -> bool:
    """Return whether the task is being removed and has not ended yet."""
    return task.desired is DesiredState.REMOVE and not task.status.state.is_terminal


def drained_nodes(view: View) -> frozenset[NodeId]:
    """Return the nodes that a user has drained."""
    nodes = view.nodes.values()
    return frozenset(node.id for node in nodes if node.availability is Availability.DRAIN)


def _key_of(task: Task) -> Key:
    return (task.slot, "" if task.slot else task.node_id or "")


def _is_history(task: Task, is_job: bool) -> bool:
    """Return whether the task has ended and no decision needs it.

    Placement needs failed tasks, and a job needs its completed ones.
    """
    state = task.status.state
    is_failure = state in (TaskState.FAILED, TaskState.REJECTED)
    is_needed = is_failure or (is_job and state is TaskState.COMPLETE)
    return state.is_terminal and not is_needed and task.desired is not DesiredState.REMOVE
