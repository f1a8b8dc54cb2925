"""Look up a stack's revisions, and what a return to one of them would do."""

import hashlib
from collections.abc import Iterable

from attrs import evolve

from meshswarm.errors import Conflict, NotFound
from meshswarm.formats.text_codes import FAILED_JOB
from meshswarm.ids import Version
from meshswarm.model.file import Config, FileKind, FileUse, KeptFile, Secret, pin_key
from meshswarm.model.given_names import with_kept_names
from meshswarm.model.job import RunPhase
from meshswarm.model.service import Condition, Service, ServiceSpec, TaskSpec
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import (
    RevisionFile,
    RevisionOutcome,
    StackRevision,
    stack_revision_key,
)
from meshswarm.model.task import TaskState
from meshswarm.store.commands import RollBackService
from meshswarm.store.lookups.stopped import started
from meshswarm.store.view import View

_ENDED_BY_ITSELF = (TaskState.COMPLETE, TaskState.FAILED)


def revisions_of(view: View, stack: str) -> list[StackRevision]:
    """Return the stack's kept revisions, the oldest first."""
    rows = (row for row in view.stack_revisions.values() if row.spec.name == stack)
    return sorted(rows, key=lambda row: row.number)


def latest_revision(view: View, stack: str) -> StackRevision | None:
    """Return the stack's latest revision; None if it has none."""
    row = view.stacks.get(stack)
    return view.stack_revisions.get(stack_revision_key(stack, row.revision)) if row else None


def has_history(view: View, stack: str) -> bool:
    """Return whether the stack exists, or has left its revisions."""
    return stack in view.stacks or bool(revisions_of(view, stack))


def find_revision(view: View, stack: str, number: int) -> StackRevision:
    """Return the revision with this number. Raises `NotFound`."""
    if not has_history(view, stack):
        raise NotFound(f"there is no stack {stack!r}", hint="meshswarm stack ls")
    found = view.stack_revisions.get(stack_revision_key(stack, number))
    if found is None:
        raise NotFound(
            f"stack {stack} has no revision {number}", hint=f"meshswarm stack history {stack}"
        )
    return found


def last_succeeded(rows: Iterable[StackRevision]) -> StackRevision | None:
    """Return the newest of these revisions that has succeeded; None if none has."""
    good = (row for row in rows if row.outcome is RevisionOutcome.SUCCEEDED)
    return max(good, key=lambda row: row.number, default=None)


def revision_before(view: View, stack: str) -> StackRevision:
    """Return the last revision that succeeded before the present one, and differs from it.

    A rollback stands for the revision that it has restored, so each further rollback goes further
    back, and never to the version that was just left.

    :raises Conflict: if no such revision is kept.
    """
    if not has_history(view, stack):
        raise NotFound(f"there is no stack {stack!r}", hint="meshswarm stack ls")
    rows = {row.number: row for row in revisions_of(view, stack)}
    latest = latest_revision(view, stack)
    number = latest.number if latest else max(rows, default=0) + 1
    while number in rows and rows[number].restores and not rows[number].only:
        number = rows[number].restores
    earlier = [row for row in _not_rejected(view, stack) if row.number < number]
    if number in rows:
        earlier = [row for row in earlier if not is_same_release(row, rows[number])]
    found = last_succeeded(earlier)
    if found is None:
        raise Conflict(
            f"stack {stack} has no earlier revision that succeeded, differs, and was not undone",
            hint=f"name one with --to; `meshswarm stack history {stack}` lists them",
        )
    return found


def _not_rejected(view: View, stack: str, service: str = "") -> list[StackRevision]:
    """Return the revisions that no rollback has undone. `service` limits this to its rollbacks."""
    rows = revisions_of(view, stack)
    backs = [row for row in rows if row.restores and (not service or row.only in ("", service))]
    return [row for row in rows if not any(x.restores < row.number < x.number for x in backs)]


def task_in(revision: StackRevision | None, service: str) -> TaskSpec | None:
    """Return what the service ran in this revision; None if it was not part of it."""
    specs = revision.spec.services if revision else ()
    return next((spec.task for spec in specs if spec.name == service), None)


def revision_in_words(view: View, service: Service, number: int) -> str:
    """Return the last stack revision with this version of the service, if it has a stack."""
    rows, kept = revisions_of(view, service.spec.stack or ""), view.revisions[service.id]
    same = [row.number for row in rows if task_in(row, service.spec.name) == kept[number].task]
    return str(max(same, default="by hand" if rows else number))


def task_before(view: View, service: Service) -> TaskSpec | None:
    """Return the service's last version that differs from the present one, and has worked."""
    name, present, kept = service.spec.name, service.spec.task, view.revisions[service.id]
    last, stack = view.rollouts.get(service.id), service.spec.stack or ""
    stable = kept.get(last.stable_revision) if last and not last.phase.goes_back else None
    if stable is not None and stable.task != present:
        return stable.task
    # Only the ended tasks tell which version that was made by hand has worked.
    first = min(number for number, revision in kept.items() if revision.task == present)
    ran = (
        (task.created_at_ms, task.revision)
        for task in view.tasks_of(service.id)
        if task.revision < first and task.status.state is TaskState.SHUTDOWN
        if task.status.started_at_ms is not None
    )
    last_run = kept[newest[1]].task if stable and (newest := max(ran, default=None)) else None
    if last_run and all(task_in(row, name) != last_run for row in revisions_of(view, stack)):
        return last_run
    rows = _not_rejected(view, stack, name)
    if rows and task_in(rows[-1], name) == present:
        others = (row for row in rows if task_in(row, name) not in (None, present))
        if (good := last_succeeded(others)) is not None:
            return task_in(good, name)
    return last_run


def task_after(view: View, command: RollBackService) -> TaskSpec | None:
    """Return the task spec that the rollback restores; None if the cluster no longer has it."""
    if (service := view.services.get(command.service_id)) is None:
        return None
    if command.revision is None and command.stack_revision:
        key = stack_revision_key(service.spec.stack or "", command.stack_revision)
        return task_in(view.stack_revisions.get(key), service.spec.name)
    rollout = view.rollouts.get(service.id)
    number = command.revision or (rollout.stable_revision if rollout else 0)
    return revision.task if (revision := view.revisions[service.id].get(number)) else None


def gist_of(revision: StackRevision) -> object:
    """Return what a rollback to the revision would restore."""
    specs = {
        service.name: evolve(service, replicas=0)
        if service.autoscale or service.name in revision.note.without_replicas
        else service
        for service in revision.spec.services
    }
    contents = {(file.kind, file.name, file.digest) for file in revision.files}
    return specs, {job.name: job for job in revision.spec.jobs}, contents


def is_same_release(one: StackRevision, other: StackRevision) -> bool:
    """Return whether the revisions differ at most in the version numbers of equal contents."""

    def unnumbered(row: StackRevision) -> object:
        files = {(file.kind, file.name, file.version): file.digest for file in row.files}
        specs, used = [], {}
        for spec in row.spec.services:
            uses = tuple(evolve(use, version=Version(0)) for use in spec.task.files)
            specs.append(evolve(spec, task=evolve(spec.task, files=uses)))
            used[spec.name] = [files.get((u.kind, u.source, u.version)) for u in spec.task.files]
        return gist_of(evolve(row, spec=evolve(row.spec, services=tuple(specs)))), used

    return unnumbered(one) == unnumbered(other)


def migrations_of(stack: StackSpec) -> list[ServiceSpec]:
    """Return the services in the mode of a job, and those whose completion another one awaits."""
    awaited = {
        dependency.service
        for service in stack.services
        for dependency in service.depends_on
        if dependency.condition is Condition.COMPLETED
    }
    return [spec for spec in stack.services if spec.mode.is_job or spec.name in awaited]


def migrations_run(view: View, failed: StackRevision) -> list[str]:
    """Return the migrations that this revision has started, and which may have changed data."""
    earlier = view.stack_revisions.get(stack_revision_key(failed.spec.name, failed.number - 1))

    def has_started(spec: ServiceSpec) -> bool:
        service = view.service_named(spec.name)
        if service is None or FAILED_JOB.format(name=spec.name) in failed.reason:
            return True  # the rollback has removed its tasks
        return any(
            task.created_at_ms >= failed.created_at_ms and view.spec_of(task).task == spec.task
            for task in view.tasks_of(service.id)
            if task.status.started_at_ms is not None or task.status.state in _ENDED_BY_ITSELF
        )

    changed = (x for x in migrations_of(failed.spec) if task_in(earlier, x.name) != x.task)
    return [spec.name for spec in changed if has_started(spec)]


def has_snapshot(view: View, stack: str, number: int) -> bool:
    """Return whether a volume group has its data from the end of this revision."""
    snapshots = (kept for row in view.volume_sets.values() for kept in row.kept if kept.is_taken)
    return any((kept.stack, kept.stack_revision) == (stack, number) for kept in snapshots)


def how_to_restore_data(view: View, failed: StackRevision) -> str:
    """Return how the data gets back to the moment before a revision that was rolled back."""
    if has_snapshot(view, failed.spec.name, failed.fallback):
        command = f"meshswarm rollback -p {failed.spec.name} --with-data"
        return f"to take the data back too, without all later writes: {command}"
    return "to take the data back too, restore a backup: meshswarm help restore"


def restored_spec(view: View, revision: StackRevision, *, with_data: bool = False) -> StackSpec:
    """Return the stack that a rollback to the revision asks for.

    A migration that has completed keeps its present version, and so does not run again: its old
    version would meet data that it does not know. If the data returns too, so does the migration:
    otherwise the next deploy would take its new version for done.
    """
    migrations = {spec.name for spec in migrations_of(revision.spec) if not with_data}

    def restored(spec: ServiceSpec) -> ServiceSpec:
        present, spec = view.service_named(spec.name), started(spec)
        if present is None or (present.spec.mode, present.spec.stack) != (spec.mode, spec.stack):
            return spec
        spec = with_kept_names(spec, present.spec)
        if spec.name in migrations and _has_completed(view, present):
            return evolve(spec, task=present.spec.task, replicas=present.spec.replicas)
        if spec.name in revision.note.without_replicas:
            return evolve(spec, replicas=started(present.spec).replicas)
        return spec

    return evolve(revision.spec, services=tuple(map(restored, revision.spec.services)))


def _has_completed(view: View, service: Service) -> bool:
    if (run := view.runs.get(service.id)) is not None:
        return run.phase is RunPhase.COMPLETE
    tasks = [task for task in view.tasks_of(service.id) if task.revision == service.revision]
    states = [task.status.state for task in tasks]
    return TaskState.COMPLETE in states and all(state.is_terminal for state in states)


def replaced_secrets(view: View, uses: Iterable[FileUse], present: Iterable[FileUse]) -> list[str]:
    """Return the secrets of which `uses` have a content that was replaced or removed since.

    A content that the `present` uses have too does not come back, and is left out.
    """
    running = {(use.source, _digest(view, use)) for use in present}
    return sorted(
        {
            use.source
            for use in uses
            if (digest := _digest(view, use)) and (use.source, digest) not in running
            if use.source not in view.secrets or view.secrets[use.source].digest != digest
        }
    )


def secrets_brought_back(
    view: View, revision: StackRevision, *, with_data: bool = False
) -> list[str]:
    """Return the secrets whose replaced contents a rollback to the revision would bring back."""
    stack = restored_spec(view, revision, with_data=with_data)
    wanted = (use for spec in stack.services for use in spec.task.files)
    present = (use for row in view.services_of(revision.spec.name) for use in row.spec.task.files)
    own = (file.use for file in revision.files if file.is_own)
    return sorted({*replaced_secrets(view, wanted, present), *replaced_secrets(view, own, ())})


def kept_file(view: View, kind: FileKind, name: str, digest: bytes | None) -> RevisionFile | None:
    """Return the content with this digest as a stack's own file; None if no revision keeps it."""
    if digest and (newest := view.file(kind, name)) is not None:
        for version in sorted(view.pins.get(pin_key(kind, name), ())):
            file = RevisionFile(kind=kind, name=name, version=version, digest=digest, is_own=True)
            if (content := view.content(file.use)) and content_digest(kind, content) == digest:
                return evolve(file, labels=newest.labels)
    return None


def content_digest(kind: FileKind, row: Config | Secret | KeptFile) -> bytes:
    """Return the digest by which revisions recognise a content."""
    if isinstance(row, Secret) or (isinstance(row, KeptFile) and kind is FileKind.SECRET):
        return row.digest
    return hashlib.blake2b(row.data, digest_size=16).digest()


def _digest(view: View, use: FileUse) -> bytes:
    """Return the digest of a secret's content; empty for a config, or a content that is gone."""
    row = view.content(use) if use.kind is FileKind.SECRET else None
    return row.digest if isinstance(row, Secret | KeptFile) else b""
