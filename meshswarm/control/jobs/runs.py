"""Carry on a job's run: fill its slots until each has ended, then end the run.

A slot is *complete* once a task of it has completed. It has *failed* when its last task failed and
is not retried; the other slots go on. The run ends when no slot is left that may still complete, or
at its deadline. All state is in rows, so a new leader continues where the old one stopped.
"""

from collections.abc import Sequence
from itertools import islice, takewhile

from attrs import evolve, frozen

from meshswarm.control.nodes.drain import goes_by_ms, is_leaving
from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.turns import key_of
from meshswarm.control.services.dependencies import Unmet, unmet
from meshswarm.control.services.restart import why_over
from meshswarm.control.services.slot_steps import keep, remove, slots_by_node
from meshswarm.control.services.slots import Slot, is_on_unready_node, slots_of
from meshswarm.model.job import Run, RunPhase, RunReason
from meshswarm.model.service import RestartCondition, Service
from meshswarm.model.task import DesiredState, TaskState
from meshswarm.store.commands import CreateTask, SetDesired
from meshswarm.store.topics.jobs import ForgetRun, SetRun
from meshswarm.store.view import View

MAX_QUOTED = 200
"""A run's message quotes at most this many characters of a failed slot's reason."""

ONE_OFF_KEPT_MS = 60_000
"""How long the service of an ended `run` stays, if its client does not remove it."""


@frozen(kw_only=True)
class Unlisted:
    """How many of a job's slots a pass only counts, by their outcome."""

    complete: int = 0
    failed: int = 0
    under_way: int = 0
    """Open slots whose task needs nothing from this pass, or only a node."""
    missing: int = 0
    """Open slots without a task, which wait because this pass is full."""


@frozen(kw_only=True)
class Tally:
    """A job's slots by their outcome."""

    complete: tuple[Slot, ...]
    failed: tuple[Slot, ...]
    open: tuple[Slot, ...]
    """Slots that may still complete, in the order in which they are filled."""
    more: Unlisted = Unlisted()

    @property
    def all_complete(self) -> int:
        """Return how many slots are complete."""
        return len(self.complete) + self.more.complete

    @property
    def all_failed(self) -> int:
        """Return how many slots have failed."""
        return len(self.failed) + self.more.failed

    @property
    def all_open(self) -> int:
        """Return how many slots may still complete."""
        return len(self.open) + self.more.under_way + self.more.missing


def reconcile_run(state: PassState, service: Service) -> list[CreateTask]:
    """Continue, stop or end the run; return the new tasks that still need a node."""
    run = state.view.runs[service.id]
    if service.spec.backup is not None:
        _watch_backup(state, service, run)
        return []
    if service.spec.task.is_one_off and run.ended_at_ms is not None:
        if state.now_ms >= run.ended_at_ms + ONE_OFF_KEPT_MS:
            state.do(ForgetRun(service_id=service.id))
            return []
        state.look_again(service.id, run.ended_at_ms + ONE_OFF_KEPT_MS)
    return _run_tasks(state, service, run)


def _run_tasks(state: PassState, service: Service, run: Run) -> list[CreateTask]:
    _remove_earlier_runs(state, service)
    if state.is_full:
        return []
    tally = _tally(state, service)
    run = _judged(state, service, run, tally)
    if run != state.view.runs[service.id]:
        write_run(state, run)
    if run.phase is RunPhase.FAILED:
        _stop(state, tally.open)
        _stop(state, state.slots_of(service.id).first_under_way(state.commands_left + 1))
    return [] if run.phase.is_over else _fill(state, service, tally)


def _fill(state: PassState, service: Service, tally: Tally) -> list[CreateTask]:
    """Continue the open slots; return the new tasks that still need a node."""
    may_start = service.spec.max_concurrent or tally.all_open
    may_start -= tally.more.under_way + sum(_is_under_way(slot) for slot in tally.open)
    drafts: list[CreateTask] = []
    held = unmet(state.view, service)
    for slot in tally.open:
        if len(drafts) > state.commands_left:
            break  # The pass is full once these are placed; the next pass does the rest.
        is_new = not _is_under_way(slot)
        if is_new and (may_start <= 0 or (held is not None and not _was_begun(slot, service))):
            continue
        if _leave_drained_node(state, slot):
            continue
        made = keep(state, service, slot)
        if made is not None:
            may_start -= is_new
            drafts.append(made)
    for made in drafts:
        if made.node_id is not None:
            state.do(made)
    return [made for made in drafts if made.node_id is None]


def tally_of(view: View, service: Service, slots: Sequence[Slot]) -> Tally:
    """Sort these slots of the job by their outcome."""
    complete: list[Slot] = []
    failed: list[Slot] = []
    left: list[Slot] = []
    for slot in slots:
        if is_complete(slot, service):
            complete.append(slot)
        elif why_failed(view, service, slot) is not None:
            failed.append(slot)
        else:
            left.append(slot)
    return Tally(complete=tuple(complete), failed=tuple(failed), open=tuple(left))


def is_complete(slot: Slot, service: Service) -> bool:
    """Return whether a task of the job's present revision has completed in the slot."""
    return any(
        task.status.state is TaskState.COMPLETE and task.revision == service.revision
        for task in slot.dead
    )


def why_failed(view: View, service: Service, slot: Slot) -> str | None:
    """Return why the slot's task failed and is not retried; None if the slot may still complete."""
    return None if slot.stopping else why_over(view, service, slot)


# --- slots --------------------------------------------------------------------------------------


def _remove_earlier_runs(state: PassState, service: Service) -> None:
    slots = state.slots_of(service.id).superseded(state.commands_left + 1)
    old = (task for slot in slots for task in slot.tasks if task.revision != service.revision)
    remove(state, slots_of(old))


def _tally(state: PassState, service: Service) -> Tally:
    """Return the slots that must complete, and remove all others."""
    known = state.slots_of(service.id)
    if service.spec.mode.is_global:
        wanted, unwanted = slots_by_node(state, service, known.everyone())
        remove(state, unwanted)
        return tally_of(state.view, service, wanted)
    remove(
        state, known.numbered(known.surplus.beyond(service.spec.replicas, state.commands_left + 1))
    )
    return _numbered_tally(state, service)


def _numbered_tally(state: PassState, service: Service) -> Tally:
    """List a replicated job's slots that may need a command, and its first failed slot; count the
    others."""
    known, replicas = state.slots_of(service.id), service.spec.replicas
    leaving = takewhile(lambda number: number <= replicas, known.left)
    shown = known.finished.failed.first(1)
    slots = [slot for slot in known.others() if slot.number]  # the job may have been global
    slots += known.numbered((*leaving, *shown))
    slots += [
        Slot(number=number) for number in islice(known.free(replicas), state.commands_left + 1)
    ]
    slots.sort(key=lambda slot: slot.number)
    complete, failed = len(known.finished.complete), len(known.finished.failed) - len(shown)
    missing = replicas - len(slots) - complete - failed - known.under_way
    more = Unlisted(complete=complete, failed=failed, under_way=known.under_way, missing=missing)
    return evolve(tally_of(state.view, service, slots), more=more)


def _was_begun(slot: Slot, service: Service) -> bool:
    """Return whether this run has created a task in the slot."""
    return any(task.revision == service.revision for task in slot.tasks)


def _is_under_way(slot: Slot) -> bool:
    return slot.live is not None or bool(slot.stopping)


def _leave_drained_node(state: PassState, slot: Slot) -> bool:
    """Stop a task that must leave its node; return whether it was stopped.

    A task that is never replaced may finish there, up to the node's deadline.
    """
    view, task = state.view, slot.live
    if task is None or not is_leaving(view, task):
        return False
    by_ms = goes_by_ms(view, task)
    is_once = view.spec_of(task).task.restart.condition is RestartCondition.NONE
    if not is_once or (by_ms is not None and state.is_due(task.service_id, by_ms)):
        state.do(SetDesired(task_id=task.id, desired=DesiredState.SHUTDOWN))
        return True
    return False


def _stop(state: PassState, slots: Sequence[Slot]) -> None:
    for slot in slots:
        for task in slot.tasks:
            if task.is_live:
                state.do(SetDesired(task_id=task.id, desired=DesiredState.SHUTDOWN))


# --- the run ------------------------------------------------------------------------------------


def _judged(state: PassState, service: Service, run: Run, tally: Tally) -> Run:
    """Return the run's state as its slots show it.

    If the run has a deadline, the pass is repeated then.
    """
    if run.phase is RunPhase.FAILED:
        return run
    reachable = tally.all_open - sum(is_on_unready_node(state.view, slot) for slot in tally.open)
    ended = tally.all_complete + tally.all_failed
    counted = evolve(run, completed=tally.all_complete, failed=tally.all_failed)
    if run.phase is RunPhase.COMPLETE:
        # A node has joined or returned, and a global job runs there as well.
        goes_on = evolve(counted, phase=RunPhase.RUNNING, reason=RunReason.NONE, message="")
        return goes_on if reachable else counted
    if not reachable and (ended or not service.spec.mode.is_global):
        return _over(state.view, service, counted, tally)
    held = _never_begins(state.view, service, run, tally)
    if held is not None:
        failed = evolve(counted, phase=RunPhase.FAILED, reason=RunReason.DEPENDENCY)
        return evolve(failed, message=f"it {held.message}")
    deadline_s = service.spec.active_deadline_s
    if deadline_s is None or not _has_lasted(state, run, deadline_s):
        return counted
    message = (
        f"not complete after {deadline_s:g} s, its deadline: "
        f"{tally.all_complete} of {ended + tally.all_open} slots were"
    )
    return evolve(counted, phase=RunPhase.FAILED, reason=RunReason.DEADLINE, message=message)


def _watch_backup(state: PassState, service: Service, run: Run) -> None:
    """Fail a backup at its deadline. `features.volume_backups.leader` records each other end."""
    deadline_s = service.spec.active_deadline_s
    if run.phase.is_over or deadline_s is None or not _has_lasted(state, run, deadline_s):
        return
    message = f"the backup was not complete after {deadline_s:g} s, its `timeout`"
    write_run(state, evolve(run, phase=RunPhase.FAILED, reason=RunReason.DEADLINE, message=message))


def _has_lasted(state: PassState, run: Run, seconds: float) -> bool:
    return state.is_due(run.service_id, run.started_at_ms + round(seconds * 1_000))


def _never_begins(view: View, service: Service, run: Run, tally: Tally) -> Unmet | None:
    """Return the dependency that will keep a job's run from ever starting; None if there is none.

    Such a run fails, since it would block the job's schedule while it waited. A service that was
    deployed by itself keeps waiting: its user can repair the dependency.
    """
    if run.job_id is None or tally.more.complete or tally.more.under_way:
        return None
    if any(slot.tasks for slot in (*tally.complete, *tally.open)):
        return None
    held = unmet(view, service)
    return held if held is not None and held.needs_user else None


def _over(view: View, service: Service, run: Run, tally: Tally) -> Run:
    """Return the ended run: complete, or failed if a slot failed."""
    total = tally.all_complete + tally.all_failed
    if not tally.failed:
        message = f"{run.completed} of {total} slots are complete"
        return evolve(run, phase=RunPhase.COMPLETE, reason=RunReason.DONE, message=message)
    first = tally.failed[0]
    why = (why_failed(view, service, first) or "")[:MAX_QUOTED]
    message = f"{run.failed} of {total} slots failed: {service.spec.name}.{key_of(first)}: {why}"
    return evolve(run, phase=RunPhase.FAILED, reason=RunReason.TASKS_FAILED, message=message)


def write_run(state: PassState, run: Run) -> None:
    """Store the phase, the message and the counts of the run."""
    state.do(
        SetRun(
            service_id=run.service_id,
            edition=run.edition,
            phase=run.phase,
            reason=run.reason,
            message=run.message,
            completed=run.completed,
            failed=run.failed,
        )
    )
