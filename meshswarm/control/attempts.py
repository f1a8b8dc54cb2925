"""Make a pass again until it takes no task away whose successor lacks a node.

Only the end of a pass shows whether the successors have nodes: other tasks may have used up the
resources, or other commands the room in the pass.
"""

from collections.abc import Callable, Set

from meshswarm.control.pass_state import PassState
from meshswarm.ids import ServiceId, TaskId
from meshswarm.store.view import Key, Table

Attempt = Callable[[Set[TaskId] | None, Set[ServiceId]], PassState]
"""Makes the pass. It replaces only these tasks (None: any), and none of these services."""


def without_stranded(attempt: Attempt) -> PassState:
    """Return the attempt whose commands are to be proposed.

    An attempt reaches only a few hundred tasks. If none of them can go and there is nothing else
    to do, waiting changes nothing. So the services that found no node make way for the others, and
    tasks that filled the pass before any successor was tried are taken in halves.
    """
    replaceable: Set[TaskId] | None = None
    spared: frozenset[ServiceId] = frozenset()
    left: set[Key] = set()
    while True:
        first = state = attempt(replaceable, spared)
        stranded = first.stranded()
        if not stranded:
            break
        # Ask now: the attempts share their cache of slots, and the next one rewrites it.
        tasks = (first.view.tasks[task_id] for task_id in stranded)
        hopeless = {task.service_id for task in tasks if first.successors_of(task)}
        left |= first.revisit | {(Table.TASKS, task_id) for task_id in first.replaced}
        state = attempt(first.replaced - stranded, spared)
        if state.stranded():
            state = attempt(frozenset(), spared)
        if state.commands:
            break
        if hopeless:
            replaceable, spared = None, spared | hopeless
        elif len(first.replaced) > 1:
            replaceable = frozenset(sorted(first.replaced)[::2])
        else:
            state = first  # no pass has room for more; the next one creates the successor
            break
    if left and state.commands:
        # Once these commands are carried out, the tasks that stayed may have their turn after all.
        state.revisit |= left
        state.wake(state.now_ms)
    return state
