"""Find the old version that a slot may start again while its new version finds no node."""

from meshswarm.control.services.restart import stays_down
from meshswarm.control.services.slots import Slot, is_halted, slots_of
from meshswarm.model.service import Service, TaskSpec
from meshswarm.store.view import View


def old_spec(view: View, service: Service, slot: Slot) -> TaskSpec | None:
    """Return the spec of an outdated slot whose version has run and would restart; else None."""
    task = slot.live or slot.latest
    if task is None or task.revision == service.revision or service.spec.mode.is_job:
        return None
    if not slot.number or slot.is_left or is_halted(slot):
        return None
    spec = view.spec_of(task).task
    is_over = slot.live is None and stays_down(slot, spec.restart, task.revision) is not None
    alike = (one for one in slot.tasks if one.revision == task.revision)
    has_run = any(one.status.started_at_ms is not None for one in alike)
    return spec if has_run and not is_over else None


def fallback_spec(view: View, service: Service) -> TaskSpec:
    """Return the spec that a node must have room for, so that the service can start at all.

    That is the old spec if a release has reached no slot yet, and is paused or reserves more.
    """
    new, rollout = service.spec.task, view.rollouts.get(service.id)
    if rollout is None or not rollout.is_under_way or rollout.well:
        return new
    olds = [old_spec(view, service, slot) for slot in slots_of(view.tasks_of(service.id))]
    old = olds[0] if olds and all(olds) else None
    return old if old and (rollout.phase.is_paused or reserves_more(new, old)) else new


def reserves_more(new: TaskSpec, old: TaskSpec) -> bool:
    """Return whether the new spec reserves more CPUs or more memory than the old one."""
    after, before = new.reservations, old.reservations
    return after.nano_cpus > before.nano_cpus or after.memory_bytes > before.memory_bytes
