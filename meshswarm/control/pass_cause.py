"""Say which nodes and services a pass was about, for `meshswarm cluster log`."""

from meshswarm.control.pass_state import PassState
from meshswarm.formats.wording import first_few
from meshswarm.ids import ServiceId, TaskId
from meshswarm.store.commands import SetNodeState
from meshswarm.store.view import Table

MAX_NAMES = 3
"""How many nodes, and how many services, `Decision.cause` names; it counts the others."""


def cause_of(state: PassState) -> str:
    """Return the subjects of the commands in words: nodes first, then services."""
    parts = [
        f"node {state.before.nodes[command.node_id].name} {command.state.value}"
        for command in state.commands
        if isinstance(command, SetNodeState)
    ]
    services: set[str] = set()
    for table, key in state.changed:
        task = state.view.tasks.get(TaskId(key)) or state.before.tasks.get(TaskId(key))
        if table is Table.TASKS and task is not None:
            services.add(task.service_name)
        elif table in (Table.ROLLOUTS, Table.RUNS):
            service = state.before.services.get(ServiceId(key))
            services |= {service.spec.name} if service else set()
    return "; ".join(
        x for x in (first_few(parts, MAX_NAMES), first_few(sorted(services), MAX_NAMES)) if x
    )
