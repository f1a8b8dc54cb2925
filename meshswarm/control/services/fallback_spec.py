"""Find the old version that a slot may start again while its new version finds no node."""

from collections.abc import Collection

from meshswarm.control.scheduling.loads import needed_ports, shunned_by
from meshswarm.control.services.restart import stays_down
from meshswarm.control.services.slots import Slot, is_halted, slots_of, without_trials
from meshswarm.model.service import Service, TaskSpec
from meshswarm.store.view import View


def old_spec(view: View, service: Service, slot: Slot) -> TaskSpec | None:
    """Return the spec of an outdated slot whose version had a node and would restart; else None.

    A version that is being rolled back is no fallback: it could spoil the data that was restored.
    """
    if slot.live is None:
        slot = without_trials(slot)  # such as a new task that was fetching when its node was lost
    task = slot.live or slot.latest
    if task is None or task.revision == service.revision or service.spec.mode.is_job:
        return None
    rollout = view.rollouts.get(service.id)
    if not slot.number or slot.is_left or is_halted(slot) or (rollout and rollout.phase.goes_back):
        return None
    spec = view.spec_of(task).task
    is_over = slot.live is None and stays_down(slot, spec.restart, task.revision) is not None
    had_node = any(other.node_id and other.revision == task.revision for other in slot.tasks)
    return spec if had_node and not is_over else None


def fallback_spec(view: View, service: Service, numbers: Collection[int] = ()) -> TaskSpec:
    """Return the spec that must fit on a node, so that the service can start at all.

    That is the old spec if a release has reached no slot yet, and is paused or needs more.
    With `numbers`, only these slots count.
    """
    new, rollout = service.spec.task, view.rollouts.get(service.id)
    if rollout is None or not rollout.is_under_way or (rollout.well and not numbers):
        return new
    slots = slots_of(
        task for task in view.tasks_of(service.id) if not numbers or task.slot in numbers
    )
    olds = [old_spec(view, service, slot) for slot in slots]
    old = olds[0] if olds and all(olds) else None
    return old if old and (rollout.phase.is_paused or needs_more(new, old)) else new


def needs_more(new: TaskSpec, old: TaskSpec) -> bool:
    """Return whether the new spec may not fit on a node on which the old spec fits."""
    return (
        new.reservations.nano_cpus > old.reservations.nano_cpus
        or new.reservations.memory_bytes > old.reservations.memory_bytes
        or any(device not in old.devices for device in new.devices)
        or bool(needed_ports(new) - needed_ports(old))
        or bool(shunned_by(new) - shunned_by(old))
    )
