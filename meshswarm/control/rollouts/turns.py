"""Choose the slots to renew next: for a new revision, or to leave a node (`drain`).

A slot that has the current revision is *well* once its task has been running and healthy for long
enough; until then it is *busy*. A rollout makes at most `parallelism` slots busy at a time, so a
revision that keeps failing leaves the other slots as they are. As many more may be busy only
because their old tasks are still stopping. Broken slots come first, since renewing them interrupts
nothing.
"""

import math
from collections.abc import Sequence

from attrs import frozen

from meshswarm.control.nodes.drain import is_leaving, leaves, moves
from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.settled_slots import NOTHING, SettledSlots
from meshswarm.control.scheduling.beside import place_beside
from meshswarm.control.scheduling.nowhere import why_nowhere
from meshswarm.control.scheduling.preempt import can_preempt_for
from meshswarm.control.scheduling.sidecars import main_task_of, sidecar_tasks, sidecars_of
from meshswarm.control.services.dependencies import runs_to_its_end, unmet
from meshswarm.control.services.fallback_spec import needs_more, old_spec
from meshswarm.control.services.restart import stays_down
from meshswarm.control.services.slots import Slot, is_outdated
from meshswarm.control.volumes.homes import home_of
from meshswarm.control.volumes.host_volumes import contested_volumes
from meshswarm.model.host_data import data_paths
from meshswarm.model.node import NodeState
from meshswarm.model.rollout import Rollout, UpdateOrder, UpdatePolicy
from meshswarm.model.service import Service, ServiceSpec, TaskSpec
from meshswarm.model.task import DesiredState, Health, Task, TaskState
from meshswarm.model.update_order import in_effect, shared_by_replicas
from meshswarm.store.lookups.vitals import awaits_answers
from meshswarm.store.lookups.volumes import is_split
from meshswarm.store.view import View

SETTLE_MS = 2_000
"""How long a new task must run before its slot counts as updated, if the service has neither
`min_healthy_s` nor a health check. Each earlier failure in the slot doubles the time, so that a
slow crash does not pass for success."""

MAX_DOUBLINGS = 6

ELECTION_MS = 15_000
"""How long before a leader's start the reports of agents are assumed to have had no leader."""

REPORTS_MS = 3_000
"""How long a new leader waits for such reports. Agents repeat them at least every 2 s."""

MAX_OBSTACLES = 100
"""How many slots are checked, at most, to find one whose new task has a node. Further slots would
give the same result."""


@frozen(kw_only=True)
class Turn:
    """A slot to renew now, and the revision that it gets."""

    slot: Slot
    revision: int
    start_first: bool = False
    """Whether the old task keeps running until the new one is well."""


@frozen(kw_only=True)
class SlotStanding:
    """A service's slots by how far they are with its current revision."""

    well: tuple[Slot, ...]
    """Slots whose task has the current revision and has been healthy for long enough."""
    busy: tuple[Slot, ...]
    """Slots that are being renewed or are broken, except for those that the rollout has given
    up."""
    outdated: tuple[Slot, ...]
    """Slots with another revision, in the order in which to renew them; only the first ones if
    there are many."""
    more_well: int = 0
    """The number of further slots like those in `well`."""
    more_outdated: int = 0
    """The number of further slots like those in `outdated`."""

    @property
    def all_well(self) -> int:
        """Return how many slots are well."""
        return len(self.well) + self.more_well

    @property
    def all_outdated(self) -> int:
        """Return how many slots have another revision."""
        return len(self.outdated) + self.more_outdated


def policy_of(view: View, service: Service) -> UpdatePolicy:
    """Return the policy of the present rollout: `rollback` if it goes back, else `update`."""
    rollout = view.rollouts.get(service.id)
    goes_back = rollout is not None and rollout.phase.goes_back
    spec = service.spec
    return with_order(view, spec, spec.rollback if goes_back else spec.update)


def with_order(view: View, spec: ServiceSpec, policy: UpdatePolicy) -> UpdatePolicy:
    """Return one of the service's policies with the order that its rollouts try first.

    Sidecars stay with the old task until that stops, so their main container gains nothing by
    starting first: its new task would get traffic without them, or never become healthy.
    """
    if policy.prefers_start_first and sidecars_of(view, spec.name):
        return policy
    return in_effect(spec, policy)


def key_of(slot: Slot) -> str:
    """Return the slot's name within its service, as in `Rollout.failed`."""
    return str(slot.number) if slot.number else slot.node_id or ""


def standing_of(
    state: PassState, service: Service, slots: Sequence[Slot], counted: SettledSlots = NOTHING
) -> SlotStanding:
    """Return how far the slots, and those in `counted`, are with the current revision.

    If time alone may change the result, the pass is repeated then.
    """
    rollout = state.view.rollouts.get(service.id)
    failed = frozenset(rollout.failed if rollout else ())
    is_first = policy_of(state.view, service).order is UpdateOrder.START_FIRST
    well: list[Slot] = []
    busy: list[Slot] = []
    outdated: list[Slot] = []
    for slot in slots:
        if is_outdated(slot, service):
            outdated.append(slot)
            if is_first and slot.live is not None and slot.stopping:
                busy.append(slot)  # a new task that was stopped may still run beside the old one
        elif slot.latest is None or (is_out_of_reach(state, service, slot) and not slot.surplus):
            continue
        elif is_well(state, service, slot):
            well.append(slot)
        elif key_of(slot) not in failed or slot.surplus:
            busy.append(slot)
    at_once = policy_of(state.view, service).parallelism or state.commands_left
    following = counted.next_outdated(failed, min(at_once, state.commands_left) + MAX_OBSTACLES + 1)
    outdated += following
    outdated.sort(key=lambda slot: (key_of(slot) in failed, _least_missed(slot)))
    return SlotStanding(
        well=tuple(well),
        busy=tuple(busy),
        outdated=tuple(outdated),
        more_well=counted.well,
        more_outdated=counted.outdated - len(following),
    )


def next_turns(
    state: PassState, service: Service, slots: Sequence[Slot], counted: SettledSlots = NOTHING
) -> list[Turn]:
    """Return the slots to renew now.

    If time alone may change the result, the pass is repeated then.
    """
    found = _rollout_turns(state, service, slots, counted)
    if not any(leaves(state.view, slot) for slot in slots):
        return found
    taken = {key_of(turn.slot) for turn in found}
    under_way = len(found) + sum(_is_moving(state, slot) for slot in slots)
    rest = [slot for slot in slots if key_of(slot) not in taken]
    for move in moves(state, service, rest, policy_of(state.view, service), under_way):
        task = move.slot.live
        assert task is not None, "only a live task can leave"
        turn = Turn(slot=move.slot, revision=task.revision, start_first=move.start_first)
        found.append(turn)
    return found


def _rollout_turns(
    state: PassState, service: Service, slots: Sequence[Slot], counted: SettledSlots
) -> list[Turn]:
    """Return the slots to renew now for the current revision."""
    rollout = state.view.rollouts.get(service.id)
    if rollout is not None and rollout.phase.is_paused:
        return []
    if not (counted.outdated or any(is_outdated(slot, service) for slot in slots)):
        return []
    if unmet(state.view, service, for_rollout=True) is not None:
        return []
    standing = standing_of(state, service, slots, counted)
    allowance = _allowance(state, service, rollout, standing)
    early_allowance = _allowance(
        state, service, rollout, standing, _winding_down(state, service, standing)
    )
    spare = _spare(service, slots, standing)
    found: list[Turn] = []
    in_vain = 0
    for slot in standing.outdated:
        if len(found) >= early_allowance or in_vain >= MAX_OBSTACLES:
            break
        working = slot.live if slot.live is not None and slot.live.is_healthy else None
        if working is not None and not state.may_replace(working):
            continue
        start_first, against = _order_and_obstacle(state, service, slot)
        if against:
            in_vain += 1
            continue
        # An early turn never stops first: both tasks may fit once the old tasks have ended.
        if not start_first and (len(found) >= allowance or (working is not None and spare < 1)):
            break
        if working is not None:
            spare -= not start_first
            state.replaced.add(working.id)
        found.append(Turn(slot=slot, revision=service.revision, start_first=start_first))
    return found


def _spare(service: Service, slots: Sequence[Slot], standing: SlotStanding) -> float:
    """Return how many serving tasks may stop. While added replicas start, the last one stays."""
    if service.spec.mode.is_global or service.spec.task.main_service is not None:
        return math.inf
    is_growing = any(slot.latest is None for slot in slots) or any(
        all(task.revision == service.revision for task in slot.tasks) for slot in standing.busy
    )
    if not is_growing:
        return math.inf
    serving = sum(slot.live is not None and slot.live.is_healthy for slot in standing.outdated)
    return standing.all_well + standing.more_outdated + serving - 1


def _winding_down(state: PassState, service: Service, standing: SlotStanding) -> int:
    """Return how many busy slots the next turns need not wait for, at most `parallelism`.

    Their new tasks have proved themselves, and the old ones only finish their requests and stop.
    """
    policy = policy_of(state.view, service)
    if policy.delay_s or awaits_answers(state.view, service):
        return 0
    relieved = sum(
        slot.live is not None and has_proved_itself(state, service, slot.live)
        for slot in standing.busy
        if not (slot.surplus or is_outdated(slot, service))
    )
    return 0 if runs_to_its_end(state.view, service) else min(relieved, policy.parallelism)


def _allowance(
    state: PassState,
    service: Service,
    rollout: Rollout | None,
    standing: SlotStanding,
    more: int = 0,
) -> int:
    """Return how many slots the rollout may renew now, if `more` busy slots do not count."""
    parallelism = policy_of(state.view, service).parallelism
    allowance = parallelism + more - len(standing.busy) if parallelism else standing.all_outdated
    if rollout is None:
        return allowance
    if allowance > 0 and not state.is_due(service.id, rollout.not_before_ms):
        return 0
    return allowance if rollout.slots_left is None else min(allowance, rollout.slots_left)


# --- one slot ---------------------------------------------------------------------------------


def starts_first(view: View, service: Service, slot: Slot) -> bool:
    """Return whether the slot's new task starts beside the old one.

    It does not if the old task is unhealthy, or if both would use the same path, or a volume that
    the service's replicas do not share anyway.
    """
    policy = policy_of(view, service)
    if policy.order is UpdateOrder.STOP_FIRST or slot.live is None:
        return False
    old, new, live = view.spec_of(slot.live).task, service.spec.task, slot.live
    if not live.is_healthy or live.status.has_unnamed_volumes:
        return False
    has_subnets = any(use.ipam for use in (*old.networks, *new.networks))
    if policy.prefers_start_first and has_subnets and old.networks != new.networks:
        return False  # an engine may be unable to have the old and the new network at once
    if set(data_paths(service.spec, old)) & set(data_paths(service.spec, new)):
        return False
    shared = shared_by_replicas(service.spec)
    return all(
        name in shared and not is_split(view, name)
        for name in contested_volumes(old, new, service.spec.name, str(slot.number))
    )


def obstacle(state: PassState, service: Service, slot: Slot) -> str:
    """Return why the slot's new task would find no node; empty if nothing keeps the slot from its
    turn.

    A slot without a healthy task is renewed anyway, unless `why_held_back` objects. A global
    service's slot must wait for its node.
    """
    return _order_and_obstacle(state, service, slot)[1]


def order_for(state: PassState, service: Service, slot: Slot) -> UpdateOrder:
    """Return the order in which the slot would be renewed now."""
    start_first = _order_and_obstacle(state, service, slot)[0]
    return UpdateOrder.START_FIRST if start_first else UpdateOrder.STOP_FIRST


def _order_and_obstacle(state: PassState, service: Service, slot: Slot) -> tuple[bool, str]:
    """Return whether the slot starts first, and its `obstacle`.

    A service that only prefers start-first stops first where both tasks fit on no node.
    """
    start_first = starts_first(state.view, service, slot)
    against = _obstacle(state, service, slot, start_first)
    if against and start_first and policy_of(state.view, service).prefers_start_first:
        return False, _obstacle(state, service, slot, start_first=False)
    return start_first, against


def _obstacle(state: PassState, service: Service, slot: Slot, start_first: bool) -> str:
    works = slot.live is not None and slot.live.is_healthy
    if not works and slot.node_id is None:
        return why_held_back(state, service, slot)
    return why_no_node(state, service, slot, service.spec.task, slot.live if start_first else None)


def is_out_of_reach(state: PassState, service: Service, slot: Slot) -> bool:
    """Return whether the slot's state says nothing about the current revision.

    That is so if its node is down, or, in a global service, not ready. It is also so if no node
    takes its task, unless a rollout has stopped an older task that had a node.
    """
    if slot.node_id is not None:
        return state.view.nodes[slot.node_id].state is not NodeState.READY
    task = slot.live
    if task is None:
        return False
    if task.node_id is not None:
        node = state.view.nodes.get(task.node_id)
        return node is not None and node.state is NodeState.DOWN
    return not any(
        task.revision != service.revision
        and task.node_id is not None
        and task.desired >= DesiredState.SHUTDOWN
        for task in slot.tasks
    )


def is_well(state: PassState, service: Service, slot: Slot) -> bool:
    """Return whether the slot's only task has been healthy for long enough, or has completed for
    good."""
    task = slot.live
    if task is None:
        latest, policy = slot.latest, service.spec.task.restart
        is_over = stays_down(slot, policy, service.revision) is not None
        return latest is not None and is_over and latest.status.state is TaskState.COMPLETE
    if runs_to_its_end(state.view, service) or not has_proved_itself(state, service, task):
        return False
    if awaits_answers(state.view, service):
        return False
    order = policy_of(state.view, service).order
    return order is UpdateOrder.STOP_FIRST or not (slot.stopping or slot.surplus)


def has_proved_itself(state: PassState, service: Service, task: Task) -> bool:
    """Return whether the task has been running and healthy for long enough.

    If not yet, the pass is repeated then.
    """
    at_ms = settles_at_ms(task, policy_of(state.view, service), state.now_ms)
    return at_ms is not None and state.is_due(service.id, _confirmed_at_ms(state, at_ms))


def _confirmed_at_ms(state: PassState, at_ms: int) -> int:
    """Return when it is known that a task has lasted until `at_ms`.

    While there was no leader, agents could not report a crash. They get time to do so now.
    """
    is_in_doubt = state.leads_since_ms - ELECTION_MS < at_ms
    return max(at_ms, state.leads_since_ms + REPORTS_MS) if is_in_doubt else at_ms


def settles_at_ms(task: Task, policy: UpdatePolicy, now_ms: int) -> int | None:
    """Return when the task has been healthy for long enough; None while it is not running or not
    healthy."""
    if not task.is_healthy:
        return None
    needed_ms = trial_ms(task, policy)
    return 0 if needed_ms is None else began_ms(task, now_ms) + needed_ms


def trial_ms(task: Task, policy: UpdatePolicy) -> int | None:
    """Return how long the task must run to prove itself; None if its health check is proof."""
    least_ms = SETTLE_MS
    if policy.min_healthy_s is not None:
        least_ms = round(policy.min_healthy_s * 1_000)
    elif task.status.health is Health.HEALTHY and task.attempt == 0:
        return None
    return least_ms << min(task.attempt, MAX_DOUBLINGS)


def is_settled(state: PassState, task: Task) -> bool:
    """Return whether the task has been healthy for long enough, and its rollout no longer watches
    it."""
    service = state.view.services[task.service_id]
    is_judged = task.revision == service.revision and awaits_answers(state.view, service)
    if is_judged or runs_to_its_end(state.view, service):
        return False
    policy = policy_of(state.view, service)
    at_ms = settles_at_ms(task, policy, state.now_ms)
    began = max(task.status.since_ms, task.created_at_ms)
    watched_until_ms = began + round(1_000 * policy.monitor_s)
    if at_ms is None:
        return False
    return _confirmed_at_ms(state, max(at_ms, watched_until_ms)) <= state.now_ms


def began_ms(task: Task, now_ms: int) -> int:
    """Return since when the task has been running.

    If the agent's clock contradicts log time, the task's creation counts instead.
    """
    since_ms = task.status.since_ms
    return since_ms if task.created_at_ms <= since_ms <= now_ms else task.created_at_ms


def _is_moving(state: PassState, slot: Slot) -> bool:
    """Return whether the slot is on the way to a new node.

    That is: its task is starting there for the first time, or an older task beside it still has to
    leave.
    """
    task = slot.live
    if task is None or task.node_id is None:
        return False
    if any(is_leaving(state.view, task) for task in slot.surplus):
        return True
    if is_leaving(state.view, task):
        return False
    return not task.attempt and not task.is_healthy


def _least_missed(slot: Slot) -> tuple[bool, bool, int, str]:
    """Sort slots without a live task first, then those with an unhealthy one, then by number."""
    task = slot.live
    return (task is not None, task is not None and task.is_healthy, slot.number, slot.node_id or "")


# --- slots that are held back ---------------------------------------------------------------------
# A slot without a healthy task keeps its old version if the new one would only wait.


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
