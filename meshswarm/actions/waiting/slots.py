"""Find out what a rollout still lacks, slot by slot.

Pure: returns a sentence for each slot of a view.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import count, islice

from attrs import Factory, evolve, frozen

from meshswarm.actions.waiting.group_changes import groups_to_leave, work_on_groups
from meshswarm.control.nodes.drain import why_here
from meshswarm.control.nodes.kept_tasks import is_kept, way_off
from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.turns import began_ms, standing_of
from meshswarm.control.scheduling.beside import next_beside
from meshswarm.control.scheduling.sidecars import with_main_services
from meshswarm.control.services.crash_loops import History, history_of, is_stable
from meshswarm.control.services.dependencies import Unmet, runs_to_its_end, unmet
from meshswarm.control.services.restart import restart_of, stays_down
from meshswarm.control.services.slot_steps import belongs_on, slots_wanted
from meshswarm.control.services.slots import Slot, is_halted, slots_of
from meshswarm.ids import NodeId, ServiceId, TaskId
from meshswarm.model.job import RunPhase
from meshswarm.model.node import Node, NodeState
from meshswarm.model.node_condition import ConditionKind
from meshswarm.model.rollout import Rollout, RolloutReason
from meshswarm.model.service import RestartPolicy, RuntimeKind, Service, TaskSpec
from meshswarm.model.task import DesiredState, Health, Reason, Task, TaskState
from meshswarm.reports.explain.rollout import held_up
from meshswarm.reports.explain.slots import while_silent
from meshswarm.reports.wording import node_name
from meshswarm.store.handlers.files import is_as_asked
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.view import View

READY_MS = 20_000
"""The time that a service such as a database may need to answer after its start.

Services that need it may fail meanwhile.
"""

OUTDATED = "outdated"
"""The state of a slot whose task does not have the wanted revision."""

_RESTARTS = (Reason.NONE, Reason.BACKOFF, Reason.WAITS_FOR_PREDECESSOR)
"""The reasons of tasks that are about to start. For these, the failure of the previous task
explains more than the present task's message."""


@frozen(kw_only=True)
class WaitGoal:
    """The goal of a wait: services that should run completely, and others that should be gone.

    Both are given by their full names.
    """

    whole: frozenset[str] = frozenset()
    gone: frozenset[str] = frozenset()
    empty: frozenset[NodeId] = frozenset()
    """Nodes on which no task should run."""
    moved: frozenset[TaskId] = frozenset()
    """Tasks that should be replaced by tasks on other nodes."""
    now_ms: int = 0
    """The present log time, if it is later than the view's."""
    specs: Mapping[str, TaskSpec] = Factory(dict)
    """The wanted spec of services. A service with another one was rolled back, or changed again."""
    is_step: bool = False
    """Whether a rollout that has paused after its step counts as done."""
    is_restart: bool = False
    """Whether a rollback is a failure even though it leads to the same spec."""
    any_revision: bool = False
    """Whether slots with an older revision count too, as after scaling."""
    paused: frozenset[ServiceId] = frozenset()
    """The services whose rollout was paused before the wait. A pause by hand counts as done."""

    def accepts_pause(self, rollout: Rollout) -> bool:
        """Return whether the rollout is paused on purpose, so the wait is over."""
        is_by_hand = rollout.phase.is_paused and rollout.reason is RolloutReason.BY_HAND
        is_known = is_by_hand and rollout.service_id in self.paused
        return is_known or (self.is_step and is_step_done(rollout))


@frozen(kw_only=True)
class SlotProgress:
    """The progress of one slot."""

    name: str
    """`SERVICE.SLOT`, `SERVICE.NODE` for a global service, or the name of a service as a whole."""
    service: str
    state: str
    node: str | None = None
    why: str = ""
    """A sentence that explains the state."""
    is_done: bool = False
    needs_user: bool = False
    """Whether the slot stays as it is until a user changes something, such as after a failure that
    is not retried."""
    is_watched: bool = False
    """Whether the task runs, but not yet long enough to count as done."""
    is_passing: bool = False
    """Whether the state is a normal step, which only a live view shows."""
    is_moving: bool = False
    """Whether the task stops only to leave its node."""
    task: Task | None = None
    """The newest task of the slot."""
    since_ms: int = 0
    """The log time at which that task started to run, or 0 if it does not run."""
    failures: int = 0
    """The number of tasks in a row that ended in this slot without being asked to."""
    failed: Task | None = None
    """The last task that `failures` counts."""
    is_looping: bool = False
    needs: str = ""
    """The service for which the slot waits; empty if it waits for none."""
    hint: str = ""
    """The command that helps, if it is not `meshswarm why`."""

    def __str__(self) -> str:
        state = self.state
        if state == OUTDATED and self.task is not None:
            verb = "runs" if self.task.is_live else "ran"
            if self.task.status.state is TaskState.REJECTED:
                verb = "could not start"
            state = f"{verb} the replaced version"
        times = f" {self.failures} times" if self.failures > 1 else ""
        where = f" on {self.node}" if self.node else ""
        why = f": {self.why}" if self.why else ""
        return f"{self.name} {state}{times}{where}{why}"


def progress(view: View, goal: WaitGoal) -> tuple[SlotProgress, ...]:
    """Return the progress of every slot that the goal includes, in order."""
    slots: list[SlotProgress] = []
    for name in sorted(goal.whole):
        service = view.service_named(name)
        if service is None:
            gone = "it was removed meanwhile"
            removed = SlotProgress(
                name=name, service=name, state="removed", why=gone, needs_user=True
            )
            slots.append(removed)
        else:
            slots.extend(_slots_of(view, goal, service))
            slots.extend(_run_of(view, service))
            slots.extend(_rollout_of(view, goal, service))
            if why := work_on_groups(view, service):
                slots.append(SlotProgress(name=name, service=name, state="waiting", why=why))
    slots.extend(_still_on(view, goal, task) for task in _to_leave(view, goal))
    for row, why in groups_to_leave(view, goal.empty):
        name, node, hint = row.title, node_name(view, row.primary), "meshswarm volume ls"
        slots.append(
            SlotProgress(name=name, service=name, state="still", node=node, why=why, hint=hint)
        )
    left = sorted(view.tasks.values(), key=lambda task: (task.service_name, task.slot, task.id))
    leaving = (task for task in left if task.service_name in goal.gone)
    slots.extend(_leaving(view, task) for task in leaving if not task.status.state.is_terminal)
    return tuple(slots)


def slot_name(view: View, task: Task) -> str:
    """Return `SERVICE.SLOT`, or `SERVICE.NODE` of a global service."""
    return f"{task.service_name}.{task.slot or node_name(view, task.node_id) or task.id}"


def is_step_done(rollout: Rollout) -> bool:
    """Return whether the rollout has paused because its step is done, and not for a failure."""
    return rollout.phase.is_paused and rollout.reason is RolloutReason.STEP_DONE


def _to_leave(view: View, goal: WaitGoal) -> list[Task]:
    """Return the tasks that still run on nodes that should be empty, or that should have moved."""
    found = [task for node_id in sorted(goal.empty) for task in view.tasks_on(node_id)]
    rows = (view.tasks[task_id] for task_id in sorted(goal.moved) if task_id in view.tasks)
    found += [task for task in rows if task.leaves]  # the others stay: no node is better now
    return [task for task in found if not task.status.state.is_terminal]


def _still_on(view: View, goal: WaitGoal, task: Task) -> SlotProgress:
    now_ms = max(goal.now_ms, view.clock_ms)
    stays = is_kept(view, task)
    return SlotProgress(
        name=slot_name(view, task),
        service=task.service_name,
        state="still" if task.is_live else "stopping",
        node=node_name(view, task.node_id),
        why=why_here(view, task, now_ms) if task.is_live else "",
        is_moving=not task.is_live and task.desired is not DesiredState.REMOVE and task.slot > 0,
        needs_user=stays,
        needs="" if stays else _kept_before(view, task),
        hint=way_off(view, task) if stays else "",
    )


def _kept_before(view: View, task: Task) -> str:
    """Return the service of a kept task that must leave the node before this one; "" if none.

    A global task stops last, and a task in another one's namespaces goes with that one.
    """
    main = view.spec_of(task).task.main_service
    if not task.is_live or task.node_id is None or (task.slot and main is None):
        return ""
    kept = (other.service_name for other in view.tasks_on(task.node_id) if is_kept(view, other))
    return next((name for name in kept if not task.slot or name == main), "")


def is_reached(slots: tuple[SlotProgress, ...]) -> bool:
    """Return whether there is nothing left to wait for."""
    return all(slot.is_done for slot in slots)


def crash_loops(slots: Sequence[SlotProgress]) -> list[SlotProgress]:
    """Return the slots that keep failing, if nothing else can still make progress.

    A slot may fail until another one that it needs is ready. So its last failure counts only if
    that task started long enough after the tasks of all completed slots.
    """
    settled_ms = max((slot.since_ms + READY_MS for slot in slots if slot.is_done), default=0)
    looping = [
        slot
        for slot in slots
        if slot.is_looping
        and not slot.is_watched
        and slot.failed is not None
        and max(slot.failed.created_at_ms, slot.failed.not_before_ms) >= settled_ms
    ]
    ended = [slot for slot in slots if slot.needs_user]
    stuck = _in_need_of({slot.service for slot in (*looping, *ended)}, slots)
    rest = [slot for slot in slots if slot not in looping and slot.needs not in stuck]
    return looping if all(slot.is_done or slot.needs_user for slot in rest) else []


def final_causes(slots: Sequence[SlotProgress]) -> list[SlotProgress]:
    """Return the slots that need a user, if nothing else can still make progress.

    Slots that only wait for these, directly or through others, are left out.
    """
    missing = [slot for slot in slots if not slot.is_done]
    stuck = _in_need_of({slot.service for slot in missing if slot.needs_user}, missing)
    causes = [slot for slot in missing if slot.needs not in stuck]
    return causes if all(slot.needs_user for slot in causes) else []


def _in_need_of(names: set[str], slots: Sequence[SlotProgress]) -> set[str]:
    """Return these services, and those that wait for them, directly or through others."""
    stuck = names
    while more := {slot.service for slot in slots if slot.needs in stuck} - stuck:
        stuck = stuck | more
    return stuck


def _rollout_of(view: View, goal: WaitGoal, service: Service) -> Iterator[SlotProgress]:
    """Yield the service's rollout until it is in the wanted state."""
    rollout = view.rollouts.get(service.id)
    if rollout is None or goal.any_revision:
        return
    phase, wanted = rollout.phase, goal.specs.get(service.spec.name, service.spec.task)
    went_back = goal.is_restart and phase.goes_back
    is_other = not is_as_asked(wanted, service.spec.task)
    if not (rollout.is_under_way or went_back or is_other):
        return
    state = PassState(view, max(goal.now_ms, view.clock_ms))
    slots = slots_wanted(view, service)
    standing = standing_of(state, service, slots)
    if phase.is_active and (blocked := held_up(state, service, standing)):
        name = service.spec.name
        yield SlotProgress(name=name, service=name, state="held up", why=blocked)
        return
    failed = f", {len(rollout.failed)} failed" if rollout.failed else ""
    is_new = phase.is_active and not rollout.well  # show the rollout's message only once
    said = f": {rollout.cause}" if rollout.message and is_new else ""
    held = unmet(view, service, for_rollout=True) if standing.outdated else None
    yield SlotProgress(
        name=service.spec.name,
        service=service.spec.name,
        state=phase.value.replace("_", " "),
        why=f"{rollout.well} of {len(slots)} slots have the wanted version "
        f"and are healthy{failed}{said}",
        is_done=goal.accepts_pause(rollout),
        needs=held.needed if held else "",
    )


def _run_of(view: View, service: Service) -> Iterator[SlotProgress]:
    """Yield the job's run until it is complete."""
    run = view.runs.get(service.id)
    if run is not None and run.phase is not RunPhase.COMPLETE:
        failed = f", {run.failed} failed" if run.failed else ""
        why = run.message or f"{run.completed} of its slots are complete{failed}"
        if service.spec.backup is not None:
            why = run.message or f"it backs up {service.spec.backup.volume}"
        name = service.spec.name
        yield SlotProgress(name=name, service=name, state=run.phase.value, why=why)


def _slots_of(view: View, goal: WaitGoal, service: Service) -> Iterator[SlotProgress]:
    """Yield the slots that the service should have, and those that still have to stop."""
    held = slots_of(view.tasks_of(service.id))
    if is_stopped(service.spec):
        tasks = (task for slot in held for task in slot.tasks)
        yield from (_leaving(view, task) for task in tasks if not task.status.state.is_terminal)
        return
    if service.spec.mode.is_global:
        wanted = [n for n in view.sorted_nodes() if _takes_tasks(n, service)]
        placed = with_main_services(view, service)
        missing = {node.id: node.name for node in wanted if belongs_on(placed, node)}
        kept = [slot for slot in held if slot.node_id in missing]
        names = [missing.pop(slot.node_id) for slot in kept if slot.node_id in missing]
        absent = [(name, Slot(number=0, node_id=node_id)) for node_id, name in missing.items()]
    else:
        kept = [slot for slot in held if slot.number and not slot.is_left]
        names = [str(slot.number) for slot in kept]
        free = (n for n in count(1) if str(n) not in names)
        numbers = islice(free, max(0, service.spec.replicas - len(kept)))
        absent = [(str(number), Slot(number=number)) for number in numbers]
    before = unmet(view, service, for_rollout=True)
    for slot, name in zip(kept, names, strict=True):
        if is_halted(slot):
            absent.append((name, slot))
            continue
        found = _slot(view, goal, service, f"{service.spec.name}.{name}", slot)
        yield evolve(found, needs=before.needed) if before and found.state == OUTDATED else found
    blocked = unmet(view, service) if absent else None
    for name, slot in absent:
        yield _absent(view, service, f"{service.spec.name}.{name}", slot, blocked)
    surplus = len(kept) - service.spec.replicas
    if surplus > 0 and not service.spec.mode.is_global:
        why = f"{surplus} of {len(kept)} slots are still to be removed"
        full = service.spec.name
        yield SlotProgress(name=full, service=full, state="surplus", why=why)
    for slot in held:
        node = view.nodes.get(slot.node_id) if slot.node_id else None
        # The task of a global service on a node that is away is replaced when the node returns.
        if slot not in kept and (node is None or _takes_tasks(node, service)):
            yield from (_leaving(view, x) for x in slot.tasks if not x.status.state.is_terminal)


def _takes_tasks(node: Node, service: Service) -> bool:
    needs_engine = service.spec.task.runtime is RuntimeKind.DOCKER
    return node.state is NodeState.READY and not (
        needs_engine and node.suffers(ConditionKind.ENGINE)
    )


def _absent(
    view: View, service: Service, name: str, slot: Slot, blocked: Unmet | None
) -> SlotProgress:
    """Return why a slot does not have its first task yet."""
    why, needs_user, needs = "", False, ""
    if blocked is not None:
        why, needs_user, needs = f"it {blocked.message}", blocked.needs_user, blocked.needed
    elif (beside := next_beside(view, service, slot)) is not None:
        why, needs_user = beside.against, beside.needs_user
    return SlotProgress(
        name=name,
        service=service.spec.name,
        state="waiting" if why else "missing",
        why=why or "no task was made for it yet",
        needs_user=needs_user,
        is_passing=not why,
        needs=needs,
    )


def _slot(view: View, goal: WaitGoal, service: Service, name: str, slot: Slot) -> SlotProgress:
    """Return the progress of the slot's newest task.

    The slot is done once no other task runs there.
    """
    newest, live = slot.latest, slot.live
    takes_old = goal.any_revision or (newest is not None and newest.revision != service.revision)
    if live is not None and (takes_old or live.revision == service.revision) and not slot.surplus:
        newest = live  # the task that was tried beside it has failed, and is no longer wanted
    assert newest is not None, f"slot {name} is held by a task"
    rollout = view.rollouts.get(service.id)
    is_after_step = rollout is not None and goal.accepts_pause(rollout)
    is_enough = goal.any_revision or is_after_step
    is_current = newest.revision == service.revision or is_enough
    is_over = live is None and stays_down(slot, _policy(view, service, newest), service.revision)
    has_completed = newest.status.state is TaskState.COMPLETE
    others = [task for task in (*slot.stopping, *slot.surplus) if task is not newest]
    must_complete = service.spec.mode.is_job or runs_to_its_end(view, service)
    runs = is_current and newest.is_healthy and not others and not must_complete
    runs &= newest.status.reason is not Reason.RUNTIME_UNAVAILABLE
    now_ms = max(goal.now_ms, view.clock_ms)
    is_watched = runs and not is_stable(view, service, slot, newest, now_ms)
    found = SlotProgress(
        name=name,
        service=service.spec.name,
        state=_state(newest) if is_current else OUTDATED,
        node=node_name(view, newest.node_id),
        why=_why(newest, others) if is_current else "its turn comes later",
        is_done=(runs and not is_watched)
        or bool(is_current and not others and has_completed and is_over),
        needs_user=is_current and bool(is_over) and not has_completed,
        is_watched=is_watched,
        is_passing=not is_current or _is_on_its_way(newest),
        task=newest,
        since_ms=began_ms(newest, now_ms) if newest.status.state is TaskState.RUNNING else 0,
    )
    node = view.nodes.get(newest.node_id) if newest.is_live and newest.node_id else None
    if node is not None and node.state is NodeState.DOWN:
        # The task's last report says nothing about the present.
        why = while_silent(view, node, newest, now_ms)
        return evolve(
            found, state="waiting", why=why, is_done=False, is_watched=False, is_passing=False
        )
    if found.is_done or not is_current or _is_retried(service, newest):
        return found
    if live is None and (beside := next_beside(view, service, slot)) and beside.against:
        return evolve(
            found,
            state="waiting",
            node=None,
            why=beside.against,
            needs_user=beside.needs_user,
            is_passing=False,
        )
    return _after_failures(view, history_of(view, service, slot, now_ms), found)


def _is_retried(service: Service, task: Task) -> bool:
    """Return whether a user has ended the task's restart delay, so earlier failures are past."""
    is_held = task.is_live and task.desired is DesiredState.READY
    return is_held and task.created_at_ms <= service.retried_at_ms < task.not_before_ms


def _policy(view: View, service: Service, task: Task) -> RestartPolicy:
    return restart_of(service, view.spec_of(task).task)


def _after_failures(view: View, history: History, found: SlotProgress) -> SlotProgress:
    """Return the progress with the slot's failures. The last failure is the explanation, unless the
    present task has a better one."""
    failed, task = history.failed, found.task
    if failed is None:
        return found
    found = evolve(found, failures=history.failures, failed=failed, is_looping=history.is_looping)
    has_reason = task is not None and task.status.reason not in _RESTARTS and not task.is_closed
    if has_reason and task is not failed:
        return found
    return evolve(
        found,
        state=failed.status.state.label,
        node=node_name(view, failed.node_id),
        why=failed.status.message,
        is_passing=False,
    )


def _is_on_its_way(task: Task) -> bool:
    """Return whether the task is about to run, and nothing prevents that."""
    return task.status.state < TaskState.RUNNING and task.status.reason in _RESTARTS


def _state(task: Task) -> str:
    if task.status.state is not TaskState.RUNNING or task.status.health is Health.NONE:
        return task.status.state.label
    return task.status.health.value if task.is_healthy else f"running, {task.status.health.value}"


def _why(task: Task, others: Sequence[Task]) -> str:
    """Return the task's own explanation."""
    if task.is_healthy and any(other.is_live for other in others):
        return "the task that it replaces serves until this one has proved itself"
    if others and task.is_healthy:
        return "the task that it replaces is still stopping"
    return task.status.message or task.status.reason.value.replace("_", " ")


def _leaving(view: View, task: Task) -> SlotProgress:
    return SlotProgress(
        name=slot_name(view, task),
        service=task.service_name,
        state="stopping",
        node=node_name(view, task.node_id),
        why=task.status.message,
        is_passing=True,
    )
