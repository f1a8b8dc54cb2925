"""Make a pass again until it takes no task away whose successor lacks a node.

Only the end of a pass shows whether the successors have nodes: other tasks may have used up the
resources, or other commands the room in the pass.
"""

from collections.abc import Callable, Set

from meshswarm.control.pass_state import PassState
from meshswarm.ids import ServiceId, TaskId
from meshswarm.store.view import Key, Table

Attempt = Callable[[Set[TaskId] | None, Set[ServiceId], int], PassState]
"""Makes the pass. It replaces only these tasks (None: any) and none of these services, in at most
this many commands."""

UNLIMITED = 10**9


def without_stranded(attempt: Attempt, most: int) -> PassState:
    """Return the attempt whose commands are to be proposed; it has at most `most` of them.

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
        first = state = attempt(replaceable, spared, most)
        stranded = first.stranded()
        if not stranded:
            break
        hopeless = _without_nodes(first)
        revisit |= first.revisit | {(Table.TASKS, task_id) for task_id in first.replaced}
        state = attempt(first.replaced - stranded, spared, most)
        if state.stranded():
            state = attempt(frozenset(), spared, most)
        if state.commands:
            break
        if not hopeless and len(first.replaced) == 1:
            # Its followers alone overfill the pass. A longer one shows whether the task may go.
            # It replaces any tasks, as the next passes would, since those compete for the nodes.
            hopeless = _without_nodes(attempt(None, spared, UNLIMITED))
        if hopeless:
            replaceable, spared = None, spared | hopeless
        elif len(first.replaced) > 1:
            replaceable = frozenset(sorted(first.replaced)[::2])
        else:
            state = first  # the next passes follow at once, and place the successor
            break
    if revisit and state.commands:
        # Once these commands are carried out, the tasks that stayed may have their turn after all.
        state.revisit |= revisit
        state.wake(state.now_ms)
    return state


def _without_nodes(state: PassState) -> set[ServiceId]:
    """Return the services of stranded tasks whose successors were tried in vain.

    Call it before the next attempt, which rewrites the cache of slots that all attempts share.
    """
    tasks = (state.view.tasks[task_id] for task_id in state.stranded())
    return {task.service_id for task in tasks if state.successors_of(task)}
