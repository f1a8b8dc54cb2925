"""Keep a busy leader responsive: limit what it gives agents at a time, and keep long passes off the
event loop.

A leader places tasks faster than a thousand agents start them. The agents' reports and heartbeats
would queue up behind the assignments.
"""

from collections.abc import Sequence

from meshswarm.ids import ServiceId, TaskId
from meshswarm.model.task import Task, TaskState
from meshswarm.store.commands import AssignTask, CreateTask, Simple
from meshswarm.store.view import Key, Table, View

MAX_UNHEARD = 3_000
"""How many assigned tasks may be without a first report from their agents."""

UNHEARD_MS = 5_000
"""Tasks that were assigned longer ago do not count: their node is dead, or will soon be found
dead."""

MAX_LIGHT = 100
"""How many rows a pass may look at on the event loop: about 4 ms of work."""

MAX_WEIGHED = 2_000
"""How many tasks a cluster may have for passes on the event loop. To place a single task, a pass
may have to weigh all others, and this many take about 4 ms."""


def is_light(view: View, dirty: frozenset[Key] | None) -> bool:
    """Return whether a pass is short enough for the event loop; a longer one belongs in a thread.

    The pass looks at the rows in `dirty`; None means all rows.
    """
    if dirty is None:
        return len(view.tasks) <= MAX_LIGHT
    if len(dirty) > MAX_LIGHT or len(view.tasks) > MAX_WEIGHED:
        return False
    whole = {ServiceId(key) for table, key in dirty if table in _WHOLE}
    rows = (view.tasks.get(TaskId(key)) for table, key in dirty if table is Table.TASKS)
    whole |= {row.service_id for row in rows if row is not None and _rolls_out(view, row)}
    looked_at = sum(_slots_of(view, service_id) for service_id in whole)
    return looked_at + sum(map(len, view.unplaced.values())) <= MAX_LIGHT


def _slots_of(view: View, service_id: ServiceId) -> int:
    """Return how many slots of the service a pass looks at or creates."""
    service = view.services.get(service_id)
    wanted = service.spec.replicas if service is not None else 0
    return max(wanted, len(view.tasks_by_service.get(service_id, ())))


_WHOLE = (Table.SERVICES, Table.ROLLOUTS, Table.RUNS)
"""Tables in which a changed row may concern all tasks of its service."""


def _rolls_out(view: View, task: Task) -> bool:
    """Return whether a change of the task makes a pass look at its whole service."""
    rollout = view.rollouts.get(task.service_id)
    return task.service_id in view.runs or (rollout is not None and rollout.phase.is_active)


class Pacing:
    """Counts the tasks that one leader has assigned recently and that no agent has reported on."""

    def __init__(self) -> None:
        self._given: set[TaskId] = set()

    def note(self, commands: Sequence[Simple]) -> None:
        """Note commands that were committed."""
        for command in commands:
            if isinstance(command, CreateTask | AssignTask) and command.node_id is not None:
                self._given.add(command.task_id)

    def is_ahead(self, view: View, now_ms: int) -> bool:
        """Return whether the agents have enough to start with for now."""
        if len(self._given) <= MAX_UNHEARD:
            return False
        after_ms = now_ms - UNHEARD_MS
        rows = (view.tasks.get(task_id) for task_id in self._given)
        self._given = {
            task.id
            for task in rows
            if task is not None
            and task.status.state is TaskState.ASSIGNED
            and task.status.since_ms > after_ms
        }
        return len(self._given) > MAX_UNHEARD
