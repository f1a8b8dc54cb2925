"""Make a pass again until it takes no task away whose successor lacks a node.

Only the end of a pass shows whether the successors have nodes: other tasks may have used up the
resources, or other commands the room in the pass.
"""

from collections.abc import Callable, Set

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.followers import anchors_of
from meshswarm.control.visits import services_promised
from meshswarm.ids import ServiceId, TaskId
from meshswarm.store.view import Key, Table

Attempt = Callable[[Set[TaskId] | None, Set[ServiceId], bool], PassState]
"""Makes the pass. It replaces only these tasks (None: any) and none of these services. With True,
the followers of replaced tasks wait until the successors are placed."""


def without_stranded(attempt: Attempt) -> PassState:
    """Return the attempt whose commands are to be proposed.

    A replaced task is *stranded* if its successor has no node. A round first replaces any tasks,
    then only those that were not stranded, and if that fails too, none.

    An attempt reaches only a few hundred tasks, so a round that decides nothing may have missed
    some that can go. The next round skips the services that found no node. If the pass was full
    before any successor was tried, the next round takes only every second task. If a single
    task is left, its followers have filled the pass, so they wait in the next round.
    """
    replaceable: Set[TaskId] | None = None
    spared: frozenset[ServiceId] = frozenset()
    revisit: set[Key] = set()
    followers_wait = False
    while True:
        first = state = attempt(replaceable, spared, followers_wait)
        stranded = first.stranded()
        if not stranded:
            break
        hopeless = _without_nodes(first)
        revisit |= first.revisit | {(Table.TASKS, task_id) for task_id in first.replaced}
        state = attempt(first.replaced - stranded, spared, followers_wait)
        if state.stranded():
            state = attempt(frozenset(), spared, followers_wait)
        if state.commands:
            break
        if hopeless:
            replaceable, spared = None, spared | hopeless
        elif len(first.replaced) > 1:
            replaceable = frozenset(sorted(first.replaced)[::2])
        elif not followers_wait:
            followers_wait = True
        else:
            state = first  # its service had its turn, so a longer pass would decide the same
            break
    if revisit and state.commands:
        # Once these commands are carried out, the tasks that stayed may have their turn after all.
        state.revisit |= revisit
        state.wake(state.now_ms)
    return state


def successors_first(state: PassState, service_ids: list[ServiceId]) -> list[ServiceId]:
    """Move the services of replaced tasks to the front of this order.

    Services for which others make way go with them, or a successor could take what is kept free.
    """
    view = state.view
    replaced = {view.tasks[task_id].service_id for task_id in state.replaced}
    early = replaced | {
        service_id
        for service_id in services_promised(view)
        if not any(one.id in replaced for one in anchors_of(view, view.services[service_id]))
    }
    return sorted(service_ids, key=lambda service_id: service_id not in early)


def _without_nodes(state: PassState) -> set[ServiceId]:
    """Return the services of stranded tasks whose successors were tried in vain.

    Call it before the next attempt, which rewrites the cache of slots that all attempts share.
    """
    tasks = (state.view.tasks[task_id] for task_id in state.stranded())
    return {task.service_id for task in tasks if state.successors_of(task)}
