"""Make one pass of the control loop. The package's docstring gives the order of its steps."""

from collections.abc import Callable, Collection, Iterable

from attrs import evolve, frozen

from meshswarm.control.jobs.fires import fire_jobs
from meshswarm.control.networks import keep_networks
from meshswarm.control.nodes.liveness import Liveness, LivenessPolicy
from meshswarm.control.nodes.lost_tasks import give_up_tasks, revisit_replaced
from meshswarm.control.nodes.misplaced_tasks import move_misfits
from meshswarm.control.nodes.states import judge
from meshswarm.control.owners import record_owners
from meshswarm.control.pass_cache import Kept
from meshswarm.control.pass_state import MAX_COMMANDS, PassState
from meshswarm.control.scheduling.followers import with_followers
from meshswarm.control.scheduling.schedule import explain_waiting, place
from meshswarm.control.services.idle_slots import drained_nodes
from meshswarm.control.services.reaper import reap
from meshswarm.control.services.reconcile import reconcile
from meshswarm.control.stack_revisions import settle_revisions
from meshswarm.control.standby.shapes import shape_sets
from meshswarm.control.standby.standbys import choose_standbys
from meshswarm.control.standby.takeovers import drive_takeovers, sets_rest
from meshswarm.control.ties.groups import groups_in
from meshswarm.control.volumes.host_volumes import note_volumes, tasks_of_forgotten, was_forgotten
from meshswarm.control.volumes.transfers import drive_transfers
from meshswarm.formats.wording import first_few
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.host_data import TOGETHER
from meshswarm.model.rollout import RolloutReason
from meshswarm.model.service import Service
from meshswarm.store.commands import SetNodeState, Simple
from meshswarm.store.view import Key, Table, View

DECISIVE = frozenset(Table) - {
    Table.CONFIGS,
    Table.SECRETS,
    Table.KEPT_FILES,
    Table.SECRETS_KEYS,
}
"""The tables that decisions depend on: all but the contents of configs and secrets."""

MAX_NAMES = 3
"""How many nodes, and how many services, `Decision.cause` names; it counts the others."""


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

    `now_ms` is the leader's wall clock; it must not be behind the view's log time. `kept` caches
    results from pass to pass and alters no decision. Pass the same object every time; `dirty` must
    then name every row that has changed since the last pass that used it.
    """
    if kept is not None:
        kept.resting.note_changes(view, dirty)
        kept.loads.note_changes(view, dirty)
    state = PassState(view, now_ms, kept=kept, most=most)
    decision = _decided(state, dirty, liveness, policy)
    stranded: set[TaskId] = set()
    while more := state.stranded():
        # Decide again and leave these tasks alone; after a second failure, replace none of them.
        replaceable = set() if stranded else state.replaced - more
        stranded |= more
        state = PassState(view, now_ms, kept=kept, most=most, replaceable=replaceable)
        decision = _decided(state, dirty, liveness, policy)
    if kept is not None:
        kept.quiet_view = None if decision.commands else view
    if not (stranded and decision.commands):
        return decision
    # Once these commands are carried out, the tasks that stayed may have their turn after all.
    revisit = decision.revisit | {(Table.TASKS, task_id) for task_id in stranded}
    return evolve(decision, revisit=revisit, wake_at_ms=now_ms)


def _decided(
    state: PassState,
    dirty: frozenset[Key] | None,
    liveness: Liveness,
    policy: LivenessPolicy,
) -> Decision:
    """Make one attempt at the pass: run all its steps in order."""
    view = state.before
    state.leads_since_ms = state.now_ms - liveness.leading_ms
    record_owners(state, dirty)
    dirty = None if dirty is None else dirty | tasks_of_forgotten(view, dirty)
    note_volumes(state, dirty)
    judged = judge(state, liveness, policy)
    if not sets_rest(state):
        drive_takeovers(state, judged.silent_ms, liveness, policy)
        shape_sets(state)
    give_up_tasks(state, dirty, judged.silent_ms, liveness, policy)
    changed = None if dirty is None else dirty | state.changed
    move_misfits(state, changed)
    drive_transfers(state)
    fire_jobs(state)
    if changed is not None:
        changed |= state.changed
    keep_networks(state, changed)
    visited = services_to_visit(state.view, changed)
    _each(_settle, state, visited)
    visited = _settle_by_rank(state, visited)
    revisit_replaced(state)
    # The nodes' free resources are final only now.
    waiting = _services_waiting(state.view)
    _each(explain_waiting, state, [service_id for service_id in visited if service_id in waiting])
    if not sets_rest(state):
        shape_sets(state)  # again, for the tasks that have just got a node
        choose_standbys(state)
    settle_revisions(state)
    return Decision(
        commands=tuple(state.commands),
        cause=_cause(view, state),
        wake_at_ms=state.wake_at_ms,
        revisit=frozenset(state.revisit),
        suspects=judged.suspects,
        refused=tuple(state.refused),
    )


def _each(
    step: Callable[[PassState, ServiceId], None], state: PassState, service_ids: list[ServiceId]
) -> None:
    """Call `step` for each service. Once the pass is full, leave the rest to the next pass."""
    for service_id in service_ids:
        if not state.is_full:
            step(state, service_id)
        if state.is_full:
            state.look_again(service_id, state.now_ms)


def _settle_by_rank(state: PassState, visited: list[ServiceId]) -> list[ServiceId]:
    """Replace preempted tasks, and retry the services for which they made way.

    Repeat until nothing changes. Return all services that were visited.
    """
    while True:
        before = len(state.commands)
        outranking = _services_promised(state.view)
        displaced, state.disturbed = state.disturbed, set()
        _each(_settle, state, _in_turn(state.view, displaced | outranking))
        visited = _in_turn(state.view, {*visited, *displaced, *outranking})
        if state.is_full or (len(state.commands) == before and not displaced):
            return visited


def _settle(state: PassState, service_id: ServiceId) -> None:
    """Work on one service until it needs no more commands at this instant."""
    while not state.is_full:
        before = len(state.commands)
        place(state, service_id, reconcile(state, service_id))
        reap(state, service_id)
        if len(state.commands) == before:
            return


def services_to_visit(view: View, changed: frozenset[Key] | None) -> list[ServiceId]:
    """Return the services that a change may concern, by priority, then id.

    `changed` None means all services, removed ones too. Services for which other tasks make way are
    always included: otherwise a less important task could take the freed resources.
    """
    found = _services_promised(view)
    if changed is None:
        found |= {*view.services, *view.tasks_by_service}
    else:
        found |= _services_touched(view, changed)
    return _in_turn(view, found)


def _in_turn(view: View, service_ids: Iterable[ServiceId]) -> list[ServiceId]:
    """Sort services by priority, the highest first, then by id."""
    return sorted(service_ids, key=lambda service_id: (-_priority(view, service_id), service_id))


def _services_touched(view: View, changed: frozenset[Key]) -> set[ServiceId]:
    """Return the services that the changed rows may concern."""
    found: set[ServiceId] = set()
    placed: set[str] = set()
    may_fit = claims_change = False
    ranking = _ranking(view)
    for table, key in changed:
        match table:
            case Table.SERVICES | Table.ROLLOUTS | Table.RUNS:
                found.add(ServiceId(key))
                claims_change |= ServiceId(key) in ranking or ServiceId(key) not in view.services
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
    waiting = _services_waiting(view)
    if may_fit or claims_change:
        found |= waiting | _services_staying(view)
    if may_fit:
        found |= {s.id for s in view.services.values() if _has_no_choice(s)}
    return found | {
        service_id for service_id in waiting - found if _company_of(view, service_id) & placed
    }


def _moves_groups(view: View, changed: frozenset[Key], placed: Collection[str]) -> bool:
    """Return whether the change may give a group of tied services another node, or end a tie."""
    if not view.unplaced and not view.leaving and not drained_nodes(view):
        return False
    if groups := groups_in(view):
        tables = (Table.HELD_VOLUMES, Table.SERVICES, Table.JOBS)
        return any(table in tables for table, _ in changed) or not groups.keys().isdisjoint(placed)
    rows = (view.services.get(ServiceId(key)) for table, key in changed if table is Table.SERVICES)
    return any(row is not None and TOGETHER in row.spec.labels for row in rows)


def _has_no_choice(service: Service) -> bool:
    """Return whether the node of each slot is fixed, so that no task waits for a node."""
    return service.spec.mode.is_global or service.spec.task.anchor_service is not None


def _services_ordered_by(
    view: View, touched: Collection[ServiceId], names: Collection[str]
) -> set[ServiceId]:
    """Return the services that depend on one of these: they may be able to start now."""
    rows = [view.services[service_id] for service_id in touched if service_id in view.services]
    found: set[ServiceId] = set()
    for name in {*names, *(row.spec.name for row in rows)}:
        found |= set(view.dependents.get(name, ()))
    return found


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


def _company_of(view: View, service_id: ServiceId) -> set[str]:
    """Return the services that must have a task on the node of each task of this service.

    The affinities of the service's followers count too, since they run on the same node.
    """
    service = view.services.get(service_id)
    if service is None:
        return set()
    spec = with_followers(view, service.spec.name, service.spec.task)
    rules = spec.placement.affinities
    return {rule.service for rule in rules if rule.is_required and not rule.is_apart}


def _priority(view: View, service_id: ServiceId) -> int:
    service = view.services.get(service_id)
    return service.spec.priority if service else 0


def _services_promised(view: View) -> set[ServiceId]:
    """Return the services for which others may have to make way.

    They outrank another service and have a waiting task. Global services and followers always
    count, since they create no task before its node has free resources.
    """
    ranking = _ranking(view)
    waiting = _services_waiting(view) if ranking else set()
    return {i for i in ranking if i in waiting or _has_no_choice(view.services[i])}


def _ranking(view: View) -> set[ServiceId]:
    """Return the services that outrank another one."""
    services = view.services.values()
    least = min((service.spec.priority for service in services), default=0)
    return {service.id for service in services if service.spec.priority > least}


def _services_waiting(view: View) -> set[ServiceId]:
    """Return the services with a task that has no node."""
    return set(view.unplaced)


def _cause(view: View, state: PassState) -> str:
    """Return the subjects of the commands in words: nodes first, then services."""
    parts = [
        f"node {view.nodes[command.node_id].name} {command.state.value}"
        for command in state.commands
        if isinstance(command, SetNodeState)
    ]
    services: set[str] = set()
    for table, key in state.changed:
        task = state.view.tasks.get(TaskId(key)) or view.tasks.get(TaskId(key))
        if table is Table.TASKS and task is not None:
            services.add(task.service_name)
        elif table in (Table.ROLLOUTS, Table.RUNS):
            service = view.services.get(ServiceId(key))
            services |= {service.spec.name} if service else set()
    return "; ".join(
        x for x in (first_few(parts, MAX_NAMES), first_few(sorted(services), MAX_NAMES)) if x
    )
