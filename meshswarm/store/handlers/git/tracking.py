"""After each log entry, update the outcome, drift and events of the stacks that follow git.

No handler has to know about this, so a change by any command or front end is noticed.
"""

from collections.abc import Iterator

import attrs
from attrs import evolve

from meshswarm.formats.text_codes import FIELDS_CHANGED
from meshswarm.ids import Version
from meshswarm.model.entry import ENTRY
from meshswarm.model.file import FileKind, FileUse
from meshswarm.model.git import CLUSTER, Commit, Drift, GitEvent, GitSource, GitStack, SyncOutcome
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack_revision import RevisionOutcome, StackRevision, stack_revision_key
from meshswarm.store.handlers.git.sources import taken_back, with_replaced
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.handlers.services import is_of_job
from meshswarm.store.lookups.stack_revisions import content_digest, latest_revision
from meshswarm.store.lookups.stopped import is_stopped
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View

MAX_DRIFT = 100
"""How many changed parts of a stack are named."""

_WORDS = {"image_digest": "image", "resolved_image": "image"}


def track_stacks(transaction: Transaction, before: View) -> None:
    """Update the rows of the stacks that the entry has changed. `before` is the earlier state."""
    view = transaction.view
    for name in sorted(view.git_stacks.keys() & set(_changed_stacks(transaction, before))):
        old = view.git_stacks[name]
        own = ("", view.git_sources[old.source].client)
        user = "" if transaction.by in own or transaction.by in view.node_ids else transaction.by
        row = with_replaced(before, view, old, is_by_source=transaction.by == own[1])
        if row.outcome is not SyncOutcome.PENDING:  # the child of a former leader was late
            row = taken_back(transaction, row)
        row = _with_outcome(view, row)
        row = evolve(row, drift=_drift(before, view, row, user))
        if not row.drift:
            row = evolve(row, held_by="")
        elif user and _is_rollback(before, view, name):
            row = evolve(row, held_by=user)
            if row.mending and row.outcome is SyncOutcome.PENDING:
                row = evolve(row, outcome=SyncOutcome.SUPERSEDED, reason=f"{user} rolled back")
        if row.outcome is not old.outcome:
            row = evolve(row, since_ms=view.clock_ms)
        if row != old:
            transaction.put_row(Table.GIT_STACKS, name, row)


def _changed_stacks(transaction: Transaction, before: View) -> Iterator[str]:
    view = transaction.view
    for table, key in transaction.touched:
        if table in (Table.STACKS, Table.STACK_REVISIONS):
            yield key.partition("/")[0]
        elif table in (Table.SERVICES, Table.JOBS):
            row = getattr(view, table.value).get(key) or getattr(before, table.value).get(key)
            yield (row and row.spec.stack) or ""
        elif table in (Table.CONFIGS, Table.SECRETS):
            stacks = filter(None, map(view.stacks.get, view.git_stacks))
            yield from (stack.name for stack in stacks if key in getattr(stack, table.value))


def _revision(view: View, stack: str, number: int) -> StackRevision | None:
    return view.stack_revisions.get(stack_revision_key(stack, number))


def _with_outcome(view: View, row: GitStack) -> GitStack:
    latest = latest_revision(view, row.name)
    row = evolve(row, applied=latest.origin if latest else Commit())
    if latest is None:  # a stack that is deployed anew counts its revisions from 1
        if row.outcome is SyncOutcome.DEPLOYING:
            row = evolve(row, outcome=SyncOutcome.SUPERSEDED, reason="the stack was removed")
        return evolve(row, revision=0, baseline=0, overridden=None)
    baseline = _revision(view, row.name, row.baseline)
    if baseline is not None and baseline.outcome is RevisionOutcome.ROLLED_BACK:
        was, row = row.overridden, evolve(row, baseline=baseline.number + 1)
        if was and was.fallback == baseline.fallback and _revision(view, row.name, was.baseline):
            row = evolve(row, baseline=was.baseline, deployed=was.deployed)
            row = evolve(row, drift=was.drift, held_by=was.held_by)
    if (made := _revision(view, row.name, row.revision)) is None:
        return row
    why = made.reason
    if made.outcome is RevisionOutcome.FAILED and made.no_fallback:
        why += f"\nthe stack was not rolled back: {made.no_fallback}"
    return evolve(row, outcome=SyncOutcome(made.outcome.value), reason=why)


def _drift(before: View, view: View, row: GitStack, user: str) -> dict[str, Drift]:
    """Return the parts that differ from the baseline because of a user, now or earlier.

    Autoscaling is no drift, nor is the rollback of a failed commit. But if the cluster reverts a
    user's update to a version that is not the commit's, that is drift too.
    """
    is_settled = row.outcome is SyncOutcome.SUCCEEDED
    if not (user or row.drift or is_settled):
        return {}
    if (baseline := _revision(view, row.name, row.baseline)) is None:
        had, has = parts_of(before, row.name), parts_of(view, row.name)
        was_applied = row.drift or before.git_stacks.get(row.name, row).baseline
        if not (user and was_applied and had != has):
            return dict(row.drift)
        what = "deployed by hand" if has else "removed"
        return {f"stack {row.name}": Drift(what=what, by=user, at_ms=view.clock_ms)}
    found, changed = {}, changed_parts(before, view, baseline)
    for part, what in sorted(differences(view, baseline))[:MAX_DRIFT]:
        if user and part in changed:
            found[part] = Drift(what=what, by=user, at_ms=view.clock_ms)
        elif part in row.drift:
            found[part] = evolve(row.drift[part], what=what)
        elif is_settled and part in changed and what.startswith(FIELDS_CHANGED):
            found[part] = Drift(what=what, by=CLUSTER, at_ms=view.clock_ms)
    return found


def _is_rollback(before: View, view: View, stack: str) -> bool:
    """Return whether the entry has taken the stack, or one of its services, to an old revision."""
    latest = latest_revision(view, stack)
    if latest is not None and latest.restores and latest.key not in before.stack_revisions:
        return True
    return any(
        rollout.phase.goes_back
        and before.services.get(service.id, service).revision != service.revision
        for service in view.services_of(stack)
        if (rollout := view.rollouts.get(service.id)) is not None
    )


def parts_of(view: View, stack: str) -> dict[str, object]:
    """Return the specs of the stack's services and jobs, and the rows of its own files."""
    specs = (service.spec for service in view.services_of(stack) if not is_of_job(view, service))
    parts: dict[str, object] = {f"service {spec.name}": spec for spec in specs}
    parts |= {f"job {job.spec.name}": job.spec for job in jobs_of(view, stack)}
    if (row := view.stacks.get(stack)) is not None:
        for kind, names in ((FileKind.CONFIG, row.configs), (FileKind.SECRET, row.secrets)):
            parts |= {
                f"{kind.value} {name}": file for name in names if (file := view.file(kind, name))
            }
    return parts


def changed_parts(before: View, after: View, revision: StackRevision) -> set[str]:
    """Return the parts that differ between the views in a setting of the Compose file."""
    had, has = (parts_of(view, revision.spec.name) for view in (before, after))

    def differ(old: object, new: object) -> bool:
        if isinstance(old, ServiceSpec) and isinstance(new, ServiceSpec) and old != new:
            return bool(_of_service(after, revision, old, new))
        return old != new

    return {part for part in had | has if differ(had.get(part), has.get(part))}


def differences(view: View, revision: StackRevision) -> Iterator[tuple[str, str]]:
    """Yield each part that is not as in the revision, with a few words for the difference."""
    present = parts_of(view, revision.spec.name)
    for spec in revision.spec.services:
        found = present.pop(part := f"service {spec.name}", None)
        if not isinstance(found, ServiceSpec):
            yield part, "removed"
        elif found != spec and (what := _of_service(view, revision, spec, found)):
            yield part, what
    for job in revision.spec.jobs:
        if (found := present.pop(part := f"job {job.name}", None)) != job:
            yield part, "removed" if found is None else "changed"
    for file in (revision_file for revision_file in revision.files if revision_file.is_own):
        present.pop(part := f"{file.kind.value} {file.name}", None)
        if (row := view.file(file.kind, file.name)) is None:
            yield part, "removed"
        elif row.version != file.version and content_digest(file.kind, row) != file.digest:
            yield part, "changed"
    yield from ((part, "added") for part in present)


def _of_service(
    view: View, revision: StackRevision, wanted: ServiceSpec, found: ServiceSpec
) -> str:
    if is_stopped(found):
        return "stopped"
    if wanted.autoscale is not None or wanted.name in revision.note.without_replicas:
        found = evolve(found, replicas=wanted.replicas)
    wanted, found = (_decided_by_file(view, revision, spec) for spec in (wanted, found))
    names = {
        _WORDS.get(field.name, field.name)
        for was, now in ((wanted, found), (wanted.task, found.task))
        for field in attrs.fields(type(was))
        if field.name != "task" and getattr(was, field.name) != getattr(now, field.name)
    }
    return FIELDS_CHANGED + ", ".join(sorted(names)) if names else ""


def _decided_by_file(view: View, revision: StackRevision, spec: ServiceSpec) -> ServiceSpec:
    """Return the spec without the parts that the cluster decides.

    These are the entry's network, the contents of external files, and the numbers of versions.
    """
    own = {(file.kind, file.name): file.digest for file in revision.files if file.is_own}

    def unnumbered(use: FileUse) -> FileUse:
        digest, content = own.get((use.kind, use.source)), view.content(use)
        is_other = digest and content and content_digest(use.kind, content) != digest
        return use if is_other else evolve(use, version=Version(0))

    files = tuple(map(unnumbered, spec.task.files))
    networks = tuple(use for use in spec.task.networks if use.name != ENTRY)
    return evolve(spec, task=evolve(spec.task, files=files, networks=networks))


# --- events ---------------------------------------------------------------------------------------
# Each source and stack keeps its last events in its row. Nothing else records them: a refused
# commit makes no revision, and mended drift leaves no trace.


KEPT_EVENTS = 30

MAX_DETAIL = 500

MAX_PARTS = 5
"""The largest number of `drifted` events that one log entry adds to a stack."""


def record_events(transaction: Transaction, before: View) -> None:
    """Add events to the rows that the log entry has changed. `before` is the earlier state."""
    view = transaction.view

    def record(table: Table, row: GitSource | GitStack, events: Iterator[GitEvent]) -> None:
        new = [
            evolve(event, index=view.index, at_ms=view.clock_ms, detail=event.detail[:MAX_DETAIL])
            for event in events
        ]
        if new:
            kept = (*row.events, *new)[-KEPT_EVENTS:]
            transaction.put_row(table, row.name, evolve(row, events=kept))

    for table, name in dict.fromkeys(transaction.touched):
        if table is Table.GIT_SOURCES and (source := view.git_sources.get(name)):
            record(table, source, _of_source(before.git_sources.get(name), source, transaction.by))
        elif table is Table.GIT_STACKS and (stack := view.git_stacks.get(name)):
            record(table, stack, _of_stack(before.git_stacks.get(name, stack), stack))


def _of_source(old: GitSource | None, new: GitSource, by: str) -> Iterator[GitEvent]:
    if old is None:
        yield GitEvent(event="added", by=by, detail=new.spec.url)
        return
    if old.spec != new.spec:
        yield GitEvent(event="changed", by=by)
    if old.is_paused != new.is_paused:
        yield GitEvent(event="paused" if new.is_paused else "resumed", by=by)
    if old.trouble != new.trouble:
        yield GitEvent(event="unreadable" if new.trouble else "readable", detail=new.trouble)


def _of_stack(old: GitStack, new: GitStack) -> Iterator[GitEvent]:
    changed = [
        (part, drift) for part, drift in sorted(new.drift.items()) if old.drift.get(part) != drift
    ]
    for part, drift in changed[:MAX_PARTS]:
        yield GitEvent(event="drifted", by=drift.by, part=part, detail=drift.what)
    if new.held_by and new.held_by != old.held_by:
        yield GitEvent(event="held", by=new.held_by)
    if new.mending and old.attempt != new.attempt:
        yield GitEvent(event="mending", by=new.mending, commit=new.commit)
    elif (old.attempt, old.outcome, old.reason) != (new.attempt, new.outcome, new.reason):
        is_mended = new.mending and new.outcome is SyncOutcome.SUCCEEDED
        event = "mended" if is_mended else new.outcome.value
        yield GitEvent(event=event, commit=new.commit, detail=new.reason)
    elif old.drift and not new.drift:
        yield GitEvent(event="drift_ended")
