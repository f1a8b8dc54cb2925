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

    A replaced task is *stranded* if its successor has no node. A round first replaces any tasks,
    then only those that were not stranded, and if that fails too, none.

    An attempt reaches only a few hundred tasks, so a round that decides nothing may have missed
    some that can go. The next round skips the services that found no node. If the pass was full
    before any successor was tried, the next round takes only every second task.
    """
    replaceable: Set[TaskId] | None = None
    spared: frozenset[ServiceId] = frozenset()
    revisit: set[Key] = set()
    while True:
        first = state = attempt(replaceable, spared)
        stranded = first.stranded()
        if not stranded:
            break
        # Ask now: the attempts share their cache of slots, and the next one rewrites it.
        tasks = (first.view.tasks[task_id] for task_id in stranded)
        hopeless = {task.service_id for task in tasks if first.successors_of(task)}
        revisit |= first.revisit | {(Table.TASKS, task_id) for task_id in first.replaced}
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
            # One task overfills the pass, with hundreds of followers. Unchecked, it can still move.
            state = first
            break
    if revisit and state.commands:
        # Once these commands are carried out, the tasks that stayed may have their turn after all.
        state.revisit |= revisit
        state.wake(state.now_ms)
    return state
