"""Find the troubles of nodes, services, jobs, certificates, volume sets and backups in a view.

An alert that fires ends only once its subject works again, not as soon as a repair begins. So some
conditions also read the stored alerts.
"""

from collections.abc import Iterator, Sequence
from datetime import UTC, datetime

from attrs import evolve

from meshswarm.control.explain.outages import outages
from meshswarm.control.explain.sick_nodes import sick_sentence
from meshswarm.control.explain.standby import findings
from meshswarm.control.explain.standby_losses import switched
from meshswarm.control.explain.ways_out import ways_out
from meshswarm.control.explain.why import needs_nothing
from meshswarm.control.nodes.mass_outage import is_held
from meshswarm.control.rollouts.turns import began_ms
from meshswarm.control.services.crash_loops import failures, last_failure, ran_ms
from meshswarm.control.services.restart import end_of, stays_down
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.control.services.slots import Slot, slots_of
from meshswarm.entry.routing import route, sources_of, wanted_names
from meshswarm.features.alerts.decide.git import git_troubles
from meshswarm.model.ailment import AilmentKind
from meshswarm.model.alert import FAILED, Alert, AlertKind, alert_key
from meshswarm.model.disk_use import DISK_LOW
from meshswarm.model.entry import ENTRY, Certificate
from meshswarm.model.job import Run, RunPhase
from meshswarm.model.node import SICK, Availability, Node, NodeRole, NodeState
from meshswarm.model.rollout import Rollout, RolloutPhase, RolloutReason
from meshswarm.model.service import Service
from meshswarm.model.standby import CopyState
from meshswarm.model.task import DesiredState, Task, TaskState
from meshswarm.store.handlers.alerts import MAX_TEXT
from meshswarm.store.lookups import backups
from meshswarm.store.lookups.jobs import has_failed, last_result
from meshswarm.store.lookups.vitals import (
    about_failures,
    about_image,
    holds_up_updates,
    new_digest,
    observation_of,
)
from meshswarm.store.view import View

LOOP_FAILURES = 3
"""How many failures in a row make a crash loop."""

CALM_MS = 60_000
"""The least time that a task must run to end a crash loop."""

ROLLED_BACK_MS = 600_000
"""How long the alert of a failed rollout lasts after the cluster has rolled the service back."""

ORDER_FAILURES = 3
"""How many orders of a certificate must fail in a row. The third comes after 11 minutes."""

LAST_PART, SOON_MS = 6, 30 * 86_400_000
"""A certificate expires soon in the last sixth of its life, but no earlier than its last month."""

_OF_BACKUPS = {
    "failed": AlertKind.BACKUP_FAILED,
    "old": AlertKind.BACKUP_OLD,
    "shrunk": AlertKind.BACKUP_SHRUNK,
    "drill": AlertKind.DRILL_FAILED,
}

_BROKEN = (TaskState.FAILED, TaskState.REJECTED)


def troubles(view: View, now_ms: int) -> Iterator[Alert]:
    """Yield an alert for each trouble, without its cause. This looks at every task."""
    for node in view.nodes.values():
        yield from _of_node(view, node, now_ms)
    yield from _of_certificates(view, now_ms)
    yield from _of_sets(view, now_ms)
    yield from _of_outages(view)
    yield from _of_backups(view, now_ms)
    yield from git_troubles(view, now_ms)
    for job in view.jobs.values():
        run = last_result(view, job)
        if run is not None and run.phase is RunPhase.FAILED:
            yield _failed_run(job.spec.name, run)
    for service in (one for one in view.services.values() if not backups.is_trial(one)):
        name, run = service.spec.name, view.runs.get(service.id)
        if run is None:
            yield from _of_rollout(view, name, view.rollouts.get(service.id), now_ms)
            tasks = [view.tasks[one] for one in view.tasks_by_service.get(service.id, ())]
            yield from _of_tasks(view, service, tasks, now_ms)
            yield from _of_observation(view, service)
        elif run.job_id is None and has_failed(run) and not service.spec.task.is_one_off:
            yield _failed_run(name, run)
        elif run.job_id is None and run.phase is not RunPhase.COMPLETE:
            yield from _stored(view, AlertKind.JOB_FAILED, name)


def is_failed(rollout: Rollout) -> bool:
    """Return whether the cluster has paused or reversed the rollout because it failed."""
    return rollout.reason in (RolloutReason.TASKS_FAILED, RolloutReason.NO_PROGRESS)


def crashing_slots(service: Service, tasks: Sequence[Task], now_ms: int) -> list[Slot]:
    """Return the slots whose tasks keep failing, or have failed and are not replaced."""
    doubted = {task.slot for task in tasks if task.attempt or task.status.state in _BROKEN}
    slots = slots_of(task for task in tasks if task.slot in doubted) if doubted else ()
    return [slot for slot in slots if _crashes(service, slot, now_ms)]


def _crashes(service: Service, slot: Slot, now_ms: int) -> bool:
    latest, failed, count = slot.tasks[-1], last_failure(slot), failures(slot)
    reset_ms = 1_000 * service.spec.task.restart.reset_after_s
    if failed is None or count < LOOP_FAILURES or ran_ms(failed) >= reset_ms:
        return count > 0 and _is_given_up(service, slot)
    # Otherwise a task that crashes every few minutes would start and end an alert each time.
    longest_ms = max(map(ran_ms, slot.dead[: slot.dead.index(failed) + 1][-LOOP_FAILURES:]))
    calm_ms = max(CALM_MS, min(2 * longest_ms, reset_ms))
    # The count of failures outlives the loss of a task that has run well since.
    later = slot.tasks[slot.tasks.index(failed) + 1 :]
    ends = [*(task.created_at_ms for task in later[1:]), now_ms]
    for task, end_ms in zip(later, ends, strict=False):
        lasted_ms = end_ms - max(task.created_at_ms, task.not_before_ms)
        if task.status.state.is_terminal and lasted_ms >= calm_ms:
            return False
    is_running = latest.status.state is TaskState.RUNNING
    return not is_running or now_ms - began_ms(latest, now_ms) < calm_ms


def _is_given_up(service: Service, slot: Slot) -> bool:
    is_broken = slot.tasks[-1].status.state in _BROKEN
    return is_broken and stays_down(slot, service.spec.task.restart, service.revision) is not None


def _is_young(task: Task, now_ms: int) -> bool:
    since_ms = max(began_ms(task, now_ms), task.not_before_ms)
    return task.desired <= DesiredState.RUNNING and now_ms - since_ms < CALM_MS


def _of_tasks(view: View, service: Service, tasks: Sequence[Task], now_ms: int) -> Iterator[Alert]:
    slots = crashing_slots(service, tasks, now_ms)
    failed = last_failure(slots[0]) if slots else None
    if failed is not None:
        name, count = service.spec.name, len(slots)
        does = "is not restarted any more" if _is_given_up(service, slots[0]) else "keeps crashing"
        where = f" in {count} slots" if count > 1 else ""
        which = "the last task" if failed is slots[0].dead[-1] else "an earlier task"
        message = f"service {name} {does}{where}: {which} {end_of(failed)}"
        yield _alert(AlertKind.CRASH_LOOP, name, message, failed.status.since_ms)
    else:  # a deploy resets the count of failures, and the new tasks have yet to last
        stored = _stored(view, AlertKind.CRASH_LOOP, service.spec.name)
        yield from (row for row in stored if any(_is_young(task, now_ms) for task in tasks))


def _of_observation(view: View, service: Service) -> Iterator[Alert]:
    name, row = service.spec.name, observation_of(view, service)
    if failing := about_failures(view, service):
        yield _alert(AlertKind.REQUESTS_FAILING, name, failing, row.failing_since_ms)
    has_failed = holds_up_updates(view, service)
    if (digest := new_digest(view, service)) or has_failed:
        alert = _alert(AlertKind.NEW_IMAGE, name, about_image(view, service), row.checked_at_ms)
        yield evolve(alert, occurrence=digest + FAILED if has_failed else digest)


def _of_node(view: View, node: Node, now_ms: int) -> Iterator[Alert]:
    name, low_disk = node.name, node.description.low_disk
    is_silent = node.state is NodeState.DOWN or (
        is_held(node) and node.state is NodeState.SUSPECT  # only the mass-outage guard keeps it
    )
    is_emptied = node.availability is Availability.DRAIN and node.role is NodeRole.WORKER
    if is_silent and not is_emptied:
        message = f"node {name} is lost: {node.message or 'it does not answer'}"
        moved = [*_taken_over(view, node)]
        alert = _alert(AlertKind.NODE_LOST, name, "; ".join((message, *moved)), node.since_ms)
        # Takeovers come after the first message, so receivers get a second one.
        yield evolve(alert, occurrence=f"{len(moved)} taken over" if moved else "")
    elif node.sickness and not is_emptied and not node.suffers(AilmentKind.STOPPING):
        since_ms = max((one.at_ms for one in node.events if one.event == SICK), default=now_ms)
        alert = _alert(AlertKind.NODE_LOST, name, f"node {sick_sentence(node)}", since_ms)
        yield evolve(alert, occurrence=SICK)
    elif node.state is not NodeState.READY:
        yield from _stored(view, AlertKind.NODE_LOST, name)
    if is_silent:
        yield from _stored(view, AlertKind.DISK_LOW, name)
    elif low_disk:
        message = f"node {name} is low on disk space: {low_disk}"
        events = (one.at_ms for one in reversed(node.events) if one.event == DISK_LOW)
        yield _alert(AlertKind.DISK_LOW, name, message, next(events, now_ms))
    if low_pool := node.description.low_volume_pool:
        yield _alert(AlertKind.VOLUME_POOL_LOW, name, f"on node {name}, {low_pool}", now_ms)


def _taken_over(view: View, node: Node) -> Iterator[str]:
    """Yield the takeovers from a lost node that have lost nothing. A loss has its own alert."""
    for row in sorted(view.volume_sets.values(), key=lambda row: row.title):
        for one in row.history:
            if one.source == node.id and one.at_ms >= node.since_ms and one.lost_ms == 0:
                yield switched(view, row, one)


def _of_sets(view: View, now_ms: int) -> Iterator[Alert]:
    """Yield the stored alerts that last until enough copies are whole, and then the present ones,
    which replace them."""
    for row in view.volume_sets.values():
        whole = sum(one.state is CopyState.WHOLE and not one.obstacle for one in row.standbys)
        if row.names and whole < row.policy.copies:
            yield from _stored(view, AlertKind.STANDBY_MISSING, min(row.volumes))
            yield from _stored(view, AlertKind.STANDBY_BEHIND, min(row.volumes))
    for one in findings(view, now_ms):
        if one.alert is not None:
            alert = _alert(one.alert, one.volume, str(one), one.since_ms or now_ms)
            is_event = one.alert in (AlertKind.WRITES_LOST, AlertKind.TAKEOVER_WAITS)
            news = one.text.partition(";")[0] if one.is_loss else one.command
            yield evolve(alert, occurrence=f"{one.since_ms} {news}" if is_event else "")


def _of_outages(view: View) -> Iterator[Alert]:
    """Yield the stored alerts of services that are not back yet, and then the present ones."""
    for row in (one for one in view.alerts.values() if one.kind is AlertKind.SERVICE_DOWN):
        service = view.service_named(row.subject)
        slots = slots_wanted(view, service) if service else ()
        if service and not all(needs_nothing(view, service, slot) for slot in slots):
            yield row
    for outage in outages(view):
        message, joint = str(outage), ". You can "
        for way in ways_out(view, outage):
            # A command that is cut off could do something else. Only `why` names the empty start.
            if way.kind != "empty" and len(longer := f"{message}{joint}{way}") <= MAX_TEXT:
                message, joint = longer, "; or "
        alert = _alert(AlertKind.SERVICE_DOWN, outage.service, message, outage.since_ms)
        yield evolve(alert, occurrence="down" if outage.is_total else "short")


def _of_backups(view: View, now_ms: int) -> Iterator[Alert]:
    for row in backups.restores_under_way(view):
        if row.is_drill:
            yield from _stored(view, AlertKind.DRILL_FAILED, row.title)
    for one in backups.troubles(view, now_ms):
        yield _alert(_OF_BACKUPS[one.kind], one.subject, one.text, now_ms)


def _of_rollout(view: View, name: str, rollout: Rollout | None, now_ms: int) -> Iterator[Alert]:
    if rollout is None:
        return
    if not is_failed(rollout):
        if rollout.is_under_way:
            yield from _stored(view, AlertKind.ROLLOUT_FAILED, name)
    elif (
        rollout.phase is not RolloutPhase.ROLLED_BACK or now_ms - rollout.since_ms < ROLLED_BACK_MS
    ):
        state = "paused" if rollout.phase.is_paused else "rolled back"
        yield Alert(
            kind=AlertKind.ROLLOUT_FAILED,
            subject=name,
            message=f"the rollout of {name} failed and is {state}: {rollout.message}",
            since_ms=rollout.since_ms,
            occurrence=f"{rollout.edition} {state}",
        )


def _of_certificates(view: View, now_ms: int) -> Iterator[Alert]:
    entry = view.http_entries.get(ENTRY)
    stages = [(row, stage) for row in view.certificates.values() if (stage := _stage(row, now_ms))]
    if not stages or entry is None or ENTRY not in view.service_ids:
        return
    wanted = wanted_names(route(sources_of(view.services.values())), entry.settings)
    for row, stage in stages:
        if row.name in wanted:
            message = f"the certificate for {row.name} {stage}"
            if row.issued is not None:
                end = datetime.fromtimestamp(row.issued.not_after_ms // 1_000, UTC)
                message += f" (valid until {end:%Y-%m-%d %H:%M} UTC)"
            message += f": {row.error}" if row.error else ""
            yield evolve(_alert(AlertKind.CERTIFICATE, row.name, message, now_ms), occurrence=stage)


def _stage(row: Certificate, now_ms: int) -> str:
    """Return the trouble of a certificate in words; empty if it has none."""
    is_failing, issued = row.failures >= ORDER_FAILURES or (row.source and row.error), row.issued
    if issued is None:
        return ("cannot be used" if row.source else "cannot be obtained") if is_failing else ""
    left_ms = issued.not_after_ms - now_ms
    if left_ms < min(SOON_MS, (issued.not_after_ms - issued.not_before_ms) / LAST_PART):
        return "expires soon" if left_ms > 0 else "has expired"
    return ("cannot be replaced" if row.source else "cannot be renewed") if is_failing else ""


def _failed_run(name: str, run: Run) -> Alert:
    what = f"run {run.number} of job {name}" if run.number else f"job {name}"
    since_ms = run.ended_at_ms or run.started_at_ms
    return _alert(AlertKind.JOB_FAILED, name, f"{what} failed: {run.message}", since_ms)


def _alert(kind: AlertKind, subject: str, message: str, since_ms: int) -> Alert:
    return Alert(kind=kind, subject=subject, message=message, since_ms=since_ms)


def _stored(view: View, kind: AlertKind, subject: str) -> Iterator[Alert]:
    if (row := view.alerts.get(alert_key(kind, subject))) is not None:
        yield row
