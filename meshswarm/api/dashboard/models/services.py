"""Describe one service: its problem, the button that helps, and where its tasks are."""

import heapq
import shlex
from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum

from attrs import evolve, fields_dict, frozen

from meshswarm.actions.checks.effect import effect_of
from meshswarm.actions.stacks.addresses import is_off
from meshswarm.api.dashboard.buttons import (
    Button,
    about_data,
    forget_button,
    job_buttons,
    rollback_button,
    scale_button,
    service_button,
)
from meshswarm.api.dashboard.models.problems import WAITING, tone_of
from meshswarm.control.rollouts.turns import with_order
from meshswarm.control.services.slot_steps import slots_wanted
from meshswarm.control.volumes.host_volumes import volumes_of
from meshswarm.ids import NodeId
from meshswarm.model.job import RunPhase
from meshswarm.model.node import NodeState
from meshswarm.model.rollout import Rollout, UpdateOrder
from meshswarm.model.service import Service, TaskSpec
from meshswarm.model.task import Reason, Task, TaskState
from meshswarm.reports.explain.replicas import Replica, replica_of
from meshswarm.reports.explain.ways_out import Outage, outage_of
from meshswarm.reports.problems.codes import Code
from meshswarm.reports.problems.listing import problems_of
from meshswarm.reports.problems.problem import Problem
from meshswarm.reports.problems.services import is_failed
from meshswarm.reports.wording import Tone, node_name
from meshswarm.store.lookups.jobs import has_failed
from meshswarm.store.lookups.stack_revisions import task_before
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.view import View

MAX_EVENTS = 10
"""How many events a page shows."""

MAX_COMMAND_CHARS = 40

OF_REPLICAS = (
    *WAITING,
    *(Code.CRASH_LOOP, Code.MOUNT_BLOCKED, Code.SERVICE_DOWN, Code.SERVICE_SHORT),
)
"""The problems of replicas that do not serve."""

_WITH_CAUSE = (
    *(Code.MOUNT_BLOCKED, Code.SERVICE_DOWN, Code.SERVICE_SHORT, Code.SERVICE_STARTING),
    *(Code.SERVICE_CHANGING, Code.JOB_STUCK),
)
"""The problems whose reason is the cause of a replica, in a few words."""

COMPLETED = "completed"
"""The detail of a quiet service whose tasks have all ended for good."""

LOST_BEFORE_MS = 60_000
"""A task may be given up before its host counts as down. Earlier ones belong to another outage."""


class ServiceCondition(StrEnum):
    """How a service is, from the worst to the best."""

    DOWN = "down"
    """No replica serves, and one is in trouble."""
    SHORT = "short"
    """Some replicas serve, and another one is in trouble."""
    FAILING = "failing"
    """A run or a rollout has failed, or a replica keeps crashing."""
    CHANGING = "changing"
    QUIET = "quiet"

    @property
    def tone(self) -> Tone:
        """The colour of the condition."""
        return _TONES[self]


_TONES = dict(
    zip(ServiceCondition, (Tone.DOWN, Tone.WARN, Tone.WARN, Tone.MOVE, Tone.OK), strict=True)
)


@frozen
class Tile:
    """A task on the map of hosts."""

    task: Task
    tone: Tone
    """OFF for a task of a host that is down."""
    note: str = ""
    has_moved: bool = False
    """Whether the task is lost, and its successor is well on another host."""


@frozen(kw_only=True, eq=False)
class ServiceState:
    """All that the lists know of a service. It stays the same object while nothing changes."""

    service: Service
    condition: ServiceCondition = ServiceCondition.QUIET
    serving: int
    desired: int
    since_ms: int
    problem: Problem | None = None
    """The problem that describes the service best."""
    cause: str = ""
    reason: Reason = Reason.NONE
    detail: str = ""
    button: Button | None = None
    outage: Outage | None = None
    tiles: Mapping[NodeId, Sequence[Tile]]
    hosts: Mapping[str, int]
    """The number of live tasks on each host that is up, in the order of the names."""
    recent: Sequence[Task]
    """The tasks that changed last, the latest first."""

    @property
    def name(self) -> str:
        """The full name."""
        return self.service.spec.name

    @property
    def is_stopped(self) -> bool:
        """Whether a user has stopped the service, so that `start` brings its replicas back."""
        return is_stopped(self.service.spec)

    @property
    def is_off(self) -> bool:
        """Whether the service is stopped or scaled to 0."""
        return is_off(self.service.spec)

    @property
    def can_stop(self) -> bool:
        """Whether the service has tasks that would not end by themselves."""
        spec = self.service.spec
        return not (
            spec.mode.is_job or spec.task.is_one_off or self.is_off or self.detail == COMPLETED
        )

    @property
    def verdict(self) -> str:
        """The condition, as the words after the service's name."""
        return f"is {self.condition}"

    @property
    def image(self) -> str:
        """The image, or the command of a plain process."""
        return short_image(self.service.spec.task)

    @property
    def changed_ms(self) -> int:
        """When the last event happened."""
        return max([self.service.updated_at_ms, *map(_changed_ms, self.recent[:1])])


def image_of(spec: TaskSpec) -> str:
    """Return the image without its digest, or the command of a plain process."""
    return spec.image.partition("@")[0] if spec.image else shlex.join(spec.command or ())


def short_image(spec: TaskSpec) -> str:
    """Return `image_of` for lists: of a long command, such as a script, only its program."""
    text = image_of(spec)
    if spec.image or not spec.command or (len(text) <= MAX_COMMAND_CHARS and "\n" not in text):
        return text
    return f"{spec.command[0].rpartition('/')[2]} …"


def replicas_of(view: View, service: Service, now_ms: int) -> list[Replica]:
    """Return the replicas that the service should have."""
    return [replica_of(view, service, slot, now_ms) for slot in slots_wanted(view, service)]


def by_service(problems: Sequence[Problem]) -> dict[str, list[Problem]]:
    """Return the problems that decide the condition of each service or run, the worst first."""
    found: dict[str, list[Problem]] = {}
    for problem in problems:
        is_own = problem.code.check in ("services", "jobs") or problem.code in OF_REPLICAS
        if is_own and problem.services and tone_of(problem) is not Tone.OK:
            found.setdefault(problem.services[-1], []).append(problem)
    return found


def state_of(
    view: View, service: Service, now_ms: int, problems: Sequence[Problem] | None = None
) -> ServiceState:
    """Return the state of a service. `problems` is its part of `by_service`, if that is known."""
    if problems is None:
        problems = by_service(problems_of(view, service, now_ms)).get(service.spec.name, ())
    replicas = replicas_of(view, service, now_ms)
    tiles: dict[NodeId, list[Tile]] = {}
    for replica in replicas:
        for node_id, tile in _tiles(view, replica):
            tiles.setdefault(node_id, []).append(tile)
    up = (node_id for node_id in tiles if view.nodes[node_id].state is not NodeState.DOWN)
    tasks = (task for replica in replicas for task in replica.slot.tasks)
    state = ServiceState(
        service=service,
        serving=sum(replica.serves for replica in replicas),
        desired=len(replicas),
        since_ms=max((replica.since_ms for replica in replicas), default=service.updated_at_ms),
        reason=next(
            (replica.reason for replica in replicas if replica.tone is Tone.WARN), Reason.NONE
        ),
        tiles=tiles,
        hosts=dict(sorted((view.nodes[node_id].name, len(tiles[node_id])) for node_id in up)),
        recent=heapq.nlargest(MAX_EVENTS, tasks, key=_changed_ms),
    )
    state = _at_work(view, state, replicas)
    lead = min(problems, key=lambda x: (x.code not in OF_REPLICAS, not x.is_trouble), default=None)
    if lead is None and service.id in view.runs:
        return evolve(state, tiles=_without_ended(tiles))
    if lead is None or (not lead.is_trouble and state.cause):
        return state
    state = _with_problem(view, state, lead)
    return evolve(state, button=_remedy(view, state, replicas, lead))


def _without_ended(tiles: Mapping[NodeId, Sequence[Tile]]) -> dict[NodeId, list[Tile]]:
    """Return only the tiles of live tasks, for a run whose failures are no problem any more."""
    live = {key: [tile for tile in some if tile.task.is_live] for key, some in tiles.items()}
    return {node_id: some for node_id, some in live.items() if some}


def _changed_ms(task: Task) -> int:
    return task.status.since_ms or task.created_at_ms


def _at_work(view: View, state: ServiceState, replicas: Sequence[Replica]) -> ServiceState:
    """Return the state with the progress of its run or rollout."""
    run, rollout = view.runs.get(state.service.id), view.rollouts.get(state.service.id)
    if run is not None:
        is_cancelled = run.phase is RunPhase.FAILED and not has_failed(run)
        detail = run.reason.value if is_cancelled else run.phase.value
        return evolve(state, since_ms=run.ended_at_ms or run.started_at_ms, detail=detail)
    if rollout is None or not rollout.is_under_way:
        is_over = replicas and not any(replica.slot.live for replica in replicas)
        return evolve(state, detail=COMPLETED) if is_over else state
    waiting = [replica for replica in replicas if replica.tone is not Tone.OK]
    step = "".join(f", {state.name}.{replica.name} {replica.clause}" for replica in waiting[:1])
    pause = service_button("pause", "Pause", state.name, state.service.spec.stack)
    return evolve(
        state,
        condition=ServiceCondition.CHANGING,
        since_ms=rollout.since_ms,
        cause="Rollback" if rollout.phase.goes_back else "Update",
        detail=f"{rollout.well:,} of {state.desired:,} done{step}",
        button=resume_button(state, rollout) if rollout.phase.is_paused else pause,
    )


def _with_problem(view: View, state: ServiceState, problem: Problem) -> ServiceState:
    condition = (
        ServiceCondition.CHANGING if tone_of(problem) is Tone.MOVE else ServiceCondition.FAILING
    )
    if problem.code in OF_REPLICAS and state.serving < state.desired:
        condition = ServiceCondition.SHORT if state.serving else ServiceCondition.DOWN
    cause, detail, outage = problem.code.label.replace("_", " "), problem.reason, None
    if problem.code in _WITH_CAUSE:
        cause, detail = problem.reason or "starts", "; ".join(problem.more)
    elif problem.code in WAITING:
        outage = outage_of(view, state.service)
        cause = "restore under way" if outage and outage.is_restoring else "waits for you"
    state = evolve(state, problem=problem, condition=condition, detail=detail, outage=outage)
    since_ms = problem.since_ms or state.since_ms
    return evolve(state, cause=cause[:1].upper() + cause[1:], since_ms=since_ms)


def _remedy(
    view: View, state: ServiceState, replicas: Sequence[Replica], problem: Problem
) -> Button | None:
    """Return the button that helps with the problem, if there is one."""
    service, name, stack = state.service, state.name, state.service.spec.stack
    rollout = view.rollouts.get(service.id)
    rollout = rollout if rollout and rollout.is_under_way else None
    if run := view.runs.get(service.id):
        if run.job_id is None and problem.code is Code.JOB_FAILED:
            return service_button("restart", "Run again", name, stack)
        return next(
            (button for button in job_buttons(view, service) if button.verb == "job-run"), None
        )
    replica = next((replica for replica in replicas if replica.tone is Tone.WARN), None)
    if replica is None or problem.code not in OF_REPLICAS:
        back = revert_button(view, service) if rollout and rollout.has_failed else None
        return back or state.button
    is_unplaced = replica.reason is Reason.NO_SUITABLE_NODE
    if state.outage or replica.reason in (Reason.NODE_DOWN, Reason.RUNTIME_UNAVAILABLE):
        return None  # only the host can help
    if is_unplaced and forget_button(view, service, replica.slot.number):
        return None  # the data returns with its host, or with a standby
    is_new = rollout and replica.task and replica.task.revision == rollout.revision
    if is_new and (back := revert_button(view, service)):
        return back
    if not is_unplaced:
        question = restart_question(view, state) if state.serving else ""
        return service_button("restart", "Try again", name, stack, question)
    can_scale = state.serving and not service.spec.mode.is_global and not service.spec.autoscale
    label = f"Scale to {state.serving}"
    return scale_button(label, name, stack, state.serving) if can_scale else None


def revert_button(view: View, service: Service) -> Button | None:
    """Return the button to the last version that differs and has worked; None if there is none."""
    rollout = view.rollouts.get(service.id)
    if rollout is None or rollout.phase.goes_back:
        return None
    task = task_before(view, service)
    kept = (revision for revision in view.revisions[service.id].values() if revision.task == task)
    stable = (
        view.revisions[service.id].get(rollout.stable_revision) if rollout.is_under_way else None
    )
    earlier = max(kept, key=lambda revision: revision.number, default=stable)
    if earlier is None or earlier.number == service.revision:
        return None
    tag, present = _tag(earlier.task), _tag(service.spec.task)
    target = tag if tag and tag != present and len(tag) <= 16 else "the last version"
    name, stack = service.spec.name, service.spec.stack
    button = rollback_button(f"Roll back to {target}", name, stack, earlier.number)
    differs = f"What changes: {', '.join(_changes(service.spec.task, earlier.task)) or 'nothing'}."
    harm = "This replaces its tasks."
    if volumes_of(service.spec.task) or service.spec.task.mounts != earlier.task.mounts:
        harm += f" {about_data(effect_of(view, [evolve(service.spec, task=earlier.task)]))}"
    return evolve(button, question=f"Roll {name} back to {target}? {harm} {differs}")


def _changes(old: TaskSpec, new: TaskSpec) -> Iterator[str]:
    """Yield the settings that differ. Only the image has its values, as others may be secret."""
    for name in fields_dict(TaskSpec):
        was, now = getattr(old, name), getattr(new, name)
        if was != now and name == "image":
            yield f"image {was or 'none'} → {now or 'none'}"
        elif was != now and name != "resolved_image":
            yield name.replace("_", " ")


def resume_button(state: ServiceState, rollout: Rollout) -> Button:
    """Return the button that continues a paused rollout. It asks if a failure caused the pause."""
    harm = "The new version has failed, and it may replace more replicas that serve."
    asks = f"Go on with the rollout? {harm}" if is_failed(rollout) else ""
    return service_button("resume", "Resume", state.name, state.service.spec.stack, asks)


def restart_question(view: View, state: ServiceState) -> str:
    """Return the question before a restart. It says so if the service stops serving meanwhile."""
    spec = state.service.spec
    policy = with_order(view, spec, spec.update)
    is_gapless = policy.order is UpdateOrder.START_FIRST or 0 < policy.parallelism < state.serving
    harm = "Their open connections end."
    if state.serving and not is_gapless:
        harm = "The service is down until a new task is ready."
    return f"Replace all tasks of {state.name}? {harm}"


def _tag(spec: TaskSpec) -> str:
    return image_of(spec).rpartition("/")[2].partition(":")[2] if spec.image else ""


def _tiles(view: View, replica: Replica) -> Iterator[tuple[NodeId, Tile]]:
    """Yield the replica's tasks on hosts that are up, and its last one on each lost host."""
    current, seen = replica.task, set()
    for task in reversed(replica.slot.tasks):
        node = view.nodes.get(task.node_id) if task.node_id else None
        if node is None:
            continue
        status = task.status
        if node.state is NodeState.DOWN:
            is_lost = status.state is TaskState.LOST
            is_recent = is_lost and status.since_ms >= node.since_ms - LOST_BEFORE_MS
            if (is_recent or not status.state.is_terminal) and node.id not in seen:
                seen.add(node.id)
                goes_to = current.node_id if current and current.node_id != node.id else None
                note = f"→ {node_name(view, goes_to)}" if goes_to else "waits"
                yield node.id, Tile(task, Tone.OFF, note, bool(goes_to) and replica.serves)
        elif task is current and (task.is_live or replica.tone is Tone.WARN):
            yield node.id, Tile(task, replica.tone, replica.cause)
        elif task.is_live:
            yield node.id, Tile(task, Tone.OK, "old version")
