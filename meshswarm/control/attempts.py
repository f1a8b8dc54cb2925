"""Make a pass again until it takes no task away whose successor lacks a node.

Only the end of a pass shows whether the successors have nodes: other tasks may have used up the
resources, or other commands may fill the pass.
"""

from collections.abc import Callable, Set

from meshswarm.control.pass_state import PassState
from meshswarm.control.visits import services_promised
from meshswarm.ids import ServiceId, TaskId
from meshswarm.store.lookups.replacements import dependents_of
from meshswarm.store.view import Key, Table

Attempt = Callable[[Set[TaskId] | None, Set[ServiceId], bool], PassState]
"""Makes the pass. It takes the tasks that may be replaced (None: any), the services whose tasks may
not, and the value of `PassState.successors_first`."""


def without_stranded(attempt: Attempt) -> PassState:
    """Return the attempt whose commands are to be proposed.

    A replaced task is *stranded* if its successor has no node. A round first replaces any tasks,
    then only those that were not stranded, and if that fails too, none.

    An attempt reaches only a few hundred tasks, so a round that decides nothing may have missed
    some that can go. The next round skips the services that found no node. If the pass was full
    before any successor was tried, the next round takes only every second task. If even a
    single task fills the pass, through the services that depend on it, its successor goes first.
    """
    replaceable: Set[TaskId] | None = None
    spared: frozenset[ServiceId] = frozenset()
    revisit: set[Key] = set()
    successors_first = False
    while True:
        first = state = attempt(replaceable, spared, successors_first)
        stranded = first.stranded()
        if not stranded:
            break
        hopeless = _without_nodes(first)
        revisit |= first.revisit | {(Table.TASKS, task_id) for task_id in first.replaced}
        state = attempt(first.replaced - stranded, spared, successors_first)
        if state.stranded():
            state = attempt(frozenset(), spared, successors_first)
        if state.commands:
            break
        if hopeless:
            replaceable, spared = None, spared | hopeless
        elif len(first.replaced) > 1:
            replaceable = frozenset(sorted(first.replaced)[::2])
        elif not successors_first:
            successors_first = True
        else:
            replaceable, spared = None, spared | _services_of(first, stranded)
    if revisit and state.commands:
        # Once these commands are carried out, the tasks that stayed may have their turn after all.
        state.revisit |= revisit
        state.wake(state.now_ms)
    return state


def for_successors(state: PassState, service_ids: list[ServiceId]) -> list[ServiceId]:
    """Reorder the services so that those of replaced tasks come early.

    Services that preempt others come early too, so that no successor takes their resources.
    But those that depend on a replaced task do not, since they may fill the pass.
    """
    view = state.view
    dependents = dependents_of(
        view, {view.tasks[task_id].service_name for task_id in state.replaced}
    )
    early = _services_of(state, state.replaced) | (services_promised(view) - dependents)
    return sorted(service_ids, key=lambda service_id: service_id not in early)


def _services_of(state: PassState, task_ids: Set[TaskId]) -> set[ServiceId]:
    return {state.view.tasks[task_id].service_id for task_id in task_ids}


def _without_nodes(state: PassState) -> set[ServiceId]:
    """Return the services of stranded tasks whose successors were tried in vain.

    Call it before the next attempt, which rewrites the cache of slots that all attempts share.
    """
    tasks = (state.view.tasks[task_id] for task_id in state.stranded())
    return {task.service_id for task in tasks if state.successors_of(task)}
