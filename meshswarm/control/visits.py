"""Find the services that a pass must visit after a change, and the order of the visits."""

from collections.abc import Collection, Iterable

from meshswarm.control.colocation.groups import groups_in
from meshswarm.control.scheduling.beside import needed_by
from meshswarm.control.scheduling.preempt import has_preempted
from meshswarm.control.scheduling.priorities import priority_of
from meshswarm.control.services.idle_slots import drained_nodes
from meshswarm.control.volumes.host_volumes import was_forgotten
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.host_data import TOGETHER
from meshswarm.model.rollout import RolloutReason
from meshswarm.model.service import Service
from meshswarm.store.lookups.replacements import dependents_of
from meshswarm.store.view import Key, Table, View


def services_to_visit(view: View, changed: frozenset[Key] | None) -> list[ServiceId]:
    """Return the services that a change may concern, in the order of `in_turn`.

    `changed` None means all services, removed ones too. Services that preempt other tasks are
    always included: otherwise a less important task could take the freed resources.
    """
    found = services_promised(view)
    if changed is None:
        found |= {*view.services, *view.tasks_by_service}
    else:
        found |= _services_touched(view, changed)
    return in_turn(view, found)


def in_turn(view: View, service_ids: Iterable[ServiceId]) -> list[ServiceId]:
    """Sort services by priority, the highest first, then by id.

    Within a priority, those that have preempted others come first, to claim their node again.
    Services with a standby are next.
    """

    def turn(service_id: ServiceId) -> tuple[int, bool, bool, ServiceId]:
        if (service := view.services.get(service_id)) is None:
            return 0, True, True, service_id
        is_later = not has_preempted(view, service)
        return -priority_of(view, service), is_later, service.spec.standby is None, service_id

    return sorted(service_ids, key=turn)


def _services_touched(view: View, changed: frozenset[Key]) -> set[ServiceId]:
    """Return the services that the changed rows may concern."""
    found: set[ServiceId] = set()
    placed: set[str] = set()
    may_fit = ranks_change = False
    ranking = _ranking(view)
    for table, key in changed:
        match table:
            case Table.SERVICES | Table.ROLLOUTS | Table.RUNS:
                found.add(ServiceId(key))
                ranks_change |= ServiceId(key) in ranking
                may_fit |= table is Table.SERVICES and _may_have_claimed(view, ServiceId(key))
            case Table.TASKS:
                task = view.tasks.get(TaskId(key))
                if task is not None:
                    found.add(task.service_id)
                    may_fit |= task.status.state.is_terminal
                    placed.add(task.service_name)
            case Table.NODES:
                rows = view.tasks_by_node.get(NodeId(key), ())
                found |= {view.tasks[task_id].service_id for task_id in rows}
                may_fit = True
            case Table.HELD_VOLUMES:
                may_fit |= was_forgotten(view, key)
            case Table.VOLUME_TRANSFERS:
                transfer = view.volume_transfers.get(key)
                may_fit |= transfer is None or not transfer.phase.is_open
    found |= _services_ordered_by(view, found, placed) | _services_stalled(view)
    may_fit |= _moves_groups(view, changed, placed)
    may_fit |= any(table is Table.VOLUME_SETS for table, _ in changed)
    waiting = services_waiting(view)
    if may_fit or ranks_change:
        found |= waiting | _services_staying(view)
    if may_fit:
        found |= {s.id for s in view.services.values() if _has_no_choice(s)}
    others = filter(None, map(view.services.get, waiting - found))
    return found | {
        service.id for service in others if not placed.isdisjoint(needed_by(view, service))
    }


def _moves_groups(view: View, changed: frozenset[Key], placed: Collection[str]) -> bool:
    """Return whether the change may give a co-located group another node, or dissolve it."""
    if not view.unplaced and not view.leaving and not drained_nodes(view):
        return False
    if groups := groups_in(view):
        tables = (Table.HELD_VOLUMES, Table.SERVICES, Table.JOBS)
        return any(table in tables for table, _ in changed) or not groups.keys().isdisjoint(placed)
    rows = (view.services.get(ServiceId(key)) for table, key in changed if table is Table.SERVICES)
    return any(row is not None and TOGETHER in row.spec.labels for row in rows)


def _may_have_claimed(view: View, service_id: ServiceId) -> bool:
    """Return whether a change of the service may have ended a claim without ending a task."""
    service = view.services.get(service_id)
    return service is None or service_id in view.unplaced or _has_no_choice(service)


def _has_no_choice(service: Service) -> bool:
    """Return whether the node of each slot is fixed, so that no task waits for a node."""
    return service.spec.mode.is_global or service.spec.task.main_service is not None


def _services_ordered_by(
    view: View, touched: Collection[ServiceId], names: Collection[str]
) -> set[ServiceId]:
    """Return the services that depend on one of these: they may be able to start now."""
    rows = [view.services[service_id] for service_id in touched if service_id in view.services]
    return dependents_of(view, {*names, *(row.spec.name for row in rows)})


def _services_stalled(view: View) -> set[ServiceId]:
    """Return the services whose rollouts have paused without progress. Any change may help them."""
    stalled = (row for row in view.rollouts.values() if row.reason is RolloutReason.NO_PROGRESS)
    return {row.service_id for row in stalled if row.phase.is_paused}


def _services_staying(view: View) -> set[ServiceId]:
    """Return the services with live tasks that are to leave their nodes.

    Those tasks may have stayed because no other node took them.
    """
    on_drained = (task for node_id in drained_nodes(view) for task in view.tasks_on(node_id))
    return {task.service_id for task in on_drained if task.is_live} | set(view.leaving)


def services_promised(view: View) -> set[ServiceId]:
    """Return the services that may have to preempt others.

    They outrank another service and have a waiting task. Global services and sidecars always
    count, since they create no task before its node has free resources.
    """
    ranking = _ranking(view)
    waiting = services_waiting(view) if ranking else set()
    return {i for i in ranking if i in waiting or _has_no_choice(view.services[i])}


def _ranking(view: View) -> set[ServiceId]:
    """Return the services that outrank another one."""
    priorities = {service.id: priority_of(view, service) for service in view.services.values()}
    least = min(priorities.values(), default=0)
    return {service_id for service_id, priority in priorities.items() if priority > least}


def services_waiting(view: View) -> set[ServiceId]:
    """Return the services with a task that has no node."""
    return set(view.unplaced)
