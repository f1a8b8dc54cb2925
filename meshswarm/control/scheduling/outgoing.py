"""Find the running tasks of a service that their successors are about to replace."""

from collections.abc import Sequence

from meshswarm.control.pass_state import PassState
from meshswarm.model.service import Service
from meshswarm.model.task import DesiredState, Task
from meshswarm.store.commands import CreateTask


def about_to_stop(
    state: PassState, service: Service, tasks: Sequence[Task], drafts: Sequence[CreateTask]
) -> list[Task]:
    """Return the service's tasks that stop as soon as their successors are fetched."""
    numbers = {task.slot for task in tasks if task.is_ahead}
    numbers |= {draft.slot for draft in drafts if draft.desired is DesiredState.FETCHED}
    rows = state.slots_of(service.id).rows_of(sorted(numbers))
    return [task for task in rows if task.is_live and not task.is_ahead]


def outgoing(
    state: PassState, service: Service, tasks: Sequence[Task], drafts: Sequence[CreateTask]
) -> list[Task]:
    """Return the outdated live tasks whose successors start beside them.

    They do not count when tasks are spread, or a rollout would end with some nodes empty. With
    `max_skew` they do count, since that limit holds at each moment.
    """
    if service.spec.task.placement.max_skew:
        return []
    renewed = {command.slot for command in drafts if command.revision == service.revision}
    renewed |= {task.slot for task in tasks if task.is_live and task.revision == service.revision}
    rows = state.slots_of(service.id).rows_of(sorted(renewed))
    return [task for task in rows if task.is_live and task.revision != service.revision]
