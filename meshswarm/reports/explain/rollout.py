"""Describe a rollout, or a job's run: its progress, what it waits for, and its deadline."""

from collections.abc import Iterator, Sequence

from meshswarm.control.jobs.runs import tally_of
from meshswarm.control.pass_state import PassState
from meshswarm.control.rollouts.turns import (
    MAX_OBSTACLES,
    SlotStanding,
    key_of,
    obstacle,
    policy_of,
    standing_of,
    starts_first,
)
from meshswarm.control.scheduling.loads import fixed_ports, needed_ports
from meshswarm.control.scheduling.nowhere import why_nowhere
from meshswarm.control.services.dependencies import held_since_ms, runs_to_its_end, unmet
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.control.services.slots import Slot
from meshswarm.control.volumes.host_volumes import is_lost
from meshswarm.formats.wording import count, first_few, span
from meshswarm.model.job import RunPhase
from meshswarm.model.rollout import Rollout, RolloutPhase
from meshswarm.model.service import Service
from meshswarm.model.stack_revision import RevisionOutcome
from meshswarm.store.lookups.stack_revisions import latest_revision
from meshswarm.store.lookups.vitals import awaits_answers
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import View

MAX_NAMED = 3
"""How many slots or services a sentence names; it counts or omits the others."""


def tell_rollout(view: View, service: Service, slots: Sequence[Slot], now_ms: int) -> Iterator[str]:
    """Yield sentences about the service's rollout.

    Yield nothing if no rollout is under way and all slots have the current revision.
    """
    rollout = view.rollouts.get(service.id)
    state = PassState(view, now_ms)
    standing = standing_of(state, service, slots)
    blocked = held_up(state, service, standing)
    if rollout is None or rollout.phase is RolloutPhase.COMPLETED:
        yield from _left_over(service, standing, len(slots))
    elif rollout.phase is RolloutPhase.ROLLED_BACK:
        yield f"it was rolled back: {rollout.cause}"
        yield from _left_over(service, standing, len(slots))
    else:
        yield _headline(rollout, standing, len(slots))
        if rollout.phase.is_paused:
            name = service.spec.name
            back = "" if rollout.phase.goes_back else f", `meshswarm rollback {name}` reverts it"
            resume = f"`meshswarm service resume {name}` continues it{back}"
            yield after_rejection(view, service) if rollout.rejection else resume
        else:
            yield blocked or _next(state, service, rollout, standing)
            if not runs_to_its_end(view, service):
                yield _deadline(state, service, rollout)
            return
    if blocked:
        yield blocked


def after_rejection(view: View, service: Service) -> str:
    """Return whether a version that was rejected for its answers still serves, and what helps."""
    live = [task.revision for task in view.tasks_of(service.id) if task.is_live]
    new, name = live.count(service.revision), service.spec.name
    state = f"still runs in {new} of {count(len(live), 'task')}" if new else "runs in no task"
    return f"the new version {state}; `meshswarm rollback {name}` reverts the release"


def why_rollout_waits(view: View, service: Service, now_ms: int) -> str:
    """Return why the service's active rollout finds no node; "" if it does, or there is none."""
    rollout = view.rollouts.get(service.id)
    return why_held_up(view, service, now_ms) if rollout and rollout.phase.is_active else ""


def why_held_up(view: View, service: Service, now_ms: int) -> str:
    """Return why the service's outdated slots find no node for its current revision; else ""."""
    state = PassState(view, now_ms)
    return held_up(state, service, standing_of(state, service, slots_wanted(view, service)))


def held_up(state: PassState, service: Service, standing: SlotStanding) -> str:
    """Return why no slot can get the current revision, and what would help.

    Return "" if a slot can get it, or is getting it now.
    """
    slots = standing.outdated[:MAX_OBSTACLES]
    if standing.busy or not slots or unmet(state.view, service, for_rollout=True) is not None:
        return ""
    against = ""
    for slot in slots:
        against = obstacle(state, service, slot)
        if not against:
            return ""
    said = f"the new version cannot start: {against}"
    helps = _what_helps(state, service, slots[-1])
    return f"{said}; {helps}" if helps else said


def _what_helps(state: PassState, service: Service, slot: Slot) -> str:
    """Return the change with which the slot's new task would find a node; "" if none is known.

    Only the order of the update and published ports are looked at.
    """
    name, spec = service.spec.name, service.spec.task
    if starts_first(state.view, service, slot):
        own = frozenset(task.id for task in slot.tasks)
        if not why_nowhere(state, spec, name, own, only=slot.node_id):
            rollout = state.view.rollouts.get(service.id)
            option = "--rollback-order" if rollout and rollout.phase.goes_back else "--order"
            return (
                "start-first needs capacity for one extra task; "
                f"`meshswarm service update {name} {option} stop-first` needs none"
            )
    wanted = needed_ports(spec)
    takers = [
        other.spec.name
        for other in state.view.sorted_services()
        if other.id != service.id and wanted & needed_ports(other.spec.task)
    ]
    if not takers and fixed_ports(spec) and service.spec.replicas > len(state.view.nodes):
        return "each task needs a node of its own, since they publish the same port"
    if not takers:
        return ""
    verb = "publishes" if len(takers) == 1 else "publish"
    return f"{', '.join(takers[:MAX_NAMED])} {verb} the same port"


def tell_run(view: View, service: Service, slots: Sequence[Slot], now_ms: int) -> Iterator[str]:
    """Yield sentences about a job's run, and when it gives up."""
    run, name = view.runs[service.id], service.spec.name
    tally = tally_of(view, service, slots)
    running = sum(slot.live is not None and slot.live.is_healthy for slot in tally.open)
    failed = f", {len(tally.failed)} failed" if tally.failed else ""
    if service.spec.backup is not None:
        yield f"the job {name} backs up the volume {service.spec.backup.volume}"
    else:
        yield (
            f"{len(tally.complete)} of {len(slots)} slots of the job {name} are complete{failed}; "
            f"{running} {'runs' if running == 1 else 'run'}"
        )
    if run.phase.is_over:
        yield f"its run is over, {run.phase.value}: {run.message}"
        if run.phase is RunPhase.FAILED:
            job = view.jobs.get(run.job_id) if run.job_id is not None else None
            again = f"service restart {name}" if job is None else f"job run {job.spec.name}"
            yield f"`meshswarm {again}` runs it again"
    elif service.spec.active_deadline_s is not None:
        left_ms = service.spec.active_deadline_s * 1_000 - (now_ms - run.started_at_ms)
        yield f"it fails if it is not complete within {span(left_ms)}"


def _left_over(service: Service, standing: SlotStanding, slots: int) -> Iterator[str]:
    """Yield a sentence about the slots that do not have the current revision yet."""
    if standing.outdated:
        yield (
            f"{len(standing.outdated)} of {slots} slots still have another version; "
            "they are replaced one after the other"
        )


def _headline(rollout: Rollout, standing: SlotStanding, slots: int) -> str:
    """Return the rollout's phase, its progress and its own message."""
    what = {
        RolloutPhase.UPDATING: "a new version is being rolled out",
        RolloutPhase.PAUSED: "the rollout is paused",
        RolloutPhase.ROLLING_BACK: "it is being rolled back",
        RolloutPhase.ROLLBACK_PAUSED: "the rollback is paused",
    }[rollout.phase]
    failed = f", {len(rollout.failed)} failed" if rollout.failed else ""
    said = f": {rollout.cause}" if rollout.message else ""
    if rollout.awaits_answers:
        return f"{what}{said}"
    return f"{what}; {len(standing.well)} of {slots} slots are healthy{failed}{said}"


def _next(state: PassState, service: Service, rollout: Rollout, standing: SlotStanding) -> str:
    """Return the present step of the rollout, or the reason why it waits."""
    if standing.busy:
        names = [f"{service.spec.name}.{key_of(slot)}" for slot in standing.busy]
        listed = first_few(names, MAX_NAMED)
        if runs_to_its_end(state.view, service):
            return f"it waits for the completion of {listed}"
        if awaits_answers(state.view, service):
            return f"it waits for good answers to requests from {listed}"
        return f"it waits until {listed} {'are' if len(standing.busy) > 1 else 'is'} healthy"
    if rollout.not_before_ms > state.now_ms:
        wait_ms = rollout.not_before_ms - state.now_ms
        return f"the next slot has its turn in {span(wait_ms)}, after the delay"
    held = unmet(state.view, service, for_rollout=True) if standing.outdated else None
    if held is not None:
        return f"it {held.message}"
    if standing.outdated:
        return "the next slot has its turn now"
    return _watch(state, service, rollout, standing)


def _watch(state: PassState, service: Service, rollout: Rollout, standing: SlotStanding) -> str:
    """Return what a rollout waits for that has no slot left to renew."""
    nodes = {task.node_id for task in state.view.tasks_of(service.id) if task.is_live}
    if lost := sorted(
        name_of(state.view, node_id)
        for node_id in nodes
        if node_id and is_lost(state.view, node_id)
    ):
        return f"it watches the slots that it can see; no news comes from {', '.join(lost)}"
    if None in nodes:
        return "a slot still waits for a node; the rollout watches the others"
    if rollout.awaits_answers:
        return "it waits for good answers to requests from the new tasks"
    if standing.all_well < len(slots_wanted(state.view, service)):
        return "a slot has no healthy task; the rollout watches the others"
    monitor_s = policy_of(state.view, service).monitor_s
    return f"every slot is healthy, and is watched until it has run for {span(monitor_s * 1_000)}"


def _deadline(state: PassState, service: Service, rollout: Rollout) -> str:
    """Return when the rollout gives up, and what it does then."""
    policy = policy_of(state.view, service)
    held_ms = held_since_ms(state.view, service, state.now_ms)
    began_ms = max(rollout.progressed_at_ms, rollout.not_before_ms, held_ms)
    left_ms = policy.progress_deadline_s * 1_000 - (state.now_ms - began_ms)
    latest = latest_revision(state.view, service.spec.stack or "")
    is_guarded = latest and latest.fallback and latest.outcome is RevisionOutcome.DEPLOYING
    then = "goes back" if is_guarded or rollout.is_undone_by_failure(policy) else "pauses"
    return f"if no further slot becomes healthy within {span(left_ms)}, it {then}"
