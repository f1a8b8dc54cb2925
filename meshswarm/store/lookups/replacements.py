"""Tell which services are between two tasks on purpose, and which other services need them."""

from collections.abc import Iterable

from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.databases import program_of
from meshswarm.model.node import NodeState
from meshswarm.model.service import RestartCondition, Service
from meshswarm.model.task import STOPPED_OUTSIDE, DesiredState, Health, Reason, Task, TaskState
from meshswarm.store.view import View


def dependents_of(view: View, names: Iterable[str]) -> set[ServiceId]:
    """Return the services that depend on one of these, directly or through others."""
    found: set[ServiceId] = set()
    waiting = list(names)
    while waiting:
        new = set(view.dependents.get(waiting.pop(), ())) - found
        found |= new
        waiting += (view.services[service_id].spec.name for service_id in new)
    return found


def clients_of(view: View, service: Service) -> set[ServiceId]:
    """Return the services that need this one while they run. This relation has no cycles.

    Many files omit `depends_on`. So a well-known database or queue counts as needed by its whole
    stack, except by other such programs and by the services on which those depend.
    """
    spec = service.spec
    found = dependents_of(view, [spec.name])
    if spec.stack and program_of(spec.task):
        stack = view.services_of(spec.stack)
        known = {other.id for other in stack if program_of(other.spec.task)}
        others = (other for other in stack if other.id not in known)
        found |= {
            other.id for other in others if not known & dependents_of(view, [other.spec.name])
        }
    return found


def is_replaced(view: View, service: Service) -> bool:
    """Return whether no task of the service is ready, because of a planned replacement.

    A failure of the new task ends that state, unless a rollout still retries or rolls back. So does
    the failure of its rollout.
    """
    spec, ids = service.spec, view.tasks_by_service.get(service.id, ())
    if spec.mode.is_job or not (spec.replicas or spec.mode.is_global):
        return False
    is_rolled_out = service.id in view.rollouts and view.rollouts[service.id].phase.is_active
    # The state does not say whether a task that is not ready has been ready before.
    early = (Health.STARTING, Health.NOT_READY) if is_rolled_out else (Health.STARTING,)

    def has_started(task: Task) -> bool:
        is_running = task.is_live and task.status.state is TaskState.RUNNING
        return is_running and task.status.health not in early

    if any(
        has_started(task := view.tasks[task_id]) and not _goes_off(view, task) for task_id in ids
    ):
        return False
    tasks = view.tasks_of(service.id)
    may_end = spec.task.restart.condition is not RestartCondition.ANY
    if may_end and any(task.status.state is TaskState.COMPLETE for task in tasks):
        return False  # a migration
    if any(map(has_started, tasks)):
        return True
    former = [task for task in tasks if not task.is_live]
    if is_rolled_out:
        return any(_was_stopped(view, task) for task in former)
    if any(_has_failed_rollout(view, task) for task in tasks if task.is_live):
        return False
    last = max(former, key=lambda task: task.created_at_ms, default=None)
    if last is None or not _was_stopped(view, last):
        return False
    return len(former) < len(tasks) or last.ending is Reason.VOLUME_TRANSFER


def _has_failed_rollout(view: View, task: Task) -> bool:
    """Return whether a rollout has created the task, and has then stopped with failures."""
    rollout = view.rollouts.get(task.service_id)
    if rollout is None or not (rollout.has_failed or rollout.failed):
        return False
    return rollout.started_at_ms <= task.created_at_ms <= rollout.since_ms


def _goes_off(view: View, task: Task) -> bool:
    """Return whether the task's host shuts down, and no successor can start before its end."""
    node = view.nodes.get(task.node_id or NodeId(""))
    if node is None or not node.is_shutting_down:
        return False
    has_data = any(not mount.read_only for mount in view.spec_of(task).task.mounts)
    return has_data or node.state in (NodeState.SUSPECT, NodeState.DOWN)


def _was_stopped(view: View, task: Task) -> bool:
    """Return whether the task stops for a successor, or has ended with a reboot."""
    if task.status.state is TaskState.FAILED:
        return task.status.reason in STOPPED_OUTSIDE
    node = view.nodes.get(task.node_id or NodeId(""))
    is_heard = node is not None and node.state is not NodeState.DOWN
    is_orderly = task.status.state is TaskState.SHUTDOWN or (
        is_heard and not task.status.state.is_terminal
    )
    is_asked = task.desired is DesiredState.SHUTDOWN
    return is_asked and is_orderly and task.ending in (Reason.NONE, Reason.VOLUME_TRANSFER)
