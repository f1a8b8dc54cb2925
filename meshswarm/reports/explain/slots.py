"""Say whether a slot serves, and what it waits for if it does not."""

from meshswarm.control.jobs.runs import is_complete
from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.turns import began_ms
from meshswarm.control.scheduling.beside import next_beside
from meshswarm.control.scheduling.nowhere import why_nowhere
from meshswarm.control.services.crash_loops import failures, history_of
from meshswarm.control.services.dependencies import unmet
from meshswarm.control.services.restart import has_completed, why_over
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.control.services.slots import Slot, is_halted
from meshswarm.control.volumes.homes import waits_there
from meshswarm.control.volumes.host_volumes import held_by
from meshswarm.formats.wording import span
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import RestartCondition, Service
from meshswarm.model.task import DesiredState, Reason, Task, TaskState
from meshswarm.reports.explain.group_words import if_silent, is_deputised
from meshswarm.store.lookups.volume_groups import group_among, volume_group_of
from meshswarm.store.lookups.volumes import running_spec
from meshswarm.store.view import View


def needs_nothing(view: View, service: Service, slot: Slot) -> bool:
    """Return whether the slot has completed, or runs and is healthy."""
    if service.spec.mode.is_job and is_complete(slot, service):
        return True
    task = slot.live
    return has_completed(view, service, slot) if task is None else is_known_well(view, task)


def has_just_restarted(view: View, service: Service, slot: Slot, now_ms: int) -> bool:
    """Return whether the slot's task runs again after failures, and may soon fail once more."""
    return history_of(view, service, slot, now_ms).is_fresh


def is_known_well(view: View, task: Task) -> bool:
    """Return whether the task is known to be running and healthy at present."""
    is_known = task.status.reason is not Reason.RUNTIME_UNAVAILABLE
    return task.is_healthy and is_known and silent_node(view, task) is None


def is_unwatched(view: View, slot: Slot) -> bool:
    """Return whether the slot's task probably runs on, although its node or engine is away."""
    task = slot.live
    node = view.nodes.get(task.node_id) if task and task.node_id else None
    if task is None or node is None or not task.is_healthy:
        return False
    if node.state is NodeState.DOWN:
        return (row := volume_group_of(view, task)) is not None and is_deputised(view, row)
    is_away = node.restart_ms > 0 or task.status.reason is Reason.RUNTIME_UNAVAILABLE
    return is_away and not node.is_shutting_down


def is_down(view: View, service: Service) -> bool:
    """Return whether a service that is meant to run has no task that serves or has completed."""
    if service.spec.mode.is_job:
        return False
    slots = slots_wanted(view, service)
    return bool(slots) and not any(
        needs_nothing(view, service, slot)
        or is_unwatched(view, slot)
        or any(is_known_well(view, task) for task in slot.surplus)
        for slot in slots
    )


def silent_node(view: View, task: Task) -> Node | None:
    """Return the task's node if it is silent; else None."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    return node if node and node.state in (NodeState.SUSPECT, NodeState.DOWN) else None


def reason_of(view: View, service: Service, slot: Slot, now_ms: int) -> tuple[Reason, str]:
    """Return the reason why the slot waits."""
    task = slot.live
    if task is None:
        return _nothing_lives(view, service, slot)
    if (node := silent_node(view, task)) is not None:
        return Reason.NODE_DOWN, while_silent(view, node, task, now_ms)
    if task.node_id is not None and task.is_ahead and slot.surplus and not task.status.message:
        old = slot.surplus[-1].name
        return Reason.PULLING_IMAGE, f"gets its image and files, while {old} runs on"
    if task.node_id is not None and task.desired <= DesiredState.READY:
        if slot.stopping:
            return Reason.WAITS_FOR_PREDECESSOR, f"waits until {slot.stopping[-1].name} has stopped"
        if task.not_before_ms > now_ms:
            wait = span(task.not_before_ms - now_ms)
            return Reason.BACKOFF, f"starts in {wait}, as attempt {task.attempt + 1}"
    if task.is_healthy and (count := failures(slot)):
        since = span(now_ms - began_ms(task, now_ms))
        times = "a failure" if count == 1 else f"{count} failures in a row"
        return task.status.reason, f"it has run for {since} after {times}"
    if task.status.state is TaskState.RUNNING:
        return (
            task.status.reason,
            task.status.message or f"its health is {task.status.health.value}",
        )
    return task.status.reason, task.status.message


def while_silent(view: View, node: Node, task: Task, now_ms: int) -> str:
    """Return the state of a silent node and the future of its task, in a sentence."""
    fate = fate_while_silent(view, node, task, now_ms)
    if node.state is NodeState.SUSPECT and (node.restart_ms or node.is_shutting_down):
        return fate
    return "; ".join(filter(None, (f"its node is {node.state.value}: {node.message}", fate)))


def fate_while_silent(view: View, node: Node, task: Task, now_ms: int) -> str:
    """Return the future of a task on a silent node; "" if it is replaced as usual."""
    row = volume_group_of(view, task) or group_among(view, held_by(view, task), (node.id,))
    if row is not None and (node.state is NodeState.DOWN or not node.restart_ms):
        return if_silent(view, row)
    if node.is_shutting_down and node.state is NodeState.SUSPECT:
        kept = waits_there(view, task)
        return f"its host has shut down; it starts again with {node.name}" + (
            f", because {kept}" if kept else ", unless another node takes it first"
        )
    if node.restart_ms and node.state is NodeState.SUSPECT:
        return f"its node is restarting, {'and the task keeps running' if row else node.message}"
    spec = running_spec(view, task)
    if waits := waits_there(view, task):
        return f"it goes on there when the node returns, because {waits}"
    is_stranded = node.state is NodeState.DOWN and task.slot > 0
    stays = "it goes on there when the node returns"
    stops = f"its agent stops it after {spec.stop_after_s or 0:g} s without a manager"
    if is_stranded and runs_once(view, task):
        fate = stays if spec.stop_after_s is None else stops
        return f"{fate}; it is not replaced, because its restart condition is none"
    against = why_nowhere(PassState(view, now_ms), spec, task.service_name) if is_stranded else ""
    but = f", but no other node takes it at present: {against}" if against else ""
    if spec.stop_after_s is not None:
        grace = f"{spec.stop_grace_period_s:g} s of grace"
        return f"{stops}, and it is replaced once that time and {grace} are over{but}"
    if spec.lost_after_s is not None:
        return f"it is replaced after {spec.lost_after_s:g} s of silence{but}"
    if against:
        return f"{stays}, because no other node takes it: {against}"
    return stays if node.state is NodeState.DOWN and task.slot == 0 else ""


def runs_once(view: View, task: Task) -> bool:
    """Return whether the task's restart policy forbids a successor. A job gives such a task up."""
    is_once = view.spec_of(task).task.restart.condition is RestartCondition.NONE
    service = view.services.get(task.service_id)
    return is_once and service is not None and not service.spec.mode.is_job


def _nothing_lives(view: View, service: Service, slot: Slot) -> tuple[Reason, str]:
    """Return why the slot has no live task."""
    latest = slot.latest
    if latest is None or is_halted(slot):
        held = unmet(view, service)
        if held is not None:
            message = f"no task was created for this slot yet: it {held.message}"
            return Reason.WAITS_FOR_DEPENDENCY, message
    beside = next_beside(view, service, slot)
    if beside is not None and beside.against:
        reason = Reason.NO_SUITABLE_NODE if beside.node else Reason.WAITS_FOR_DEPENDENCY
        return reason, beside.against
    if latest is None:
        most = service.spec.max_concurrent
        turn = f": at most {most} run at a time" if most else ""
        return Reason.NONE, f"no task was created for this slot yet{turn}"
    final = why_over(view, service, slot)
    if final is not None:
        return latest.status.reason, f"not replaced: {final}"
    return latest.status.reason, latest.status.message or "it will be replaced"
