"""Keep a slot without a healthy task at its old version, if the new one would only wait."""

from collections.abc import Collection, Iterator, Set

from attrs import evolve

from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.beside import place_beside
from meshswarm.control.scheduling.followers import anchor_of, tasks_beside
from meshswarm.control.scheduling.loads import needed_ports
from meshswarm.control.scheduling.nowhere import why_nowhere
from meshswarm.control.scheduling.preempt import can_make_room
from meshswarm.control.services.dependencies import runs_to_its_end, unmet
from meshswarm.control.services.fallback_spec import needs_more, old_spec
from meshswarm.control.services.slots import Slot
from meshswarm.control.volumes.homes import home_of
from meshswarm.ids import TaskId
from meshswarm.model.network import Protocol
from meshswarm.model.rollout import RolloutPhase, UpdateOrder
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.standby import VolumeSet
from meshswarm.model.task import Task
from meshswarm.store.lookups.standby import just_arrived
from meshswarm.store.lookups.volume_transfers import tasks_using
from meshswarm.store.view import View

BROKEN = 3
"""After this many failures in a row, a slot gives up its old version for a swap of ports."""


def why_held_back(state: PassState, service: Service, slot: Slot) -> str:
    """Return why the new version finds no node, if the old one fits or needs less; else ""."""
    view, new = state.view, service.spec.task
    old = old_spec(view, service, slot)
    if old is None or runs_to_its_end(view, service):
        return ""
    if needs_more(new, old) and (other := _arriving_beside(view, service)):
        return f"the tasks with {other.title} have yet to get their room on the same node"
    if not (against := why_no_node(state, service, slot, new)):
        return ""
    is_broken = slot.live is None and slot.latest is not None and slot.latest.attempt + 1 >= BROKEN
    swapping = _swapping_ports(view, service, old) if is_broken else ()
    if swapping and not why_no_node(state, service, slot, new, gone=swapping):
        return ""
    home = home_of(state, service, slot.number, new)
    only = home.nodes if home is not None and home.is_firm else None
    if anchor := anchor_of(view, new, slot.number, None):
        only = frozenset(filter(None, [anchor.node_id]))
    if only is None and view.node_pools:
        return ""  # a pool adds a node only for a task that waits
    is_moving = home is not None and bool(home.transfer)
    own = [*(task.id for task in slot.tasks), *tasks_beside(view, service.spec.name, slot.number)]
    if not is_moving and can_make_room(state, service, only, without=own):
        return ""
    has_chance = needs_more(new, old) or not why_no_node(state, service, slot, old)
    return against if has_chance else ""


def _arriving_beside(view: View, service: Service) -> VolumeSet | None:
    """Return a set that has reached a node together with the service's, and has no task there.

    The takeovers have counted on the room that the old versions need.
    """
    arrived, name = just_arrived(view), service.spec.name
    nodes = {row.owner for row in arrived if name in row.services}
    others = (row for row in arrived if row.owner in nodes and name not in row.services)
    return next((row for row in others if not tasks_using(view, row.owner, row.volumes)), None)


def _swapping_ports(view: View, service: Service, old: TaskSpec) -> list[TaskId]:
    """Return other services' tasks whose release waits for the ports that `old` gives up.

    Those tasks give up ports too, for which further releases may wait.
    """
    new, found = service.spec.task, list[TaskId]()
    if not (freed := needed_ports(old) - needed_ports(new)) or _changes_more(old, new):
        return found
    rest = [x for x in _stopping_first(view) if not needed_ports(x.spec.task) & needed_ports(new)]
    while nexts := [(one, x) for one in rest for x in _waiting_for(view, one, freed)]:
        for other, task in nexts:
            freed |= needed_ports(view.spec_of(task).task) - needed_ports(other.spec.task)
            found.append(task.id)
        rest = [one for one in rest if all(one is not other for other, _ in nexts)]
    return found


def _stopping_first(view: View) -> Iterator[Service]:
    """Yield the services whose release waits for no dependency, and may stop an old task first."""
    for service_id, rollout in view.rollouts.items():
        if rollout.phase is RolloutPhase.UPDATING:
            service = view.services[service_id]
            policy = service.spec.update
            may_stop = policy.order is UpdateOrder.STOP_FIRST or policy.prefers_start_first
            if may_stop and not unmet(view, service, for_rollout=True):
                yield service


def _waiting_for(view: View, service: Service, ports: Set[tuple[int, Protocol]]) -> Iterator[Task]:
    """Yield the service's tasks whose node lacks only some of these ports for the next version."""
    new = service.spec.task
    for task in view.tasks_of(service.id) if needed_ports(new) & ports else ():
        old = view.spec_of(task).task
        wanted = needed_ports(new) - needed_ports(old)
        if wanted and wanted <= ports and not _changes_more(old, new):
            yield task


def _changes_more(old: TaskSpec, new: TaskSpec) -> bool:
    """Return whether a node with the old version may refuse the new one, whatever its ports."""
    return new.constraints != old.constraints or needs_more(evolve(new, ports=()), old)


def why_no_node(
    state: PassState,
    service: Service,
    slot: Slot,
    spec: TaskSpec,
    beside: Task | None = None,
    gone: Collection[TaskId] = (),
) -> str:
    """Return why no node takes the slot's next task with this spec; "" if one does.

    The tasks in `gone` count as ended. So do the slot's present tasks, except for `beside`.
    """
    name = service.spec.name
    without = frozenset(x.id for x in slot.tasks if x is not beside).union(gone)
    if spec.anchor_service is not None:
        return place_beside(state, service, slot, spec, without).against
    without |= frozenset(tasks_beside(state.view, name, slot.number))
    home = home_of(state, service, slot.number, spec)
    return why_nowhere(state, spec, name, without, only=slot.node_id, home=home)
