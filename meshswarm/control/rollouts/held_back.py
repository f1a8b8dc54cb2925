"""Keep a slot without a healthy task at its old version, if the new one would only wait."""

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.beside import place_beside
from meshswarm.control.scheduling.nowhere import why_nowhere
from meshswarm.control.scheduling.preempt import can_preempt_for
from meshswarm.control.scheduling.sidecars import main_task_of, sidecar_tasks
from meshswarm.control.services.dependencies import runs_to_its_end
from meshswarm.control.services.fallback_spec import needs_more, old_spec
from meshswarm.control.services.slots import Slot
from meshswarm.control.volumes.homes import home_of
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.task import Task


def why_held_back(state: PassState, service: Service, slot: Slot) -> str:
    """Return why the new version finds no node, if the old one fits or needs less; else ""."""
    view, new = state.view, service.spec.task
    old = old_spec(view, service, slot)
    if old is None or runs_to_its_end(view, service):
        return ""
    if not (against := why_no_node(state, service, slot, new)):
        return ""
    home = home_of(state, service, slot.number, new)
    only = home.nodes if home is not None and home.is_firm else None
    if main := main_task_of(view, new, slot.number, None):
        only = frozenset(filter(None, [main.node_id]))
    if only is None and view.node_pools:
        return ""  # a pool adds a node only for a task that waits
    is_moving = home is not None and bool(home.transfer)
    own = [*(task.id for task in slot.tasks), *sidecar_tasks(view, service.spec.name, slot.number)]
    if not is_moving and can_preempt_for(state, service, only, without=own):
        return ""
    has_chance = needs_more(new, old) or not why_no_node(state, service, slot, old)
    return against if has_chance else ""


def why_no_node(
    state: PassState, service: Service, slot: Slot, spec: TaskSpec, beside: Task | None = None
) -> str:
    """Return why no node takes the slot's next task with this spec; "" if one does.

    The slot's present tasks count as gone, except for `beside`.
    """
    without, name = frozenset(x.id for x in slot.tasks if x is not beside), service.spec.name
    if spec.main_service is not None:
        return place_beside(state, service, slot, spec, without).against
    without |= frozenset(sidecar_tasks(state.view, name, slot.number))
    home = home_of(state, service, slot.number, spec)
    return why_nowhere(state, spec, name, without, only=slot.node_id, home=home, slot=slot.key)
