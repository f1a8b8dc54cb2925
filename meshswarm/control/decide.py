"""Make one pass of the control loop. The package's docstring gives the order of its steps."""

from collections.abc import Callable, Iterable, Mapping, Set

from attrs import frozen

from meshswarm.control.attempts import for_successors, without_stranded
from meshswarm.control.jobs.fires import fire_jobs
from meshswarm.control.networks import keep_networks
from meshswarm.control.nodes.conditions import judge_conditions
from meshswarm.control.nodes.liveness import Liveness, LivenessPolicy
from meshswarm.control.nodes.lost_tasks import give_up_tasks, revisit_replaced
from meshswarm.control.nodes.misplaced_tasks import mark_misfits_on, move_misfits
from meshswarm.control.nodes.states import judge
from meshswarm.control.owners import record_owners
from meshswarm.control.pass_cache import Kept
from meshswarm.control.pass_cause import cause_of
from meshswarm.control.pass_state import MAX_COMMANDS, PassState
from meshswarm.control.scheduling.occupancy import watch_claims
from meshswarm.control.scheduling.schedule import explain_waiting, place
from meshswarm.control.services.reaper import reap
from meshswarm.control.services.reconcile import reconcile
from meshswarm.control.stack_revisions import settle_revisions
from meshswarm.control.standby.shapes import shape_groups
from meshswarm.control.standby.standbys import choose_standbys
from meshswarm.control.standby.takeovers import drive_takeovers, groups_rest
from meshswarm.control.visits import in_turn, services_promised, services_to_visit, services_waiting
from meshswarm.control.volumes.host_volumes import note_volumes, tasks_of_forgotten
from meshswarm.control.volumes.transfer_locks import decides_place_of_data
from meshswarm.control.volumes.transfers import drive_transfers
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.store.commands import Simple
from meshswarm.store.view import Key, Table, View

DECISIVE = frozenset(Table) - {
    Table.CONFIGS,
    Table.SECRETS,
    Table.KEPT_FILES,
    Table.SECRETS_KEYS,
}
"""The tables that decisions depend on: all but the contents of configs and secrets."""


@frozen(kw_only=True)
class Decision:
    """The commands of one pass, and when to make the next one."""

    commands: tuple[Simple, ...] = ()
    """The commands to propose, as one batch."""
    cause: str = ""
    """The nodes and services that the commands are about, in words."""
    wake_at_ms: int | None = None
    """When to make the next pass even if no row changes; None if no time is set. `now_ms` if this
    pass was cut short."""
    revisit: frozenset[Key] = frozenset()
    """Rows to add to the next pass's `dirty`: they wait for a time, or this pass did not reach
    them."""
    suspects: tuple[NodeId, ...] = ()
    """Silent nodes that are not down yet. Other managers should probe them."""
    refused: tuple[str, ...] = ()
    """Why the store refused commands that the controllers wanted; to be logged."""


def decide(
    view: View,
    dirty: frozenset[Key] | None,
    liveness: Liveness,
    policy: LivenessPolicy,
    now_ms: int,
    kept: Kept | None = None,
    most: int = MAX_COMMANDS,
) -> Decision:
    """Decide on the rows in `dirty` (None: on all rows), in at most `most` commands.

    `now_ms` is the present log time; it must not be behind the view's. `kept` caches
    results from pass to pass and alters no decision. Pass the same object every time; `dirty` must
    then name every row that has changed since the last pass that used it.
    """
    if kept is not None:
        kept.resting.note_changes(view, dirty)
        kept.loads.note_changes(view, dirty)
    suspects: dict[PassState, tuple[NodeId, ...]] = {}

    def attempt(replaceable: Set[TaskId] | None, spared: Set[ServiceId], first: bool) -> PassState:
        one = PassState(view, now_ms, kept=kept, most=most, replaceable=replaceable, spared=spared)
        one.successors_first = first
        suspects[one] = _run_steps(one, dirty, liveness, policy)
        return one

    state = without_stranded(attempt)
    if kept is not None:
        kept.quiet_view = None if state.commands else view
    return Decision(
        commands=tuple(state.commands),
        cause=cause_of(state),
        wake_at_ms=state.wake_at_ms,
        revisit=frozenset(state.revisit),
        suspects=suspects[state],
        refused=tuple(state.refused),
    )


def _run_steps(
    state: PassState,
    dirty: frozenset[Key] | None,
    liveness: Liveness,
    policy: LivenessPolicy,
) -> tuple[NodeId, ...]:
    """Make one attempt at the pass: run all its steps in order. Return the suspect nodes."""
    view = state.before
    state.leads_since_ms = state.now_ms - liveness.leading_ms
    record_owners(state, dirty)
    dirty = None if dirty is None else dirty | tasks_of_forgotten(view, dirty)
    note_volumes(state, dirty)
    judged = judge(state, liveness, policy)
    judge_conditions(state)
    _drive_volume_groups(state, judged.silent_ms, liveness, policy)
    give_up_tasks(state, dirty, judged.silent_ms, liveness, policy)
    move_misfits(state, _changed(state, dirty))
    drive_transfers(state)
    fire_jobs(state)
    keep_networks(state, _changed(state, dirty))
    visited = _settle_services(state, _changed(state, dirty))
    revisit_replaced(state)
    _explain(state, visited)
    _protect_volume_groups(state)
    settle_revisions(state)
    watch_claims(state)
    return judged.suspects


def _changed(state: PassState, dirty: frozenset[Key] | None) -> frozenset[Key] | None:
    """Return the rows that have changed before the pass or in it; None means all."""
    return None if dirty is None else dirty | state.changed


def _drive_volume_groups(
    state: PassState, silent_ms: Mapping[NodeId, int], liveness: Liveness, policy: LivenessPolicy
) -> None:
    if not groups_rest(state):
        drive_takeovers(state, silent_ms, liveness, policy)
        shape_groups(state)


def _protect_volume_groups(state: PassState) -> None:
    if not groups_rest(state):
        shape_groups(state)  # again, for the tasks that have just got a node
        choose_standbys(state)


def _explain(state: PassState, visited: list[ServiceId]) -> None:
    """Write why tasks wait. The nodes' free resources are final only now."""
    waiting = services_waiting(state.view)
    _each(explain_waiting, state, [service_id for service_id in visited if service_id in waiting])


def _each(
    step: Callable[[PassState, ServiceId], None], state: PassState, service_ids: Iterable[ServiceId]
) -> None:
    """Call `step` for each service. Once the pass is full, leave the rest to the next pass."""
    for service_id in service_ids:
        if not state.is_full:
            step(state, service_id)
        if state.is_full:
            state.look_again(service_id, state.now_ms)


def _settle_services(state: PassState, changed: frozenset[Key] | None) -> list[ServiceId]:
    """Settle the services that the change concerns, and return all that were visited.

    Preempted tasks are replaced, and those that preempt try again, until nothing changes.
    """
    if any(map(decides_place_of_data, state.commands)):
        state.end()
    visited = services_to_visit(state.view, changed)
    _each(_settle, state, for_successors(state, visited) if state.successors_first else visited)
    while True:
        before = len(state.commands)
        outranking = services_promised(state.view)
        displaced, state.disturbed = state.disturbed, set()
        _each(_settle, state, in_turn(state.view, displaced | outranking))
        visited = in_turn(state.view, {*visited, *displaced, *outranking})
        if state.is_full or (len(state.commands) == before and not displaced):
            break
    if state.commands:  # new tasks that fit only an unhealthy node leave it as soon as they can
        mark_misfits_on(state, state.unhealthy_nodes)
    return visited


def _settle(state: PassState, service_id: ServiceId) -> None:
    """Work on one service until it needs no more commands at this instant."""
    while not state.is_full:
        before = len(state.commands)
        place(state, service_id, reconcile(state, service_id))
        reap(state, service_id)
        if len(state.commands) == before:
            return
