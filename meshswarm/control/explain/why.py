"""Explain why a service is not as its spec says, slot by slot and node by node.

All is computed from the view, by the same filters and rules that make the decisions.
"""

from collections.abc import Iterator, Mapping
from functools import partial

from attrs import frozen

from meshswarm.control.explain.outages import outage_of
from meshswarm.control.explain.rollout import tell_rollout, tell_run, why_rollout_waits
from meshswarm.control.explain.sick_nodes import tell_sick_nodes
from meshswarm.control.explain.standby import findings_of, if_silent, is_deputised, tell_sets
from meshswarm.control.explain.warnings import warnings_of
from meshswarm.control.explain.ways_out import tell_outage
from meshswarm.control.jobs.runs import is_complete
from meshswarm.control.nodes.drain import tell_leaving
from meshswarm.control.nodes.mass_outage import tell_mass_outage
from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.turns import began_ms
from meshswarm.control.scheduling.beside import next_beside
from meshswarm.control.scheduling.fit import WITHOUT_COMPANY, fit, fits
from meshswarm.control.scheduling.followers import tasks_beside, with_followers
from meshswarm.control.scheduling.loads import Load, part_of
from meshswarm.control.scheduling.low_disks import tell_low_disks
from meshswarm.control.scheduling.max_skew import Skew, skew_of
from meshswarm.control.scheduling.nowhere import spec_to_place, why_nowhere
from meshswarm.control.scheduling.occupancy import Occupancy, shortage
from meshswarm.control.scheduling.preempt import outranked_by
from meshswarm.control.scheduling.priorities import immovable, priority_of
from meshswarm.control.scheduling.schedule import place
from meshswarm.control.scheduling.units import single
from meshswarm.control.services.crash_loops import failures, is_stable, last_failure
from meshswarm.control.services.dependencies import unmet
from meshswarm.control.services.reconcile import reconcile
from meshswarm.control.services.restart import has_completed, why_over
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.control.services.slots import Slot, is_halted
from meshswarm.control.visits import in_turn, services_promised
from meshswarm.control.volumes.homes import home_of, opened, waits_there
from meshswarm.control.volumes.host_volumes import held_by
from meshswarm.control.volumes.transfer_locks import tell_transfers
from meshswarm.entry.services import goes_to_zero, has_option, is_routed
from meshswarm.formats.wording import span
from meshswarm.ids import TaskId
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import RestartCondition, Service, TaskSpec
from meshswarm.model.standby import CopyState
from meshswarm.model.task import DesiredState, Reason, Task, TaskState
from meshswarm.store.lookups.standby import set_among, set_of, sets_by_volume, sorted_sets
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.lookups.vitals import about_failures, about_image
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import running_spec, second_writers
from meshswarm.store.view import View

MAX_EXITS = 5
"""How many ended tasks of a slot are reported."""


@frozen(kw_only=True)
class Exit:
    """How an earlier task of the slot ended."""

    task_id: TaskId
    revision: int
    node: str | None
    state: TaskState
    reason: Reason
    message: str
    exit_code: int | None
    at_ms: int
    """When the task ended, by its agent's clock."""


@frozen(kw_only=True)
class SlotReport:
    """One slot that is missing, not healthy or just restarted, and the reason."""

    slot: int
    """The slot's number; 0 in a global service, whose slots are nodes."""
    node: str | None
    """The name of the task's node, or of the global service's slot."""
    task_id: TaskId | None
    """The live task, or else the last one; None if the slot never had one."""
    revision: int | None
    state: TaskState | None
    reason: Reason
    message: str
    since_ms: int | None
    refusals: Mapping[str, tuple[str, ...]]
    """Why each node refuses the task, by the node's name; empty for a task that has a node."""
    exits: tuple[Exit, ...]
    """The tasks that ended in this slot, the latest first."""
    failures: int = 0
    """How many tasks in a row have ended here without being asked to, up to now."""


@frozen(kw_only=True)
class WhyReport:
    """The state of a service in sentences, and each slot that is not as it should be."""

    service: str
    desired: int
    healthy: int
    summary: tuple[str, ...]
    slots: tuple[SlotReport, ...]


def why(view: View, service: Service, now_ms: int) -> WhyReport:
    """Return a report on the service. It has no slots if the service is as its spec says.

    The view needs the tables of nodes, services, revisions, rollouts, runs and tasks.
    """
    slots = slots_wanted(view, service)
    broken = [slot for slot in slots if not needs_nothing(view, service, slot)]
    unwell = {id(slot) for slot in broken}
    listed = [
        slot
        for slot in slots
        if id(slot) in unwell or has_just_restarted(view, service, slot, now_ms)
    ]
    summary = summary_of(view, service, slots, broken, len(listed) - len(broken), now_ms)
    outage = tell_outage(view, outage_of(view, service) if broken else None)
    losses = [str(one) for one in findings_of(view, service, now_ms) if one.is_loss]
    if (rollout := view.rollouts.get(service.id)) and rollout.rejection:
        summary.sort(key=lambda line: rollout.rejection not in line)
    if failing := about_failures(view, service):
        is_checked = has_option(service.spec, "healthcheck")
        other = ". The entry answers 503 if all tasks fail Traefik's `healthcheck`" * is_checked
        summary.insert(0, f"{failing}; see `meshswarm logs {service.spec.name}`{other}")
    summary[:0] = (text for name, text in second_writers(view) if name == service.spec.name)
    state = _amid_preemptions(view, service, now_ms) if listed else PassState(view, now_ms)
    return WhyReport(
        service=service.spec.name,
        desired=len(slots),
        healthy=len(slots) - len(broken),
        summary=(*outage, *losses, *(line for line in summary if line not in losses)),
        slots=tuple(_report(state, service, slot) for slot in listed),
    )


def needs_nothing(view: View, service: Service, slot: Slot) -> bool:
    """Return whether the slot has completed, or runs and is healthy."""
    if service.spec.mode.is_job and is_complete(slot, service):
        return True
    task = slot.live
    return has_completed(view, service, slot) if task is None else is_known_well(view, task)


def has_just_restarted(view: View, service: Service, slot: Slot, now_ms: int) -> bool:
    """Return whether the slot's task runs again after failures, and may soon fail once more."""
    task = slot.live
    if task is None or not task.attempt or not failures(slot):
        return False
    if slot.dead[-1] is not last_failure(slot):  # the count outlives a task that is stopped or lost
        return False
    return not is_stable(view, service, slot, task, now_ms)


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
        return (row := set_of(view, task)) is not None and is_deputised(view, row)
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
        or any(is_known_well(view, one) for one in slot.surplus)
        for slot in slots
    )


def silent_node(view: View, task: Task) -> Node | None:
    """Return the task's node if it is silent; else None."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    return node if node and node.state in (NodeState.SUSPECT, NodeState.DOWN) else None


def summary_of(
    view: View, service: Service, slots: list[Slot], broken: list[Slot], fresh: int, now_ms: int
) -> list[str]:
    """Return the state of the service in sentences: its healthy tasks, its rollout, and what holds
    it up."""
    name, well = service.spec.name, len(slots) - len(broken)
    if not slots and service.spec.backup is None:
        return [f"{name} needs no task: {_none_wanted(service)}"]
    if service.spec.mode.is_job:
        lines = list(tell_run(view, service, slots, now_ms))
    else:
        over = sum(has_completed(view, service, slot) for slot in slots)
        lines = [f"{over} of {len(slots)} tasks of {name} completed"] if over else []
        if over < len(slots):
            again = f"; {fresh} of them started again after a failure just now" if fresh else ""
            unwatched = sum(is_unwatched(view, slot) for slot in broken)
            said = f"{well - over} of {len(slots)} tasks of {name} run and are healthy{again}"
            doubt = f"{unwatched} of {len(slots)} tasks of {name} ran when last seen"
            lines += [said] if well > over or not unwatched else []
            lines += [f"{doubt}, and cannot be watched now"] if unwatched else []
        lines += tell_rollout(view, service, slots, now_ms)
    lines += tell_sick_nodes(view, service)
    lines += tell_leaving(view, service, now_ms)
    lines += tell_transfers(view, service, [slot.number for slot in slots])
    lines += tell_sets(view, service, now_ms)
    lines += _tell_awaited_copies(view, service, slots, now_ms)
    lines += warnings_of(view, service)
    lines += tell_low_disks(view, service)
    lines += filter(None, [about_image(view, service)])
    if not any(node.state is NodeState.READY for node in view.nodes.values()):
        lines.append("no node of the cluster is ready")
    if broken and (outage := tell_mass_outage(view)):
        lines.append(outage)
    return lines


def _tell_awaited_copies(
    view: View, service: Service, slots: list[Slot], now_ms: int
) -> Iterator[str]:
    """Yield the databases that the service would preempt if they had a synchronous copy."""
    name, rank = service.spec.name, priority_of(view, service)
    spared = {one for one in immovable(view) if priority_of(view, view.services[one]) < rank}
    if spared and not why_rollout_waits(view, service, now_ms):
        slots = [
            x for x in slots if reason_of(view, service, x, now_ms)[0] is Reason.NO_SUITABLE_NODE
        ]
    if not spared or not slots:
        return
    spec = with_followers(view, name, service.spec.task)
    unit, lower = single(view, name, spec, [x.key for x in slots]), outranked_by(view, service)
    for row in sorted_sets(view):
        node, database = view.nodes.get(row.owner), row.stream.service
        if node is None or view.service_ids.get(database) not in spared:
            continue
        lack = partial(shortage, view, unit, node.id)
        if fits(unit, node, Load(), WITHOUT_COMPANY) and lack(lower) and not lack(lower | spared):
            said = f"it waits until {database} has a synchronous copy"
            yield f"{said}, and can be preempted on {node.name}"


def _none_wanted(service: Service) -> str:
    if service.spec.mode.is_global:
        return "it is global, and each node is drained or does not meet its constraints"
    if goes_to_zero(service.spec):
        work = "request" if is_routed(service.spec) else "work"
        return f"it is idle, and autoscaling starts it for the next {work}"
    if is_stopped(service.spec):
        return f"it is stopped; `meshswarm start {service.spec.name}` starts it"
    return "it is scaled to 0"


def _amid_preemptions(view: View, service: Service, now_ms: int) -> PassState:
    """Return a pass without commands, but with the claims of other services that preempt."""
    trial, state = PassState(view, now_ms), PassState(view, now_ms)
    for other in in_turn(view, services_promised(view) - {service.id}):
        place(trial, other, reconcile(trial, other))
    state.nominated = trial.nominated
    return state


def _report(state: PassState, service: Service, slot: Slot) -> SlotReport:
    view, now_ms = state.view, state.now_ms
    task = slot.live or slot.latest
    node_id = slot.node_id or (task.node_id if task else None)
    reason, message = reason_of(view, service, slot, now_ms)
    return SlotReport(
        slot=slot.number,
        node=node_id and name_of(view, node_id),
        task_id=task.id if task else None,
        revision=task.revision if task else None,
        state=task.status.state if task else None,
        reason=reason,
        message=message,
        since_ms=task.status.since_ms if task else None,
        refusals=_refusals(state, service, slot),
        exits=tuple(_exit(view, dead) for dead in reversed(slot.dead[-MAX_EXITS:])),
        failures=failures(slot),
    )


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
    """Return the future of a task on a silent node, in a sentence."""
    said = f"its node is {node.state.value}: {node.message}"
    row = set_of(view, task) or set_among(view, held_by(view, task), (node.id,))
    if row is not None and (node.state is NodeState.DOWN or not node.restart_ms):
        return f"{said}; {if_silent(view, row)}"
    if node.is_shutting_down and node.state is NodeState.SUSPECT:
        kept = waits_there(view, task)
        return f"its host has shut down; it starts again with {node.name}" + (
            f", because {kept}" if kept else ", unless another node takes it first"
        )
    if node.restart_ms and node.state is NodeState.SUSPECT:
        return f"its node is restarting, {'and the task keeps running' if row else node.message}"
    spec = running_spec(view, task)
    if waits := waits_there(view, task):
        return f"{said}; it goes on there when the node returns, because {waits}"
    is_stranded = node.state is NodeState.DOWN and task.slot > 0
    stays = f"{said}; it goes on there when the node returns"
    stops = f"{said}; its agent stops it after {spec.stop_after_s or 0:g} s without a manager"
    if is_stranded and _runs_once(view, task):
        fate = stays if spec.stop_after_s is None else stops
        return f"{fate}; it is not replaced, because its restart condition is none"
    against = why_nowhere(PassState(view, now_ms), spec, task.service_name) if is_stranded else ""
    but = f", but no other node takes it at present: {against}" if against else ""
    if spec.stop_after_s is not None:
        grace = f"{spec.stop_grace_period_s:g} s of grace"
        return f"{stops}, and it is replaced once that time and {grace} are over{but}"
    if spec.lost_after_s is not None:
        return f"{said}; it is replaced after {spec.lost_after_s:g} s of silence{but}"
    if against:
        return f"{stays}, because no other node takes it: {against}"
    return stays if node.state is NodeState.DOWN and task.slot == 0 else said


def _runs_once(view: View, task: Task) -> bool:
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


def _refusals(state: PassState, service: Service, slot: Slot) -> dict[str, tuple[str, ...]]:
    """Return why each node refuses the slot; empty if the slot's task keeps its node."""
    view, task, name = state.view, slot.live, service.spec.name
    if (task is not None and _keeps_its_node(view, task)) or why_over(view, service, slot):
        return {}
    spec = view.spec_of(task).task if task else service.spec.task
    if (beside := next_beside(view, service, slot)) is not None:
        node = beside.node
        return {} if node is None else {node.name: _against(state, service, slot, spec, node, None)}
    if slot.node_id is not None:
        node = view.nodes[slot.node_id]
        return {node.name: _against(state, service, slot, spec, node, None)}
    home = home_of(state, service, slot.number, spec)
    spec = spec_to_place(state, spec, name, tasks_beside(view, name, slot.number), home)
    if home is not None and home.transfer:
        return {}
    if home is not None and home.is_firm:
        names = [name for name, _ in home.places]
        apart = (f"is not the node of its group: it {home.company}",)
        as_home = partial(opened, home, now_ms=view.clock_ms, view=view, name=name)
        return {
            node.name: _against(state, service, slot, spec, as_home(node), None)
            if node.id in home.nodes
            else _without_data(view, node, names) or apart
            for node in view.sorted_nodes()
        }
    skew = skew_of(state, spec, name)
    return {
        node.name: _against(state, service, slot, spec, node, skew) for node in view.sorted_nodes()
    }


def _without_data(view: View, node: Node, names: list[str]) -> tuple[str, ...]:
    """Return which of these volumes and paths the node keeps as a standby, and which it lacks."""
    copied = [name for name in names if _has_copy(view, node, name)]
    lacking = [name for name in names if name not in copied]
    reasons = [f"has only a standby copy of {', '.join(copied)}"] if copied else []
    reasons += [f"lacks {', '.join(lacking)}, which it must have"] if lacking else []
    return tuple(reasons)


def _has_copy(view: View, node: Node, volume: str) -> bool:
    """Return whether the node has a complete standby copy of the volume, however old."""
    row = sets_by_volume(view).get(volume)
    standby = row.standby(node.id) if row else None
    return standby is not None and standby.state in (CopyState.WHOLE, CopyState.BEHIND)


def _keeps_its_node(view: View, task: Task) -> bool:
    """Return whether the task has a node and needs no other one."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    is_stranded = task.slot > 0 and node is not None and node.state is NodeState.DOWN
    return task.node_id is not None and (not is_stranded or _runs_once(view, task))


def _against(
    state: PassState, service: Service, slot: Slot, spec: TaskSpec, node: Node, skew: Skew | None
) -> tuple[str, ...]:
    """Return every reason why the node may not take the slot's task."""
    view, name = state.view, service.spec.name
    own = {*(task.id for task in slot.tasks), *tasks_beside(view, name, slot.number)}
    own -= {task.id for task in slot.stopping if task.ending is Reason.PREEMPTED}
    unit, others = single(view, name, spec, [slot.key]), dict[str, list[TaskId]]()
    for task in (one for one in view.tasks_on(node.id) if one.id not in own):
        others.setdefault(task.service_name, []).append(task.id)
    holders = {other: part_of(view, node.id, ids) for other, ids in others.items()}
    found = [*fit(unit, node, Occupancy(state, unit, own).of(node.id), holders=holders)]
    if skew is not None and (ahead := skew.against(node)) is not None:
        found.append(ahead)
    return tuple(str(refusal) for refusal in found)


def _exit(view: View, task: Task) -> Exit:
    status = task.status
    made_way = task.ending is Reason.PREEMPTED
    return Exit(
        task_id=task.id,
        revision=task.revision,
        node=task.node_id and name_of(view, task.node_id),
        state=status.state,
        reason=task.ending if made_way else status.reason,
        message="it made way for a task of greater priority" if made_way else status.message,
        exit_code=status.exit_code,
        at_ms=status.since_ms,
    )
