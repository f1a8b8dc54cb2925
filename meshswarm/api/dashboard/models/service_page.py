"""The page of one service: its answer, rollout, replicas, curves, facts and events."""

from collections.abc import Iterator, Sequence

from attrs import evolve, frozen

from meshswarm.api.dashboard.buttons import (
    Button,
    job_buttons,
    scale_button,
    service_button,
    with_git_note,
)
from meshswarm.api.dashboard.models.hosts import about_quorum
from meshswarm.api.dashboard.models.overview import predicate
from meshswarm.api.dashboard.models.problems import about_folds, about_problem, way_buttons
from meshswarm.api.dashboard.models.services import (
    COMPLETED,
    ServiceCondition,
    ServiceState,
    image_of,
    replicas_of,
    restart_question,
    resume_button,
    revert_button,
)
from meshswarm.api.dashboard.models.survey import Scene, events_of
from meshswarm.api.dashboard.models.usage import (
    LEAST_CORES,
    Curve,
    Series,
    Week,
    cores_text,
    curve,
    spark,
)
from meshswarm.api.dashboard.models.words import (
    Part,
    Sentence,
    as_sentence,
    in_words,
    job_link,
    next_run,
)
from meshswarm.control.rollouts.turns import key_of, policy_of, with_order
from meshswarm.entry.services import goes_to_zero
from meshswarm.formats.wording import size
from meshswarm.model.autoscale import Autoscale
from meshswarm.model.host_data import common_volumes
from meshswarm.model.rollout import UpdateOrder, UpdatePolicy
from meshswarm.model.service import Mode, Service, ServiceSpec
from meshswarm.model.task import Health, Reason, Task, TaskState
from meshswarm.model.volume_group_messages import Statuses
from meshswarm.network.traffic_report import virtual_addresses
from meshswarm.reports.event_history import Event
from meshswarm.reports.explain.group_words import copies_in_lines
from meshswarm.reports.explain.replicas import Replica, explanation, warnings_of
from meshswarm.reports.explain.rollout import after_rejection
from meshswarm.reports.problems.folding import Fold
from meshswarm.reports.problems.problem import Problem
from meshswarm.reports.why import concerning, summary_of
from meshswarm.reports.wording import Tone, node_name
from meshswarm.store.lookups.stack_revisions import revision_in_words
from meshswarm.store.lookups.volume_groups import groups_by_volume, volume_groups_of
from meshswarm.store.view import View

MAX_REPLICAS = 50
"""The replicas that are listed, those in trouble first."""

MAX_EXPLAINED = 10
"""The replicas whose reasons are given in full. Each may cost a look at all nodes."""

MAX_STEPS = 12
"""A rollout of more replicas is one bar."""


@frozen(kw_only=True)
class ReplicaRow:
    """A line in the list of replicas."""

    replica: Replica
    host: str
    revision: str
    detail: str
    address: str
    spark: str
    memory: str
    running: Task | None
    """The task in which a terminal can be opened."""


@frozen(kw_only=True)
class Progress:
    """How far a rollout is."""

    done: int
    total: int
    policy: str
    steps: Sequence[tuple[str, str]]
    """`done`, `failed`, `now` or `later`, with words, for each replica; empty if there are many."""


@frozen
class Fact:
    """A line of `What it is`."""

    name: str
    values: Sequence[str]
    is_code: bool = False


@frozen(kw_only=True)
class ServicePage:
    """The content of a service's page."""

    state: ServiceState
    says: Sequence[Sentence]
    buttons: Sequence[Button]
    progress: Progress | None
    rows: Sequence[ReplicaRow]
    curves: Sequence[Curve]
    facts: Sequence[Fact]
    events: Sequence[Event]
    week: Week | None = None


def service_page(scene: Scene, name: str) -> ServicePage | None:
    """Return the page of the service with this name; None if there is no such service."""
    view, now_ms = scene.survey.view, scene.survey.at_ms
    service = view.service_named(name)
    if service is None:
        return None
    state, replicas = scene.survey.states[service.id], replicas_of(view, service, now_ms)
    shown = sorted(
        replicas, key=lambda replica: (replica.tone is Tone.OK, replica.tone is not Tone.WARN)
    )
    limits, count = service.spec.task.limits, state.desired
    series = scene.usage.services.get(service.id, ())
    curves = curves_of(series, count * limits.nano_cpus / 1e9, count * limits.memory_bytes)
    says, buttons = [*_says(scene, state, replicas)], _buttons(view, state)
    if state.outage and state.problem:
        buttons[:0] = way_buttons(view, state.outage, state.problem.remedies)
    if requests := scene.usage.requests.get(service.id):
        says.append(Sentence(Tone.OK, (), f"In the last minute: {requests}."))
    rows, week = [], scene.usage.weeks.get(f"service/{name}")
    for number, replica in enumerate(shown[:MAX_REPLICAS]):
        # The head of the page explains an outage, and the first replica and those that fail alike.
        is_told = state.outage or (state.problem and _failure(replica) == _failure(shown[0]))
        is_explained = number < MAX_EXPLAINED and not (is_told and scene.quorum.leader)
        rows.append(_row(scene, service, replica, is_explained=is_explained))
    return ServicePage(
        state=state,
        says=about_quorum(scene.quorum) or says,
        buttons=buttons,
        progress=_progress(view, service, replicas),
        rows=rows,
        curves=curves if series or (state.serving and week is None) else (),
        facts=[fact for fact in _facts(view, service, scene.usage.copies) if fact.values],
        events=events_of(view, [state], ()),
        week=week,
    )


def _failure(replica: Replica) -> tuple[Reason, str]:
    task = replica.history.failed or replica.task
    return replica.reason, task.status.message if task else ""


def curves_of(series: Series, cores: float, memory_bytes: int) -> list[Curve]:
    """Return the curves of processor and memory, with these limits; 0 for none."""
    cpu = memory = "not measured yet"
    if series:
        cpu = cores_text(series[-1].cores, cores)
        limit = f" of {size(memory_bytes)}" if memory_bytes else ""
        memory = size(series[-1].memory_bytes) + limit
    return [
        curve(
            "Processor",
            cpu,
            [(sample.at_ms, sample.cores) for sample in series],
            cores,
            LEAST_CORES,
        ),
        curve(
            "Memory",
            memory,
            [(sample.at_ms, sample.memory_bytes) for sample in series],
            memory_bytes,
        ),
    ]


def troubles_of(scene: Scene, state: ServiceState) -> list[Problem]:
    """Return the service's troubles, the one that describes it first, and then their causes."""
    found = (
        x for x in concerning(scene.survey.view, state.service, scene.problems) if x.is_trouble
    )
    lead = state.problem and state.problem.key
    return sorted(
        found, key=lambda problem: (problem.key != lead, state.name not in problem.services)
    )


def _says(scene: Scene, state: ServiceState, replicas: Sequence[Replica]) -> Iterator[Sentence]:
    """Yield the answer, the causes of any trouble, and what else `why` has to say."""
    service, view, rest = state.service, scene.survey.view, _serving(state, replicas)
    run, rollout = view.runs.get(service.id), view.rollouts.get(service.id)
    troubles = troubles_of(scene, state)
    if troubles and state.name in troubles[0].services:
        yield from about_folds(view, [Fold(problem) for problem in troubles], rest)
    else:
        yield Sentence(state.condition.tone, (state.name, *_predicate(view, state, replicas)), rest)
        yield from (about_problem(view, problem) for problem in troubles)
    if writers := _about_writers(service.spec):
        yield Sentence(Tone.WARN, (), writers)
    if run is not None and run.job_id is not None and (job := view.jobs.get(run.job_id)):
        lead = (f"This is run {run.number} of the job ", job_link(job.spec.name), ".")
        yield Sentence(Tone.OK, lead, next_run(job))
    if state.problem is None:
        slots = [replica.slot for replica in replicas]
        broken = [replica.slot for replica in replicas if replica.tone is not Tone.OK]
        shown = (
            2 if rollout and rollout.is_under_way and not run else 1
        )  # by the answer and the bar
        lines = summary_of(view, service, slots, broken, 0, scene.survey.at_ms)[shown:]
    else:
        lines = [after_rejection(view, service)] if rollout and rollout.rejection else []
        lines += warnings_of(view, service)
    if lines:
        names = {*view.service_ids, *view.node_ids, *groups_by_volume(view)}
        yield Sentence(Tone.OK, (), " ".join(as_sentence(line, names) for line in lines))


def _predicate(view: View, state: ServiceState, replicas: Sequence[Replica]) -> tuple[Part, ...]:
    rollout = view.rollouts.get(state.service.id)
    if state.service.spec.mode.is_job:
        return (f" is {state.detail}.",)
    if state.is_stopped:
        return (" is stopped.",)
    if rollout is not None and rollout.is_under_way:
        way = "back to" if rollout.phase.goes_back else "to"
        old = view.revisions[state.service.id].get(rollout.stable_revision)
        is_same = (
            way == "to"
            and old
            and old.number != rollout.revision
            and old.task == state.service.spec.task
        )
        return (" is restarting." if is_same else f" is on its way {way} another version.",)
    if state.condition is ServiceCondition.CHANGING:
        return predicate(state)
    if not replicas:
        is_idle = goes_to_zero(state.service.spec)
        return (" is idle, and starts when it is needed." if is_idle else " has no replicas.",)
    return (" has completed." if state.detail == COMPLETED else " is well.",)


def _serving(state: ServiceState, replicas: Sequence[Replica]) -> str:
    serving = sum(replica.serves and replica.slot.live is not None for replica in replicas)
    if not serving or state.service.spec.mode.is_job:
        return ""
    if serving < state.desired:
        return f"{serving:,} of {state.desired:,} {'serves' if serving == 1 else 'serve'}."
    return "Its replica serves." if serving == 1 else f"All {serving:,} replicas serve."


def _buttons(view: View, state: ServiceState) -> list[Button]:
    service, name, stack = state.service, state.name, state.service.spec.stack
    run, rollout = view.runs.get(service.id), view.rollouts.get(service.id)
    if run is not None and run.job_id is not None:
        return job_buttons(view, service)
    is_trouble = state.condition.tone in (Tone.DOWN, Tone.WARN)
    found = [state.button.as_advice() if is_trouble else state.button] if state.button else []
    if rollout is not None and rollout.is_under_way:
        pause = service_button("pause", "Pause", name, stack)
        found.append(resume_button(state, rollout) if rollout.phase.is_paused else pause)
    if state.is_stopped:
        found.append(service_button("start", "Start", name, stack).as_advice())
    elif service.spec.mode is Mode.REPLICATED:
        found.append(_scale(service.spec))
    if service.spec.replicas:
        question = restart_question(view, state)
        found.append(service_button("restart", "Restart", name, stack, question))
    if state.can_stop:
        found.append(service_button("stop", "Stop", name, stack))
    if back := revert_button(view, service):
        found.append(back)
    found.append(service_button("rm", "Remove", name, stack))
    distinct: dict[tuple[str, str], Button] = {}
    for button in found:
        distinct.setdefault((button.verb, button.number), button)
    return [with_git_note(view, service, button) for button in distinct.values()]


def _scale(spec: ServiceSpec) -> Button:
    question = f"How many replicas should {spec.name} have?"
    if spec.autoscale:
        question += f" Autoscaling goes on from there, with {_limits(spec.autoscale)}."
    button = scale_button("Scale", spec.name, spec.stack, spec.replicas, question)
    stops = f"With 0 replicas, {spec.name} stops serving."
    return evolve(button, if_none=stops, if_several=_about_writers(spec))


def _about_writers(spec: ServiceSpec) -> str:
    """Return a warning if several replicas would write to one volume; else ""."""
    written = {mount.source for mount in spec.task.mounts if not mount.read_only}
    volumes = in_words([name for name in common_volumes(spec) if name in written])
    return (
        volumes and f"All replicas write to the same files in {volumes}. The app must allow that."
    )


def _limits(setting: Autoscale) -> str:
    return f"{setting.min:,} to {setting.max:,} replicas"


def _progress(view: View, service: Service, replicas: Sequence[Replica]) -> Progress | None:
    rollout = view.rollouts.get(service.id)
    if rollout is None or not rollout.is_under_way or not replicas:
        return None
    steps = []
    for replica in replicas:
        task = replica.task
        host = node_name(view, task.node_id) if task and replica.slot.number else None
        where = f"{replica.name} on {host}" if host else replica.name
        is_old = task is None or task.revision != rollout.revision
        if is_old and key_of(replica.slot) in rollout.failed:
            steps.append(("failed", f"{replica.name}, failed"))  # its old task serves on
        elif is_old:
            steps.append(("later", where))
        elif replica.tone is Tone.OK:
            steps.append(("done", f"{where}, done"))
        else:
            kind = "now" if replica.tone is Tone.MOVE else "failed"
            steps.append((kind, f"{where}, {replica.cause.lower()}"))
    steps.sort(key=lambda step: ("done", "failed", "now", "later").index(step[0]))
    return Progress(
        done=sum(kind == "done" for kind, _ in steps),
        total=len(steps),
        policy=_policy(policy_of(view, service)),
        steps=steps if len(steps) <= MAX_STEPS else (),
    )


def _policy(policy: UpdatePolicy) -> str:
    pace = {0: "all at once", 1: "one at a time"}.get(policy.parallelism)
    order = "new one first" if policy.order is UpdateOrder.START_FIRST else "old one stops first"
    return f"{pace or f'{policy.parallelism} at a time'}, {order}"


def _row(scene: Scene, service: Service, replica: Replica, *, is_explained: bool) -> ReplicaRow:
    view, task, slot = scene.survey.view, replica.task, replica.slot
    tasks = (other for other in (*slot.stopping, *slot.surplus, task) if other)
    revisions = [revision_in_words(view, service, task.revision) for task in tasks]
    use = scene.usage.tasks.get(task.id) if task else None
    if replica.tone is not Tone.OK:
        detail = explanation(view, service, replica, scene.survey.at_ms) if is_explained else ""
        old = "the old task serves until then" if replica.serves and slot.surplus else ""
        detail = "; ".join(filter(None, (detail, old)))
    else:
        assert task is not None, "a replica without a task is not well"
        detail = "healthy" if task.status.health is Health.HEALTHY else task.status.state.label
        if slot.dead and slot.dead[-1].status.state is TaskState.LOST:
            detail += f"; came from {node_name(view, slot.dead[-1].node_id)}"
    live = (task for task in reversed(slot.tasks) if task.is_live and replica.serves)
    return ReplicaRow(
        replica=replica,
        host=node_name(view, task.node_id if task else slot.node_id) or "",
        revision=" → ".join(dict.fromkeys(revisions)),
        detail=detail,
        address=min(task.addresses.values(), default="") if task else "",
        spark=spark(use),
        memory=size(use.memory_bytes) if use else "",
        running=next((task for task in live if task.status.state is TaskState.RUNNING), None),
    )


def _facts(view: View, service: Service, copies: Statuses) -> Iterator[Fact]:
    """Yield what the service is. The environment is left out, since it often holds passwords."""
    spec, task = service.spec, service.spec.task
    yield Fact("Image" if task.image else "Command", [image_of(task)], is_code=True)
    yield Fact("Revision", [revision_in_words(view, service, service.revision)])
    yield Fact("Mode", [spec.mode.value] if spec.mode is not Mode.REPLICATED else [])
    if setting := spec.autoscale:
        targets = [
            f"{target.metric.value} {target.metric.shown(target.value)}"
            for target in setting.targets
        ]
        periods = [str(period).replace("`", "") for period in setting.schedule]
        yield Fact("Autoscaling", [_limits(setting), *targets, *periods])
    ports = [
        f"{port.published or 'any'} → {port.inside} on {'every' if port.is_ingress else 'its'} node"
        for port in task.ports
    ]
    yield Fact("Ports", ports)
    yield Fact("Address", list(virtual_addresses(view, service).values()), is_code=True)
    yield Fact("Networks", [use.name for use in task.networks])
    yield Fact("Volumes", [mount.target for mount in task.mounts], is_code=True)
    for row in (groups := volume_groups_of(view, spec.name))[:MAX_REPLICAS]:
        title = [f"{row.title}:"] if len(groups) > 1 else []
        yield Fact("Standby", [*title, *copies_in_lines(view, row, copies)])
    check = task.healthcheck
    yield Fact("Health", [f"checked every {check.interval_s:g} s"] if check else [])
    update = with_order(view, spec, spec.update)
    yield Fact("Update", [] if spec.mode.is_job else [_policy(update)])
    for name, amount in (("Limits", task.limits), ("Reserved", task.reservations)):
        cores = amount.nano_cpus / 1e9
        parts = [f"{cores:g} {'core' if cores == 1 else 'cores'}"] if cores else []
        parts += [size(amount.memory_bytes)] if amount.memory_bytes else []
        yield Fact(name, [f"{', '.join(parts)} each"] if parts else [])
    yield Fact("Placement", [str(constraint) for constraint in task.constraints], is_code=True)
    yield Fact("Needs", [dependency.service for dependency in spec.depends_on])
