"""Find out whether the tasks that a rollback with data stops could start again."""

from collections.abc import Collection

from meshswarm.control.scheduling.occupancy import shortage
from meshswarm.control.scheduling.priorities import inherited, lesser, preemptible
from meshswarm.control.scheduling.units import ANY_SLOT, Unit
from meshswarm.control.services.fallback_spec import needs_more
from meshswarm.ids import NodeId
from meshswarm.model.stack import StackSpec
from meshswarm.model.standby import VolumeGroup
from meshswarm.model.task import Task
from meshswarm.store.lookups.volume_transfers import tasks_beside
from meshswarm.store.lookups.volumes import slot_of
from meshswarm.store.view import View


def lack_for_stack(
    view: View, rows: Collection[VolumeGroup], stack: StackSpec, node_id: NodeId
) -> str:
    """Return what the node lacks to restart the tasks of its groups with this stack's specs."""
    volumes = {name for row in rows if row.primary == node_id for name in row.volumes}
    specs = {spec.name: spec for spec in stack.services}
    present = tasks_beside(view, node_id, volumes, with_mains=False)
    renewed = [task for task in present if task.is_live and task.service_name in specs]
    raised = inherited(stack.services, rows)
    ranks = {name: raised.get(name, spec.priority) for name, spec in specs.items()}
    databases = (task.service_name for task in renewed if specs[task.service_name].standby)
    priority = min((ranks[name] for name in databases), default=0)
    spared = (view.service_ids.get(name) for name, rank in ranks.items() if rank >= priority)
    outranks = lesser(view, priority).difference(spared)
    leaving = {*(task.id for task in renewed), *preemptible(view, node_id, outranks)}

    def shrinks(task: Task) -> bool:
        spec, old = specs.get(task.service_name), view.spec_of(task).task
        # A service with dependencies may be renewed only after the database has started.
        if spec is None or spec.depends_on or task.id in leaving:
            return False
        return needs_more(old, spec.task) and not needs_more(spec.task, old)

    def anew(tasks: Collection[Task]) -> Unit:
        return Unit(
            tasks=tuple((task.service_name, specs[task.service_name].task) for task in tasks),
            slots=frozenset((task.service_name, slot_of(task)) for task in tasks),
        )

    names = (service.spec.name for service in view.services_of(stack.name))
    removed = Unit(slots=frozenset((name, ANY_SLOT) for name in names if name not in specs))
    shrunk = anew(list(filter(shrinks, view.tasks_on(node_id))))
    return shortage(view, anew(renewed), node_id, outranks, [removed, shrunk])
