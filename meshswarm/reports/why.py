"""Explain why a service is not as its spec says, slot by slot, and why a job does not run.

All is computed from the view, by the same filters and rules that make the decisions.
"""

from collections.abc import Iterator, Mapping, Sequence
from functools import partial

from attrs import frozen

from meshswarm.control.jobs.fires import active_runs
from meshswarm.control.nodes.drain import tell_leaving
from meshswarm.control.pass_state import PassState
from meshswarm.control.scheduling.beside import next_beside
from meshswarm.control.scheduling.fit import WITHOUT_COMPANY, fit, fits
from meshswarm.control.scheduling.loads import UNOCCUPIED, part_of
from meshswarm.control.scheduling.low_disks import cannot_get_image
from meshswarm.control.scheduling.max_skew import Skew, skew_of
from meshswarm.control.scheduling.nowhere import spec_to_place
from meshswarm.control.scheduling.occupancy import Occupancy, shortage
from meshswarm.control.scheduling.preempt import outranked_by
from meshswarm.control.scheduling.priorities import immovable, priority_of
from meshswarm.control.scheduling.schedule import place
from meshswarm.control.scheduling.sidecars import sidecar_tasks, with_sidecars
from meshswarm.control.scheduling.units import single
from meshswarm.control.services.crash_loops import failures
from meshswarm.control.services.reconcile import reconcile
from meshswarm.control.services.restart import has_completed, why_over
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.control.services.slots import Slot
from meshswarm.control.visits import in_turn, services_promised
from meshswarm.control.volumes.homes import home_of, opened
from meshswarm.control.volumes.transfer_locks import tell_transfers
from meshswarm.entry.services import goes_to_zero, is_routed
from meshswarm.formats.wording import age, first_few, listed, span
from meshswarm.ids import TaskId
from meshswarm.model.job import Concurrency, Job, Run, RunPhase
from meshswarm.model.node import Availability, Node, NodeState
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.task import Reason, Task, TaskState
from meshswarm.model.volume_group import CopyState
from meshswarm.reports.explain.replicas import warnings_of
from meshswarm.reports.explain.rollout import tell_rollout, tell_run, why_rollout_waits
from meshswarm.reports.explain.slots import (
    has_just_restarted,
    is_unwatched,
    needs_nothing,
    reason_of,
    runs_once,
)
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.folding import causes_of, folded
from meshswarm.reports.problems.listing import problems_in, problems_of
from meshswarm.reports.problems.problem import Problem
from meshswarm.reports.problems.volume_groups import past_takeovers
from meshswarm.store.lookups.backups import RESUME, is_held
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.lookups.vitals import about_image
from meshswarm.store.lookups.volume_groups import groups_by_volume, sorted_groups, volume_groups_of
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import names_on, owner_of
from meshswarm.store.view import View

MAX_EXITS = 5
"""How many ended tasks of a slot are reported."""

IN_SUMMARY = frozenset({
    Code.ROLLOUT_FAILED, Code.ROLLOUT_PAUSED, Code.ROLLOUT_BLOCKED, Code.CRASH_LOOP,
    Code.MOUNT_BLOCKED, Code.SERVICE_DOWN, Code.SERVICE_STARTING, Code.SERVICE_SHORT,
    Code.SERVICE_CHANGING, Code.RESTARTED, Code.JOB_FAILED, Code.JOB_STUCK, Code.NEW_IMAGE,
    Code.UPDATES_BLOCKED, Code.IMAGE_UNCHECKED, Code.STOPPED,
})  # fmt: skip
"""The problems that a report draws in full, with the steps of the rollout and with each slot."""

_OF_HOSTS = (Code.NODE_UNHEALTHY, Code.DISK_LOW, Code.HOST_OUT_OF_MEMORY, Code.NETWORK_BROKEN)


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


def why(
    view: View, service: Service, now_ms: int, problems: Sequence[Problem] | None = None
) -> WhyReport:
    """Return a report on the service. It has no slots if the service is as its spec says.

    `problems` is the cluster's list, if the caller has it. The view needs the tables of nodes,
    services, revisions, rollouts, runs and tasks.
    """
    slots = slots_wanted(view, service)
    broken = [slot for slot in slots if not needs_nothing(view, service, slot)]
    unwell = {id(slot) for slot in broken}
    shown = [
        slot
        for slot in slots
        if id(slot) in unwell or has_just_restarted(view, service, slot, now_ms)
    ]
    known = problems_of(view, service, now_ms) if problems is None else problems
    own = (problem for problem in known if service.spec.name in problem.services)
    drawn = {problem.key for problem in own if problem.code in IN_SUMMARY}
    told = [problem for problem in concerning(view, service, known) if problem.key not in drawn]
    summary = summary_of(view, service, slots, broken, len(shown) - len(broken), now_ms)
    if (rollout := view.rollouts.get(service.id)) and rollout.rejection:
        summary.sort(key=lambda line: rollout.rejection not in line)
    urgent = [x for x in told if (x.is_trouble and x.cause not in drawn) or x.is_loss]
    others = [problem for problem in told if problem not in urgent]
    others += past_takeovers(view, volume_groups_of(view, service.spec.name), now_ms)
    state = _amid_preemptions(view, service, now_ms) if shown else PassState(view, now_ms)
    return WhyReport(
        service=service.spec.name,
        desired=len(slots),
        healthy=len(slots) - len(broken),
        summary=(*problem_lines(urgent), *summary, *problem_lines(others)),
        slots=tuple(_report(state, service, slot) for slot in shown),
    )


def concerning(view: View, service: Service, problems: Sequence[Problem]) -> list[Problem]:
    """Return the problems of the service and of its nodes, each after its causes."""
    names, by_key = {service.spec.name, owner_of(view, service)}, {x.key: x for x in problems}
    used = {task.node_id for task in view.tasks_of(service.id) if task.is_live}

    def matters(node: Node, code: Code) -> bool:
        is_refused = code is Code.DISK_LOW and cannot_get_image(node, service.spec.task)
        return node.id in used or is_refused or (None in used and code is Code.NODE_UNHEALTHY)

    found: list[Problem] = []
    for problem in problems:
        node = view.node_named(problem.subject) if problem.code in _OF_HOSTS else None
        if names.intersection(problem.services) or (
            node is not None and matters(node, problem.code)
        ):
            found += [x for x in (*causes_of(problem, by_key),)[::-1] if x not in found]
            found += [problem] if problem not in found else []
    return found


def problem_lines(problems: Sequence[Problem]) -> Iterator[str]:
    """Yield a line for each problem. Several remedies get a number each, and lines of their own."""
    listed_before = set()
    stuck = {problem.node for problem in problems if problem.code is Code.SERVICE_STUCK}
    for problem in problems:
        if len(problem.remedies) < 2 and not any(x.kind == "empty" for x in problem.remedies):
            yield str(problem)
            continue
        yield problem.text
        if problem.code is Code.TAKEOVER_WAITS and problem.node in stuck:
            continue  # the service's list is for the same outage, and also knows the backups
        if (commands := tuple(x.command for x in problem.remedies)) in listed_before:
            continue
        listed_before.add(commands)
        for number, remedy in enumerate(problem.remedies, 1):
            yield f"  {number}. {remedy.text}"
            yield from [f"     {remedy.command}"] if remedy.command else []


def why_node(
    view: View, node: Node, now_ms: int, problems: Sequence[Problem] | None = None
) -> Iterator[str]:
    """Yield the node's problems and their effects, its state, its tasks and its data."""
    known = problems_in(view, now_ms) if problems is None else problems
    for fold in folded([problem for problem in known if problem.code is not Code.MASS_OUTAGE]):
        if fold.cause.subject == node.name and not fold.cause.services:
            yield from problem_lines([fold.cause])
            yield from (f"  {hit}" for hit in fold.hits)
    yield f"{node.name} has been {node.state.value} for {age(node.since_ms, now_ms)}"
    if node.availability is not Availability.ACTIVE:
        yield f"it takes no new tasks until `meshswarm node activate {node.name}`"
    live = sorted({task.service_name for task in view.tasks_on(node.id) if task.is_live})
    yield f"it has tasks of {listed(live, most=10)}" if live else "it has no tasks"
    held = sorted({name for row in view.held_volumes.values() for name in names_on(row, node.id)})
    if held:
        yield f"it has the data in {listed(held, most=10)}"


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
    lines += tell_leaving(view, service, now_ms)
    lines += tell_transfers(view, service, [slot.number for slot in slots])
    lines += _tell_awaited_copies(view, service, slots, now_ms)
    lines += warnings_of(view, service)
    lines += filter(None, [about_image(view, service)])
    if not any(node.state is NodeState.READY for node in view.servers()):
        lines.append("no node of the cluster is ready")
    return lines


def _tell_awaited_copies(
    view: View, service: Service, slots: list[Slot], now_ms: int
) -> Iterator[str]:
    """Yield the databases that the service would preempt if they had a synchronous copy."""
    name, rank = service.spec.name, priority_of(view, service)
    spared = {
        service_id
        for service_id in immovable(view)
        if priority_of(view, view.services[service_id]) < rank
    }
    if spared and not why_rollout_waits(view, service, now_ms):
        slots = [
            x for x in slots if reason_of(view, service, x, now_ms)[0] is Reason.NO_SUITABLE_NODE
        ]
    if not spared or not slots:
        return
    spec = with_sidecars(view, name, service.spec.task)
    unit, lower = single(view, name, spec, [x.key for x in slots]), outranked_by(view, service)
    for row in sorted_groups(view):
        node, database = view.nodes.get(row.primary), row.stream.service
        if node is None or view.service_ids.get(database) not in spared:
            continue
        lack = partial(shortage, view, unit, node.id)
        if (
            fits(unit, node, UNOCCUPIED, WITHOUT_COMPANY)
            and lack(lower)
            and not lack(lower | spared)
        ):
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
    spec = spec_to_place(state, spec, name, sidecar_tasks(view, name, slot.number), home)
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
    row = groups_by_volume(view).get(volume)
    standby = row.standby(node.id) if row else None
    return standby is not None and standby.state in (CopyState.WHOLE, CopyState.BEHIND)


def _keeps_its_node(view: View, task: Task) -> bool:
    """Return whether the task has a node and needs no other one."""
    node = view.nodes.get(task.node_id) if task.node_id is not None else None
    is_stranded = task.slot > 0 and node is not None and node.state is NodeState.DOWN
    return task.node_id is not None and (not is_stranded or runs_once(view, task))


def _against(
    state: PassState, service: Service, slot: Slot, spec: TaskSpec, node: Node, skew: Skew | None
) -> tuple[str, ...]:
    """Return every reason why the node may not take the slot's task."""
    view, name = state.view, service.spec.name
    own = {*(task.id for task in slot.tasks), *sidecar_tasks(view, name, slot.number)}
    own -= {task.id for task in slot.stopping if task.ending is Reason.PREEMPTED}
    unit, others = single(view, name, spec, [slot.key]), dict[str, list[TaskId]]()
    for task in (task for task in view.tasks_on(node.id) if task.id not in own):
        others.setdefault(task.service_name, []).append(task.id)
    holders = {other: part_of(view, node.id, ids) for other, ids in others.items()}
    found = [*fit(unit, node, Occupancy(state, unit, own).of(node.id), holders=holders)]
    if skew is not None and (ahead := skew.against(node)) is not None:
        found.append(ahead)
    return tuple(str(refusal) for refusal in found)


def _exit(view: View, task: Task) -> Exit:
    status = task.status
    preempted = task.ending is Reason.PREEMPTED
    return Exit(
        task_id=task.id,
        revision=task.revision,
        node=task.node_id and name_of(view, task.node_id),
        state=status.state,
        reason=task.ending if preempted else status.reason,
        message="it was preempted by a task of greater priority" if preempted else status.message,
        exit_code=status.exit_code,
        at_ms=status.since_ms,
    )


# --- a job's schedule and its last run ------------------------------------------------------------


MAX_NAMED = 3
"""How many runs a sentence names; it counts or omits the others."""


@frozen(kw_only=True)
class JobReport:
    """The state of a job in sentences, and a report on its last run."""

    job: str
    summary: tuple[str, ...]
    run: WhyReport | None
    """None if the job has not run, or if its runs are forgotten."""


def why_job(view: View, job: Job, now_ms: int) -> JobReport:
    """Return when and how the job runs, what keeps it from running, and how its last run went.

    The view needs the table of jobs and those that `why` needs.
    """
    runs = view.runs_of(job.id)
    service = view.services.get(runs[-1].service_id) if runs else None
    return JobReport(
        job=job.spec.name,
        summary=(*_schedule(view, job, now_ms), *_fires(view, job), *_runs(job, runs, now_ms)),
        run=None if service is None else why(view, service, now_ms),
    )


def _schedule(view: View, job: Job, now_ms: int) -> Iterator[str]:
    """Yield a sentence on what starts the job's runs."""
    name, schedule = job.spec.name, job.spec.schedule
    by_hand = f"`meshswarm job run {name}` runs it"
    if schedule is None:
        yield f"job {name} has no schedule; {by_hand}"
        return
    said = f"job {name} runs at `{schedule.cron}` in {schedule.timezone}"
    if job.is_paused:
        yield f"{said}, but is paused; `meshswarm job resume {name}` resumes its schedule"
    elif is_held(view):
        yield f"{said}, but this restored cluster is on hold; {RESUME}"
    elif job.next_fire_ms is None:
        yield f"{said}; no next time is known"
    else:
        yield f"{said}, next in {span(job.next_fire_ms - now_ms)}"


def _fires(view: View, job: Job) -> Iterator[str]:
    """Yield what happened to scheduled runs that did not start."""
    active = active_runs(view, job.id)
    if job.queued_ms is not None and active:
        ahead = ", ".join(str(run.number) for run in active[:MAX_NAMED])
        schedule = job.spec.schedule
        is_stopped = schedule is not None and schedule.concurrency is Concurrency.REPLACE
        what = "is stopped for it" if is_stopped else "is over"
        yield f"a scheduled run waits until run {ahead} {what}"
    if job.skipped:
        were = "was" if job.skipped == 1 else "were"
        said = f"{job.skipped} of its scheduled runs {were} skipped"
        yield f"{said}, the last one because {job.skip_message}"


def _runs(job: Job, runs: list[Run], now_ms: int) -> Iterator[str]:
    """Yield how the last run went, and which other runs are under way."""
    if not runs:
        kept = "no run of it is kept" if job.runs else "it has not run yet"
        yield kept
        return
    *earlier, last = runs
    beside = [str(run.number) for run in earlier if not run.phase.is_over]
    if beside:
        yield f"run {first_few(beside, MAX_NAMED)} is under way as well"
    since_ms = last.ended_at_ms if last.ended_at_ms is not None else last.started_at_ms
    passed = span(now_ms - since_ms)
    match last.phase:
        case RunPhase.RUNNING:
            yield f"run {last.number}, its last one, has been under way for {passed}"
        case RunPhase.COMPLETE:
            yield f"run {last.number}, its last one, was complete {passed} ago"
        case RunPhase.FAILED:
            yield f"run {last.number}, its last one, failed {passed} ago: {last.message}"
