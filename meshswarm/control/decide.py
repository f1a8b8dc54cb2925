"""Make one pass of the control loop. The package's docstring gives the order of its steps."""

from collections.abc import Callable, Iterable, Mapping, Set

from attrs import frozen

from meshswarm.control.jobs.fires import fire_jobs
from meshswarm.control.networks import keep_networks
from meshswarm.control.nodes.conditions import judge_conditions
from meshswarm.control.nodes.liveness import Liveness, LivenessPolicy
from meshswarm.control.nodes.lost_tasks import (
    give_up_tasks,
    mark_misfits_on,
    move_misfits,
    revisit_replaced,
)
from meshswarm.control.nodes.states import judge
from meshswarm.control.pass_state import MAX_COMMANDS, Kept, PassState
from meshswarm.control.scheduling.occupancy import watch_claims
from meshswarm.control.scheduling.schedule import explain_waiting, place
from meshswarm.control.services.reconcile import reap, reconcile
from meshswarm.control.stack_revisions import settle_revisions
from meshswarm.control.standby.shapes import shape_groups
from meshswarm.control.standby.standbys import choose_standbys
from meshswarm.control.standby.takeovers import drive_takeovers, groups_rest
from meshswarm.control.visits import in_turn, services_promised, services_to_visit, services_waiting
from meshswarm.control.volumes.host_volumes import note_volumes, tasks_of_forgotten
from meshswarm.control.volumes.transfer_locks import decides_place_of_data
from meshswarm.control.volumes.transfers import drive_transfers
from meshswarm.formats.wording import first_few
from meshswarm.ids import JobId, NodeId, ServiceId, TaskId
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import Owner
from meshswarm.store.commands import SetNodeState, Simple
from meshswarm.store.lookups.owners import STACK, VOLUME, Owners, specs_in, uses_of
from meshswarm.store.lookups.replacements import dependents_of
from meshswarm.store.topics.cluster import RecordOwners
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
        tried = PassState(
            view, now_ms, kept=kept, most=most, replaceable=replaceable, spared=spared
        )
        tried.successors_first = first
        suspects[tried] = _run_steps(tried, dirty, liveness, policy)
        return tried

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


# --- repeating a pass -----------------------------------------------------------------------------
# A pass is made again until it takes no task away whose successor lacks a node. Only the end of a
# pass shows whether the successors have nodes: other tasks may have used up the resources, or other
# commands may fill the pass.


Attempt = Callable[[Set[TaskId] | None, Set[ServiceId], bool], PassState]
"""Makes the pass. It takes the tasks that may be replaced (None: any), the services whose tasks may
not, and the value of `PassState.successors_first`."""


def without_stranded(attempt: Attempt) -> PassState:
    """Return the attempt whose commands are to be proposed.

    A replaced task is *stranded* if its successor has no node. A round first replaces any tasks,
    then only those that were not stranded, and if that fails too, none.

    An attempt reaches only a few hundred tasks, so a round that decides nothing may have missed
    some that can go. The next round skips the services that found no node. If the pass was full
    before any successor was tried, the next round takes only every second task. If even a
    single task fills the pass, through the services that depend on it, its successor goes first.
    """
    replaceable: Set[TaskId] | None = None
    spared: frozenset[ServiceId] = frozenset()
    revisit: set[Key] = set()
    successors_first = False
    while True:
        first = state = attempt(replaceable, spared, successors_first)
        stranded = first.stranded()
        if not stranded:
            break
        hopeless = _without_nodes(first)
        revisit |= first.revisit | {(Table.TASKS, task_id) for task_id in first.replaced}
        state = attempt(first.replaced - stranded, spared, successors_first)
        if state.stranded():
            state = attempt(frozenset(), spared, successors_first)
        if state.commands:
            break
        if hopeless:
            replaceable, spared = None, spared | hopeless
        elif len(first.replaced) > 1:
            replaceable = frozenset(sorted(first.replaced)[::2])
        elif not successors_first:
            successors_first = True
        else:
            replaceable, spared = None, spared | _services_of(first, stranded)
    if revisit and state.commands:
        # Once these commands are carried out, the tasks that stayed may have their turn after all.
        state.revisit |= revisit
        state.wake(state.now_ms)
    return state


def for_successors(state: PassState, service_ids: list[ServiceId]) -> list[ServiceId]:
    """Reorder the services so that those of replaced tasks come early.

    Services that preempt others come early too, so that no successor takes their resources.
    But those that depend on a replaced task do not, since they may fill the pass.
    """
    view = state.view
    dependents = dependents_of(
        view, {view.tasks[task_id].service_name for task_id in state.replaced}
    )
    early = _services_of(state, state.replaced) | (services_promised(view) - dependents)
    return sorted(service_ids, key=lambda service_id: service_id not in early)


def _services_of(state: PassState, task_ids: Set[TaskId]) -> set[ServiceId]:
    return {state.view.tasks[task_id].service_id for task_id in task_ids}


def _without_nodes(state: PassState) -> set[ServiceId]:
    """Return the services of stranded tasks whose successors were tried in vain.

    Call it before the next attempt, which rewrites the cache of slots that all attempts share.
    """
    tasks = (state.view.tasks[task_id] for task_id in state.stranded())
    return {task.service_id for task in tasks if state.successors_of(task)}


# --- the subjects of a pass, for `meshswarm cluster log` ------------------------------------------


MAX_NAMES = 3
"""How many nodes, and how many services, `Decision.cause` names; it counts the others."""


def cause_of(state: PassState) -> str:
    """Return the subjects of the commands in words: nodes first, then services."""
    parts = [
        f"node {state.before.nodes[command.node_id].name} {command.state.value}"
        for command in state.commands
        if isinstance(command, SetNodeState)
    ]
    services: set[str] = set()
    for table, key in state.changed:
        task = state.view.tasks.get(TaskId(key)) or state.before.tasks.get(TaskId(key))
        if table is Table.TASKS and task is not None:
            services.add(task.service_name)
        elif table in (Table.ROLLOUTS, Table.RUNS):
            service = state.before.services.get(ServiceId(key))
            services |= {service.spec.name} if service else set()
    return "; ".join(
        x for x in (first_few(parts, MAX_NAMES), first_few(sorted(services), MAX_NAMES)) if x
    )


# --- owners of volumes and of stacks' names -------------------------------------------------------
# Both outlive their stack. Owners are recorded before any task is placed, so a volume has an owner
# before it has data.


def record_owners(state: PassState, changed: frozenset[Key] | None) -> None:
    """Record the owners that the changed services and jobs show."""
    view, owners = state.view, Owners(state.view)
    found: set[Owner] = set()
    for spec in _changed_specs(view, changed):
        # Only a name with an underscore can be mistaken for a part of another stack.
        if spec.stack and "_" in spec.stack and f"{STACK}/{spec.stack}" not in view.owners:
            found.add(Owner(kind=STACK, name=spec.stack, stack=spec.stack))
        for name in (name for (kind, name), _ in uses_of(spec) if kind == VOLUME):
            known = view.owners.get(f"{VOLUME}/{name}")
            stack = None if known and known.stack else owners.claimed.get((VOLUME, name))
            # Without a record, a name with an underscore could fall to a stack.
            if stack or (stack is not None and known is None and "_" in name):
                found.add(Owner(kind=VOLUME, name=name, stack=stack))
    if found:
        state.do(RecordOwners(owners=tuple(sorted(found, key=lambda owner: owner.key))))


def _changed_specs(view: View, changed: frozenset[Key] | None) -> list[ServiceSpec]:
    if changed is None or any(table is Table.NODES for table, _ in changed):
        return specs_in(view)
    services = (view.services.get(ServiceId(key)) for t, key in changed if t is Table.SERVICES)
    jobs = (view.jobs.get(JobId(key)) for table, key in changed if table is Table.JOBS)
    return [
        *(service.spec for service in services if service),
        *(job.spec.service for job in jobs if job),
    ]
