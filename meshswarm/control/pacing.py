"""Keep a busy leader responsive: limit what it gives agents at a time, and keep long passes off the
event loop.

A leader places tasks faster than a thousand agents start them. The agents' reports and heartbeats
would queue up behind the assignments.
"""

from collections.abc import Sequence

from meshswarm.ids import TaskId
from meshswarm.model.task import TaskState
from meshswarm.store.commands import AssignTask, CreateTask, Simple
from meshswarm.store.view import View

MAX_UNHEARD = 3_000
"""How many assigned tasks may be without a first report from their agents."""

UNHEARD_MS = 5_000
"""Tasks that were assigned longer ago do not count: their node is dead, or will soon be found
dead."""

MAX_LIGHT = 2_000
"""How many tasks a cluster may have for passes on the event loop."""


def is_light(view: View) -> bool:
    """Return whether a pass is short enough for the event loop. A longer one runs in a thread."""
    return len(view.tasks) <= MAX_LIGHT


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
