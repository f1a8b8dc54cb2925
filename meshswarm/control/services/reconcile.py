"""Make a service's tasks match its spec.

Missing slots are filled and extra ones removed. Each slot's task is replaced, renewed or started
when its time comes.
"""

from collections.abc import Mapping, Sequence
from functools import partial
from heapq import merge
from itertools import islice, takewhile

from attrs import evolve

from meshswarm.control.jobs.runs import reconcile_run
from meshswarm.control.nodes.drain import goes_by_ms, is_leaving, is_overdue, leaves
from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.rollout import carry_on, spend_turns
from meshswarm.control.rollouts.settled_slots import NOTHING, SettledSlots
from meshswarm.control.rollouts.turns import (
    Turn,
    began_ms,
    has_proved_itself,
    is_settled,
    key_of,
    next_turns,
    policy_of,
    why_held_back,
)
from meshswarm.control.scheduling.beside import end_cut_off
from meshswarm.control.scheduling.priorities import budget_of
from meshswarm.control.scheduling.sidecars import sidecars_of
from meshswarm.control.services.dependencies import has_stopping_dependents, is_still_needed, unmet
from meshswarm.control.services.idle_slots import HISTORY, ServiceSlots
from meshswarm.control.services.restart import (
    Successor,
    history_of,
    stays_down,
    successor,
    was_lost,
)
from meshswarm.control.services.slot_steps import draft, end_delays, keep, remove, slots_by_node
from meshswarm.control.services.slots import Slot, is_halted, is_outdated
from meshswarm.control.volumes.homes import has_data
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.node import NodeState
from meshswarm.model.rollout import UpdateOrder
from meshswarm.model.service import RestartCondition, RuntimeKind, Service, TaskSpec
from meshswarm.model.task import DesiredState, Health, Reason, Task, TaskState
from meshswarm.store.commands import CreateTask, ForgetTask, SetDesired
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.lookups.vitals import awaits_answers
from meshswarm.store.view import View


def reconcile(state: PassState, service_id: ServiceId) -> list[CreateTask]:
    """Create, stop and renew the service's tasks; return the new tasks that still need a node."""
    service = state.view.services.get(service_id)
    if service is None:
        remove_all(state, service_id)
        return []
    if service_id in state.reverted:
        return []
    if is_stopped(service.spec):
        halt(state, service)
        return []
    end_delays(state, service)
    if service.spec.mode.is_job:
        return reconcile_run(state, service)
    if service.spec.task.main_service is not None:
        end_cut_off(state, service_id)
    wanted, unwanted, counted = _divide_slots(state, service)
    if unwanted:
        remove(state, unwanted)
        state.slots_of(service_id)  # so that `counted` leaves out the removed slots
    wanted = [_without_surplus(state, service, slot) for slot in wanted]
    carry_on(state, service, wanted, counted)
    if service_id in state.reverted:
        return []
    turns = {key_of(turn.slot): turn for turn in next_turns(state, service, wanted, counted)}
    spend_turns(state, service, sum(t.revision == service.revision for t in turns.values()))
    if counted.outdated and turns:
        slots = {key_of(turn.slot): turn.slot for turn in turns.values()}
        slots |= {key_of(slot): slot for slot in wanted}
        wanted = sorted(slots.values(), key=lambda slot: slot.number)
    return _drafts(state, service, wanted, turns)


def _drafts(
    state: PassState, service: Service, wanted: Sequence[Slot], turns: Mapping[str, Turn]
) -> list[CreateTask]:
    """Continue each slot, or renew it if it has its turn; return the tasks that still need a
    node."""
    drafts: list[CreateTask] = []
    held = unmet(state.view, service)
    for slot in wanted:
        if held is not None and (slot.latest is None or is_halted(slot)):
            continue
        if len(drafts) > state.commands_left:
            break  # The pass is full once these are placed; the next pass does the rest.
        turn = turns.get(key_of(slot)) if turns else None
        made = _renew(state, service, turn) if turn else _keep(state, service, slot)
        if made is not None and made.node_id is not None:
            state.do(made)
        elif made is not None:
            drafts.append(made)
    return drafts


# --- which slots ------------------------------------------------------------------------------


def _divide_slots(
    state: PassState, service: Service
) -> tuple[list[Slot], list[Slot], SettledSlots]:
    """Return the slots to continue or fill, the slots to remove, and those that a rollout only
    counts.

    Slots that need nothing (`idle_slots`) are in neither list. That keeps a pass over a large
    service short.
    """
    slots = state.slots_of(service.id)
    if service.spec.mode.is_global:
        return *slots_by_node(state, service, slots.everyone()), NOTHING
    others, counted = slots.others(), NOTHING
    rollout = state.view.rollouts.get(service.id)
    is_rolled_out = rollout is not None and rollout.phase.is_active
    moves = (slot for slot in others if is_outdated(slot, service) or leaves(state.view, slot))
    if is_rolled_out or SettledSlots(slots).outdated or any(moves):
        unsettled = slots.settle(policy_of(state.view, service), partial(is_settled, state))
        on_dead = {number for node in _dead(state.view) for number in slots.surplus.on(node)}
        counted = SettledSlots(slots, frozenset(on_dead & slots.settled))
        watched = {*unsettled, *counted.on_dead_nodes, *slots.finished.troubled}
        others += slots.numbered(sorted(watched))
    shares = service.spec.task.main_service is not None
    is_paired = shares or bool(sidecars_of(state.view, service.spec.name))
    return *_replicated(state, service, slots, others, is_paired=is_paired), counted


def _dead(view: View) -> list[NodeId]:
    """Return the nodes that are down."""
    return [node.id for node in view.nodes.values() if node.state is NodeState.DOWN]


def _replicated(
    state: PassState,
    service: Service,
    known: ServiceSlots,
    slots: Sequence[Slot],
    *,
    is_paired: bool,
) -> tuple[list[Slot], list[Slot]]:
    """Return the slots that a replicated service should have, and the extra ones.

    `slots` are the slots to look at, `known` has all of them. Only as many missing or extra slots
    are included as the pass can take.

    `is_paired` says that the service follows another one, or is followed. It then has the slots
    from 1 to the number of replicas, so that each slot has its counterpart in the other service.
    """
    replicas, most = service.spec.replicas, state.commands_left + 1
    strays = [slot for slot in slots if slot.number == 0]
    taken = [slot for slot in slots if slot.number > 0 and not slot.is_left]
    if is_paired:
        extra = known.surplus.beyond(replicas, most)
    else:
        count = min(most, max(0, len(known.surplus) - replicas))
        extra = known.surplus.first(count, partial(has_data, state, service))
    going = set(extra)
    wanted = [slot for slot in taken if slot.number not in going]
    lacking = max(0, replicas - len(known.surplus) + len(extra))
    again = takewhile(lambda number: number <= replicas, known.left)
    numbers = list(islice(merge(again, known.free(replicas)), min(most, lacking)))
    left = {slot.number: slot for slot in known.numbered(numbers)}
    missing = [left.get(number, Slot(number=number)) for number in numbers]
    unwanted = strays + known.numbered(extra)
    return sorted(wanted + missing, key=lambda slot: slot.number), unwanted


# --- one slot ---------------------------------------------------------------------------------


def _without_surplus(state: PassState, service: Service, slot: Slot) -> Slot:
    """Stop the slot's live tasks except for one, and return the slot after that.

    With start-first the old task stays too, until the new one has proved itself; with stop-first,
    until the new one is fetched. The task to keep is chosen by its revision, which should be the
    current one, then by whether it may stay on its node, then by its health. So a rollback, or a
    move that is called off, stops the new task and leaves the old one alone.
    """
    live = [task for task in slot.tasks if task.is_live]
    if len(live) < 2:
        return slot
    left = [task for task in live if not is_called_off(state.view, service, task, live)]
    left = [task for task in left if task.revision == service.revision] or left
    left = [task for task in left if not is_leaving(state.view, task)] or left
    kept = max(reversed(left), key=lambda task: (task.is_healthy, not task.is_ahead))
    beside = (still_serving if kept.is_ahead else _beside)(state, service, kept, live)
    for task in live:
        if task is not kept and task is not beside:
            state.do(SetDesired(task_id=task.id, desired=DesiredState.SHUTDOWN))
    others = [state.view.tasks[task.id] for task in slot.tasks if task is not kept]
    return evolve(slot, tasks=(*others, kept))


def _beside(state: PassState, service: Service, kept: Task, live: Sequence[Task]) -> Task | None:
    """Return the old task that runs on until its successor `kept` has proved itself."""
    view, now_ms = state.view, state.now_ms
    is_first = policy_of(view, service).order is UpdateOrder.START_FIRST
    is_rolled_out = is_first and kept.revision == service.revision
    # A task that is younger than `kept` belongs to a revision that was given up meanwhile.
    olds = [
        task
        for task in live
        if task is not kept
        and task.is_healthy
        and task.created_at_ms <= kept.created_at_ms
        and (
            (is_rolled_out and task.revision != kept.revision)
            or (is_leaving(view, task) and not is_overdue(view, task, now_ms))
        )
    ]
    is_proven = bool(olds) and has_proved_itself(state, service, kept)
    if is_proven and olds[-1].revision != kept.revision and kept.status.health is Health.HEALTHY:
        is_proven = not awaits_answers(view, service)  # only a checked task gets requests early
    if not olds or (is_proven and not _is_on_trial(state, service, kept)):
        return None
    by_ms = goes_by_ms(view, olds[-1])
    if by_ms is not None and by_ms > now_ms:
        state.look_again(service.id, by_ms)
    return olds[-1]


def _is_on_trial(state: PassState, service: Service, task: Task) -> bool:
    """Return whether the only replica's new task has no health check, and is within `monitor`.

    A crash in that time fails the rollout, and then the old task is the only one that can serve.
    """
    policy = policy_of(state.view, service)
    if not policy.prefers_start_first or policy.min_healthy_s is not None:
        return False
    until_ms = began_ms(task, state.now_ms) + round(1_000 * policy.monitor_s)
    is_alone = service.spec.replicas == 1 and not service.spec.mode.is_global
    return is_alone and task.status.health is Health.NONE and not state.is_due(service.id, until_ms)


def _keep(state: PassState, service: Service, slot: Slot) -> CreateTask | None:
    """Continue a slot that does not have its turn."""
    is_held_back = slot.live is None and bool(why_held_back(state, service, slot))
    return keep(state, service, slot, is_held_back=is_held_back)


def _renew(state: PassState, service: Service, turn: Turn) -> CreateTask | None:
    """Draft the slot's new task, and stop the present one unless both may run together for a
    while."""
    if turn.start_first:
        return _add(state, service, turn)
    live, spec = turn.slot.live, state.view.revisions[service.id][turn.revision].task
    is_last = live is not None and live.revision == turn.revision
    is_last &= spec.restart.condition is RestartCondition.NONE
    if not is_last and (serving := waits_for_fetch(state, turn.slot, spec)) is not None:
        return _add(state, service, turn, replaces=serving)
    if live is not None:
        state.do(SetDesired(task_id=live.id, desired=DesiredState.SHUTDOWN))
    if is_last:
        return None
    now = [state.view.tasks[task.id] for task in turn.slot.tasks]
    slot = evolve(turn.slot, tasks=tuple(now))
    return draft(state, service, slot, Successor(revision=turn.revision))


def _add(
    state: PassState, service: Service, turn: Turn, replaces: Task | None = None
) -> CreateTask | None:
    """Draft a task beside the slot's present one; after a failure, with the delay of a restart.

    With `replaces`, the new task is only fetched while that task runs. During a move the slot has
    two tasks already. One of them stops, and the new task waits for that.
    """
    slot = turn.slot
    for task in slot.tasks:
        if task.is_live and task is not (replaces or slot.live):
            state.do(SetDesired(task_id=task.id, desired=DesiredState.SHUTDOWN))
    slot = evolve(slot, tasks=tuple(state.view.tasks[task.id] for task in slot.tasks))
    since_ms = slot.live.created_at_ms if slot.live else 0
    before = [
        task
        for task in slot.dead
        if task.revision == turn.revision and task.created_at_ms >= since_ms
    ]
    if service.spec.task.restart.condition is RestartCondition.NONE:
        before = [task for task in before if _had_its_chance(task)]
    following: Successor | None = Successor(revision=turn.revision)
    if before:
        tried = evolve(slot, tasks=tuple(before))
        restart = service.spec.task.restart
        following = successor(tried, restart, turn.revision, state.now_ms)
    return None if following is None else draft(state, service, slot, following, replaces)


def _had_its_chance(task: Task) -> bool:
    """Return whether the ended task ran or failed, and was not just called off or lost."""
    is_withdrawn = task.desired > DesiredState.RUNNING or was_lost(task)
    return task.status.started_at_ms is not None or not is_withdrawn


# --- handing a slot over to a successor that must not run beside the old task ---------------------
# The successor is created *ahead*: it gets a node, and fetches its image, configs and secrets
# there. Only then is the old task stopped. If the fetch fails, the old task runs on.


def waits_for_fetch(state: PassState, slot: Slot, spec: TaskSpec) -> Task | None:
    """Return the slot's task that runs on until a successor with this spec is fetched.

    Return None if no task runs, or if there is nothing to fetch.
    """
    if spec.runtime is RuntimeKind.PROCESS and not spec.files:
        return None
    return _running(state, [task for task in slot.tasks if task.is_live])


def still_serving(
    state: PassState, service: Service, ahead: Task, live: Sequence[Task]
) -> Task | None:
    """Return the task among `live` that `ahead` will replace; None if it may stop now."""
    old = _running(state, live)
    if old is None or (_is_fetched(state.view, ahead) and _may_stop(state, service, old, ahead)):
        return None
    if (by_ms := goes_by_ms(state.view, old)) is not None:
        state.look_again(service.id, by_ms)
    return old


def is_called_off(view: View, service: Service, task: Task, live: Sequence[Task]) -> bool:
    """Return whether the task is ahead in vain: its node is down, or its rollout is paused."""
    others = [
        other for other in live if other is not task and other.status.state is TaskState.RUNNING
    ]
    if not task.is_ahead or not others:
        return False
    if task.node_id is not None and is_lost(view, task.node_id):
        return True
    rollout = view.rollouts.get(service.id)
    is_paused = rollout is not None and rollout.phase.is_paused
    return is_paused and all(other.revision != task.revision for other in others)


def _running(state: PassState, live: Sequence[Task]) -> Task | None:
    """Return the task that is worth keeping: a healthy one if possible, and else the newest."""
    found = [
        task
        for task in live
        if task.status.state is TaskState.RUNNING and not is_overdue(state.view, task, state.now_ms)
    ]
    return max(reversed(found), key=lambda task: task.is_healthy, default=None)


def _is_fetched(view: View, task: Task) -> bool:
    """Return whether the task has all that it needs, on a node that has not fallen silent since."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    is_there = node is not None and node.state is NodeState.READY
    return is_there and task.status.state is TaskState.READY


def _may_stop(state: PassState, service: Service, old: Task, ahead: Task) -> bool:
    """Return whether a move still keeps to `max_unavailable`, as others may have failed since."""
    if old.revision != ahead.revision or not old.is_healthy:
        return True
    return budget_of(state.view, service, with_handovers=False) >= 1


# --- removed and stopped services, in the order of their dependencies -----------------------------


STOP_ORDER_MS = 200
"""How often to check a removed or stopped service that must wait until others have stopped."""


def remove_all(state: PassState, service_id: ServiceId) -> None:
    """Stop the tasks of a removed service, unless other services must stop first."""
    task_id = next(iter(state.view.tasks_by_service.get(service_id, ())), None)
    if task_id is None:
        return
    if is_still_needed(state, service_id, state.view.tasks[task_id].service_name):
        state.look_again(service_id, state.now_ms + STOP_ORDER_MS)
        return
    remove(state, state.slots_of(service_id).first_others(state.commands_left + 1))


def halt(state: PassState, service: Service) -> None:
    """End the tasks of a stopped service, after those of its stopped dependents.

    The rows stay as history, so the nodes keep their logs and unnamed volumes.
    """
    slots = state.slots_of(service.id).everyone()
    if any(slot.live for slot in slots) and has_stopping_dependents(state.view, service):
        state.look_again(service.id, state.now_ms + STOP_ORDER_MS)
        return
    state.do_each(
        [
            SetDesired(task_id=task.id, desired=DesiredState.SHUTDOWN, reason=Reason.STOPPED)
            for slot in slots
            for task in slot.tasks
            if task.desired <= DesiredState.RUNNING and (task.is_live or task is slot.latest)
        ]
    )
    # A task that was shut down earlier cannot get `Reason.STOPPED`, so it might never restart.
    policy, marked = service.spec.task.restart, state.slots_of(service.id).everyone()
    bare = (slot for slot in marked if not slot.tasks[-1].status.has_unnamed_volumes)
    ended = (slot for slot in bare if slot.tasks[-1].desired is DesiredState.SHUTDOWN)
    remove(state, [slot for slot in ended if stays_down(slot, policy, service.revision)])
    carry_on(state, service, [])


# --- rows of ended tasks --------------------------------------------------------------------------
# A row is deleted if it exceeds the history of its slot, or if the slot is being removed.


def reap(state: PassState, service_id: ServiceId) -> None:
    """Forget the service's ended tasks that are no longer of interest."""
    slots = state.slots_of(service_id).ended(state.commands_left + 1)
    if not slots:
        return
    service = state.view.services.get(service_id)
    if service is None and is_still_needed(state, service_id, slots[0].tasks[0].service_name):
        return  # a migration's rows keep the database up until the migration's dependents stop
    keep = 0 if service is None else history_of(service.spec.task.restart, HISTORY)
    forgotten: list[ForgetTask] = []
    for slot in slots:
        unwanted = [task for task in slot.dead if task.desired is DesiredState.REMOVE]
        history = [task for task in slot.dead if task.desired is not DesiredState.REMOVE]
        rows = [*unwanted, *history[: max(0, len(history) - keep)]]
        forgotten += [ForgetTask(task_id=task.id) for task in rows]
    state.do_each(forgotten)
