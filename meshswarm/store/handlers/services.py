"""Carry out users' commands about stacks, services and replicas."""

from collections.abc import Iterable

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.ids import ServiceId, Version, digest_id
from meshswarm.model.preview import PREVIEW
from meshswarm.model.service import Service, ServiceSpec
from meshswarm.model.stack import Stack, StackSpec
from meshswarm.model.stack_revision import RevisionOutcome, StackRevision
from meshswarm.store.commands import (
    PutService,
    PutStack,
    RemoveService,
    RemoveStack,
    RetryService,
    ScaleService,
    SetGrace,
    UseNewest,
)
from meshswarm.store.handlers import autoscale, files, jobs, runs
from meshswarm.store.handlers.nodes import MAX_DRAIN_S
from meshswarm.store.handlers.rollouts import reload, restart_dependents, roll_out, service_with
from meshswarm.store.lookups.docker_swarm import swarm_of
from meshswarm.store.lookups.stack_revisions import latest_revision, revisions_of
from meshswarm.store.outcome import Effects
from meshswarm.store.revisions import note_dependencies, put_revision
from meshswarm.store.topics.jobs import ForgetRun, RemoveJob
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View

MAX_SERVICES = 10_000
"""How many services the cluster may have. Further ones are refused."""

GRACE_MS = 600_000
"""How long a `SetGrace` is valid. A stop that begins later uses the spec's grace period."""

MAX_REPLICAS = 100_000
"""How many replicas a service may have."""

KEPT_HISTORIES = 20
"""How many removed stacks keep their revisions. Those that were deployed longest ago lose them."""


def put_stack(transaction: Transaction, command: PutStack) -> Effects:
    """Create or update the stack's services, and delete those that are no longer in it."""
    spec = command.spec
    names = [service.name for service in spec.services]
    if len(set(names)) != len(names):
        raise Invalid(f"stack {spec.name} names a service twice")
    strays = [service.name for service in spec.services if service.stack != spec.name]
    if strays:
        raise Invalid(f"stack {spec.name} holds services of another stack: {', '.join(strays)}")
    files.check_own(transaction.view, spec)
    effects: list[tuple[str, str]] = []
    for service in transaction.view.services_of(spec.name):
        if service.spec.name not in names and not is_of_job(transaction.view, service):
            transaction.drop_service(service)
            effects.append((service.spec.name, "removed"))
    before = transaction.view.services
    put = {
        wanted.name: _put(transaction, autoscale.with_kept_replicas(transaction.view, wanted))
        for wanted in spec.services
    }
    refuse_circle(transaction.view, names)
    effects += jobs.put_jobs(transaction, spec)
    effects += (put | dict(restart_dependents(transaction, before))).items()
    if (present := transaction.view.stacks.get(spec.name)) is not None:
        files.drop_own(transaction, present, spec)
    changed = any(what != "unchanged" for _, what in effects)
    _touch_stack(transaction, spec.name, changed=changed, spec=spec)
    return tuple(sorted(effects))


def remove_stack(transaction: Transaction, command: RemoveStack) -> Effects:
    """Delete the stack and its services, or else the revisions that a removed stack has left."""
    stack = transaction.view.stacks.get(command.name)
    if stack is None:
        if command.keeps_revisions or not revisions_of(transaction.view, command.name):
            raise NotFound(f"there is no stack {command.name!r}", hint="meshswarm stack ls")
        transaction.drop_stack_revisions(command.name)
        return ()
    services = transaction.view.services_of(command.name)
    of_stack = jobs.jobs_of(transaction.view, command.name)
    for service in services:
        transaction.drop_service(service)
        files.drop_of_one_off(transaction, service.spec.task)
    for job in of_stack:
        transaction.drop_job(job.id)
    files.drop_own(transaction, stack, None)
    latest = latest_revision(transaction.view, command.name)
    transaction.drop_stack(command.name)
    if command.keeps_revisions:
        _keep_history(transaction, command.name, latest)
    else:
        transaction.drop_stack_revisions(command.name)
    names = [service.spec.name for service in services] + [job.spec.name for job in of_stack]
    return tuple((name, "removed") for name in names)


def _keep_history(transaction: Transaction, name: str, latest: StackRevision | None) -> None:
    """End the last revision of a removed stack, and forget the histories beyond the limit."""
    if latest is not None and latest.outcome is RevisionOutcome.DEPLOYING:
        ended = evolve(latest, outcome=RevisionOutcome.SUPERSEDED, reason="the stack was removed")
        transaction.put_row(Table.STACK_REVISIONS, ended.key, ended)
    view = transaction.view
    rows = sorted(view.stack_revisions.values(), key=lambda row: (-row.created_at_ms, row.key))
    removed = (row.spec.name for row in rows if row.spec.name not in view.stacks)
    for oldest in list(dict.fromkeys((name, *removed)))[KEPT_HISTORIES:]:
        transaction.drop_stack_revisions(oldest)


def is_of_job(view: View, service: Service) -> bool:
    """Return whether the service exists only for one run: that of a job, or of the command
    `run`."""
    run = view.runs.get(service.id)
    return run is not None and (run.job_id is not None or service.spec.task.is_one_off)


def put_service(transaction: Transaction, command: PutService) -> Effects:
    """Create or update one service."""
    present = transaction.view.service_named(command.spec.name)
    if command.version is not None and (present is None or present.version != command.version):
        found = "is gone" if present is None else f"is at version {present.version}"
        raise Conflict(f"service {command.spec.name} {found}, not at {command.version}")
    before = transaction.view.services
    spec = command.spec
    if command.version is None:  # else the user has seen the present number of replicas
        spec = autoscale.with_kept_replicas(transaction.view, spec)
    effect = _put(transaction, spec)
    refuse_circle(transaction.view, [command.spec.name])
    if command.rolls_back and present is not None:
        _guard_rollout(transaction, present)
    if command.spec.stack is not None:
        _touch_stack(transaction, command.spec.stack, changed=effect != "unchanged")
    return ((command.spec.name, effect), *restart_dependents(transaction, before))


def _guard_rollout(transaction: Transaction, before: Service) -> None:
    """Let a failure undo the rollout that has just begun for this service, if one has."""
    rollout = transaction.view.rollouts.get(before.id)
    if rollout is not None and rollout.phase.is_active and rollout.revision != before.revision:
        transaction.put_rollout(evolve(rollout, rolls_back=True))


def scale_service(transaction: Transaction, command: ScaleService) -> Effects:
    """Set the replica count."""
    service = service_with(transaction, command.service_id)
    if service.spec.mode.is_global:
        raise Invalid(
            f"service {service.spec.name} is global: it has one task on every node that fits",
            hint="only replicated services can be scaled",
        )
    if command.replicas < 0:
        raise Invalid(f"service {service.spec.name} cannot have {command.replicas} replicas")
    return (
        (service.spec.name, _put(transaction, evolve(service.spec, replicas=command.replicas))),
    )


def retry_service(transaction: Transaction, command: RetryService) -> Effects:
    """Note that the user wants no task of the service to wait for an earlier failure."""
    service = service_with(transaction, command.service_id)
    transaction.put_service(evolve(service, retried_at_ms=transaction.view.clock_ms))
    return ((service.spec.name, "tried again"),)


def set_grace(transaction: Transaction, command: SetGrace) -> Effects:
    """Set the grace period of each task of the service that has not ended."""
    view, service = transaction.view, service_with(transaction, command.service_id)
    if not 0 <= command.grace_s <= MAX_DRAIN_S:
        raise Invalid(f"a task stops within 0 to {MAX_DRAIN_S} s, not {command.grace_s:g} s")
    tasks = (task for task in view.tasks_of(service.id) if not task.status.state.is_terminal)
    tasks = (evolve(task, grace_s=command.grace_s, version=Version(view.index)) for task in tasks)
    transaction.put_tasks([evolve(task, grace_until_ms=view.clock_ms + GRACE_MS) for task in tasks])
    return ()


def remove_service(transaction: Transaction, command: RemoveService) -> Effects:
    """Delete one service. Without `keeps_stack`, an empty stack goes too."""
    service = service_with(transaction, command.service_id)
    jobs.follow(transaction, service, None)
    transaction.drop_service(service)
    files.drop_of_one_off(transaction, service.spec.task)
    _drop_if_empty(transaction, service.spec.stack, keeps=command.keeps_stack)
    return ((service.spec.name, "removed"),)


def forget_run(transaction: Transaction, command: ForgetRun) -> Effects:
    """Delete the ended run of a job, or the service of a `run` whose client has left it behind."""
    service = transaction.view.services.get(command.service_id)
    if service is not None and service.spec.task.is_one_off:
        return remove_service(transaction, RemoveService(service_id=service.id))
    return jobs.forget_run(transaction, command)


def remove_job(transaction: Transaction, command: RemoveJob) -> Effects:
    """Delete one job and its runs. Without `keeps_stack`, an empty stack goes too."""
    job = transaction.view.jobs.get(command.job_id)
    if job is None:
        raise NotFound(f"there is no job {command.job_id!r}", hint="meshswarm job ls")
    jobs.drop_job(transaction, job)
    _drop_if_empty(transaction, job.spec.stack, keeps=command.keeps_stack)
    return ((job.spec.name, "removed"),)


def _drop_if_empty(transaction: Transaction, stack: str | None, *, keeps: bool) -> None:
    row = transaction.view.stacks.get(stack) if stack is not None else None
    if row is None or row.outlives_parts:
        return
    if keeps and (row.revision or row.configs or row.secrets):
        # The mark also holds if the last part to go is a run of the command `run`.
        transaction.put_stack(evolve(row, outlives_parts=True))
    elif not _has_parts(transaction.view, row.name):
        files.drop_own(transaction, row, None)
        transaction.drop_stack(row.name)
        if row.revision:  # else any revisions are those that `down` has kept
            transaction.drop_stack_revisions(row.name)


def _has_parts(view: View, stack: str) -> bool:
    return bool(view.services_of(stack) or jobs.jobs_of(view, stack))


def use_newest(transaction: Transaction, command: UseNewest) -> Effects:
    """Give all services that use this config or secret its newest content, by a rollout or in
    place."""
    view = transaction.view
    if view.file(command.kind, command.name) is None:
        kind = command.kind.value
        raise NotFound(f"there is no {kind} {command.name!r}", hint=f"meshswarm {kind} ls")
    effects: list[tuple[str, str]] = []
    for service_id in files.services_using(view, command.kind, command.name):
        spec = view.services[service_id].spec
        asking = files.unpinned(spec, command.kind, command.name)
        if asking is not None:
            effects.append((spec.name, _put(transaction, asking)))
    return tuple(sorted(effects))


def _put(transaction: Transaction, spec: ServiceSpec) -> str:
    """Create the service or change its spec. Returns a word for the effect. A changed `TaskSpec`
    becomes a new revision."""
    view = transaction.view
    if spec.replicas > MAX_REPLICAS:
        raise Invalid(
            f"service {spec.name} asks for {spec.replicas} replicas; at most {MAX_REPLICAS}"
        )
    autoscale.check(spec)
    opening = view.restores.get(spec.labels.get(PREVIEW, ""))
    if opening is not None and opening.preview and not opening.is_opened:
        raise Conflict(f"the preview {opening.title} has ended, or has no data yet")
    present = view.service_named(spec.name)
    if present is None:
        if len(view.services) >= MAX_SERVICES:
            raise Invalid(f"the cluster has {MAX_SERVICES} services, its limit")
        _create(transaction, files.pinned(view, spec, None))
        return "created"
    if is_of_job(view, present) or spec.task.is_one_off:
        raise Conflict(f"{spec.name} is a run of a job", hint="choose another name")
    if present.spec.stack != spec.stack:
        owner = present.spec.stack or "no stack"
        raise Conflict(f"service {spec.name} belongs to {owner}", hint="choose another name")
    spec = files.pinned(view, spec, present.spec)
    if present.spec == spec:
        return "unchanged"
    effect = _change(transaction, present, spec)
    autoscale.follow(transaction, present, spec)
    note_dependencies(transaction, present.id)
    return effect


def _change(transaction: Transaction, present: Service, spec: ServiceSpec) -> str:
    """Change the spec of a service. Returns a word for the effect."""
    if spec.mode.is_job:
        return runs.change(transaction, present, spec)
    transaction.drop_run(present.id)
    if present.spec.task != spec.task and reload(transaction, present, spec):
        return "reloaded"
    if present.spec.task != spec.task:
        roll_out(transaction, present, spec)
        return "updated"
    clock_ms = transaction.view.clock_ms
    transaction.put_service(evolve(present, spec=spec, updated_at_ms=clock_ms))
    return "scaled" if present.spec.replicas != spec.replicas else "updated"


def _create(transaction: Transaction, spec: ServiceSpec) -> None:
    view = transaction.view
    # The id contains a node's id, which no other cluster has. Several clusters may share a Docker
    # engine, and the names of containers are derived from this id.
    ours = min(view.nodes, default="")
    service_id = ServiceId(digest_id("service", spec.name, view.index, ours))
    transaction.put_service(
        Service(
            id=service_id,
            spec=spec,
            revision=1,
            version=Version(view.index),
            created_at_ms=view.clock_ms,
            updated_at_ms=view.clock_ms,
        )
    )
    if spec.mode.is_job:
        runs.begin(transaction, service_id)
    put_revision(transaction, service_id, 1)
    if (swarm := swarm_of(view)).has_left:
        transaction.put_row(Table.DOCKER_SWARMS, swarm.name, evolve(swarm, has_left=False))


def _touch_stack(
    transaction: Transaction, name: str, *, changed: bool, spec: StackSpec | None = None
) -> None:
    view = transaction.view
    present = view.stacks.get(name)
    if present is None:
        present = Stack(
            name=name,
            version=Version(view.index),
            created_at_ms=view.clock_ms,
            updated_at_ms=view.clock_ms,
        )
        changed = True
    if spec is not None and (present.configs, present.secrets) != (spec.configs, spec.secrets):
        present, changed = evolve(present, configs=spec.configs, secrets=spec.secrets), True
    if spec is not None and present.outlives_parts:
        present, changed = evolve(present, outlives_parts=False), True
    if changed:
        transaction.put_stack(evolve(present, updated_at_ms=view.clock_ms))


def refuse_circle(view: View, names: Iterable[str]) -> None:
    """Raise `Invalid` if one of these services depends on itself, directly or through others."""
    done: set[str] = set()
    for name in names:
        circle = _circle(view, name, done)
        if circle is not None:
            raise Invalid(
                f"services wait for each other: {' -> '.join(circle)}",
                hint="take one out of `depends_on`",
            )


def _circle(view: View, start: str, done: set[str]) -> list[str] | None:
    """Return the services on a path from `start` back to itself; None if there is no such path.

    No path leads back to a service in `done`. The depth-first search has its own stack, because a
    chain of services may be longer than Python's recursion limit.
    """
    if start in done:
        return None
    way = [start]
    left = [iter(_needs(view, start))]
    while way:
        following = next(left[-1], None)
        if following is None:
            done.add(way.pop())
            left.pop()
        elif following in way:
            return [*way[way.index(following) :], following]
        elif following not in done:
            way.append(following)
            left.append(iter(_needs(view, following)))
    return None


def _needs(view: View, name: str) -> list[str]:
    service = view.service_named(name)
    return [dependency.service for dependency in service.spec.depends_on] if service else []
