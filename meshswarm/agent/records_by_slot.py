"""Index the records of tasks that affect each other, and split large changes into parts. Pure.

Tasks affect each other if they are in the same slot, or share a network, processes or memory. The
index also has the tasks of the HTTP entry, those with `stop_after`, and unassigned ones.
"""

from collections.abc import Iterator

from attrs import evolve

from meshswarm.agent.task_record import Records, TaskRecord
from meshswarm.ids import ServiceId, TaskId
from meshswarm.model.entry import ENTRY
from meshswarm.model.task import DesiredState
from meshswarm.store.assignments import Assignment, AssignmentChange

Place = tuple[ServiceId, int]


class Slots:
    """An index of records, so that no task has to search through all others."""

    def __init__(self) -> None:
        self._tasks: dict[Place | None, dict[TaskId, None]] = {}
        self._places: dict[TaskId, Place | None] = {}
        self._main_tasks: dict[TaskId, TaskId] = {}
        self._sidecars: dict[TaskId, dict[TaskId, None]] = {}
        self.of_entry: set[TaskId] = set()
        """The tasks of the HTTP entry."""
        self.leased: set[TaskId] = set()
        """The tasks with `stop_after`."""
        self.unassigned: set[TaskId] = set()
        """The tasks without an assignment."""

    def put(self, record: TaskRecord) -> None:
        """Note the task's slot, and the task whose network, processes or memory it shares."""
        if self._places.get(record.task_id, ()) != record.place:
            self.drop(record.task_id)
            self._places[record.task_id] = record.place
            self._tasks.setdefault(record.place, {})[record.task_id] = None
        if record.main is not None and record.task_id not in self._main_tasks:
            self._main_tasks[record.task_id] = record.main
            self._sidecars.setdefault(record.main, {})[record.task_id] = None
        self._ungroup(record.task_id)
        if record.assignment is None:
            self.unassigned.add(record.task_id)
            return
        if record.assignment.task.service_name == ENTRY:
            self.of_entry.add(record.task_id)
        if record.assignment.spec.stop_after_s:
            self.leased.add(record.task_id)

    def _ungroup(self, task_id: TaskId) -> None:
        for group in (self.of_entry, self.leased, self.unassigned):
            group.discard(task_id)

    def drop(self, task_id: TaskId) -> None:
        """Forget a task."""
        self._ungroup(task_id)
        if task_id in self._places:
            place = self._places.pop(task_id)
            del self._tasks[place][task_id]
            if not self._tasks[place]:
                del self._tasks[place]
        main = self._main_tasks.pop(task_id, None)
        if main is not None:
            del self._sidecars[main][task_id]
            if not self._sidecars[main]:
                del self._sidecars[main]

    def beside(self, record: TaskRecord, records: Records) -> dict[TaskId, TaskRecord]:
        """Return the records of all tasks in this slot, and of the task whose network, processes or
        memory this one shares."""
        found = {task_id: records[task_id] for task_id in self._tasks.get(record.place, ())}
        if record.main is not None and record.main in records:
            found[record.main] = records[record.main]
        return found

    def waiting_for(self, record: TaskRecord) -> list[TaskId]:
        """Return the other tasks that may wait for this one to start or to end."""
        found = {**self._tasks.get(record.place, {}), **self._sidecars.get(record.task_id, {})}
        return [task_id for task_id in found if task_id != record.task_id]


def places_of(records: Records) -> dict[Place, set[TaskId]]:
    """Return this node's slots, each with its tasks that should run.

    A slot stays while one of its tasks is kept, even as history, since its next task may come here.
    """
    places: dict[Place, set[TaskId]] = {}
    for record in records.values():
        if record.assignment is None or record.assignment.task.desired is DesiredState.REMOVE:
            continue
        task = record.assignment.task
        wanted = places.setdefault((task.service_id, task.slot), set())
        if record.is_wanted:
            wanted.add(task.id)
    return places


# --- splitting a change of assignments into parts that are quickly applied ------------------------

PART = 10
"""How many tasks one part has."""


def is_small(change: AssignmentChange, records: Records) -> bool:
    """Return whether a change can be applied as a whole."""
    concerned = len(records) if change.full else len(change.removed)
    return concerned + len(change.upserts) <= PART


def parts_of(change: AssignmentChange, records: Records) -> Iterator[AssignmentChange]:
    """Yield the parts in the order in which they must be applied.

    A new task checks whether its predecessor is still wanted. So changes of known tasks come first,
    then new tasks in the order in which they were made.
    """
    removed = change.removed
    if change.full:
        removed = tuple(sorted(records.keys() - {a.task.id for a in change.upserts}))
    part = evolve(change, full=False, removed=(), upserts=())
    for at in range(0, len(removed), PART):
        yield evolve(part, removed=removed[at : at + PART])
    upserts = sorted(change.upserts, key=lambda assignment: _order(assignment, records))
    for at in range(0, len(upserts), PART):
        yield evolve(part, upserts=tuple(upserts[at : at + PART]))


def _order(assignment: Assignment, records: Records) -> tuple[bool, int, int]:
    fencing = assignment.task.fencing
    return assignment.task.id not in records, fencing.term, fencing.index


def found_meanwhile(change: AssignmentChange, records: Records) -> AssignmentChange:
    """Return the last part: tasks that must go because the managers do not list them for this node.

    Runtimes may have found them while the other parts were being applied.
    """
    known = {a.task.id for a in change.upserts} if change.full else records.keys()
    removed = tuple(
        task_id
        for task_id, record in records.items()
        if (not record.confirmed if record.assignment is None else task_id not in known)
    )
    return evolve(change, full=False, removed=removed, upserts=())
