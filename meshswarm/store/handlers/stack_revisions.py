"""Carry out the commands that record, settle and restore the revisions of stacks."""

from collections.abc import Iterator

from attrs import evolve

from meshswarm.errors import Conflict, Invalid
from meshswarm.formats import codec
from meshswarm.formats.wording import listed
from meshswarm.ids import Version
from meshswarm.model.file import Config, FileKind, FileUse, KeptFile, Secret, pin_key
from meshswarm.model.git import CLUSTER, GitStack, Overridden, SyncOutcome
from meshswarm.model.given_names import with_kept_names
from meshswarm.model.stack import StackSpec
from meshswarm.model.stack_revision import (
    RevisionFile,
    RevisionNote,
    RevisionOutcome,
    StackRevision,
)
from meshswarm.store.commands import (
    PutConfig,
    PutSecret,
    PutService,
    PutStack,
    RestartService,
    RollBackService,
)
from meshswarm.store.handlers import configs, files, rollouts, services
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.handlers.rollouts import restart_service
from meshswarm.store.handlers.standby import takeovers
from meshswarm.store.lookups.git import due_stack
from meshswarm.store.lookups.stack_revisions import (
    content_digest,
    find_revision,
    gist_of,
    is_same_release,
    kept_file,
    last_succeeded,
    latest_revision,
    restored_spec,
    revisions_of,
    secrets_brought_back,
    task_after,
    task_in,
)
from meshswarm.store.lookups.volume_groups import find_volume_group
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.stack_revisions import RevertStack, RollBackStack, SettleRevision
from meshswarm.store.topics.volume_groups import RestoreSnapshot
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View

KEPT_REVISIONS = 10
"""How many revisions of a stack are kept, besides the last good one and the last one from git."""

KEPT_BYTES = 2_000_000
"""The size of a stack's revisions from which the oldest are forgotten. The latest revision and the
last one that succeeded stay in any case."""

MAX_MESSAGE = 1_000
"""The longest message of a revision, in characters. Longer ones are refused; reasons are cut."""

MAX_COMMIT = 64
"""The length of a commit's name with SHA-256."""


# --- users ------------------------------------------------------------------------------------


def put_stack(transaction: Transaction, command: PutStack) -> Effects:
    """Put the stack. With a note, record a revision, unless the latest one says the same."""
    before, name = evolve(transaction.view), command.spec.name
    check_latest(before, name, command.builds_on)
    for key, version in sorted(command.file_versions.items()):
        kind, _, file = key.partition("/")
        row = (before.secrets if kind == FileKind.SECRET.value else before.configs).get(file)
        if row is None or row.version != version:
            raise _overtaken(f"somebody else changed {kind} {file} meanwhile", name)
    due = due_stack(before, name, command.git_attempt) if command.git_attempt else None
    if due is not None and not _is_first_mend(due):
        _record_present(transaction, due)
        before = evolve(transaction.view)
    effects = services.put_stack(transaction, command)
    _recreate(transaction, before, command)
    if command.note is None:
        return effects
    revision = _revision(transaction, command.spec, command.note)
    if command.note.rollback_on_failure:
        revision = _with_fallback(before, revision)
    if due is not None:
        _record_commit(transaction, due, revision)
    elif _is_news(before, revision, effects):
        _record(transaction, revision)
    return effects


def _recreate(transaction: Transaction, before: View, command: PutStack) -> None:
    """Restart the `recreated` services in the deploy's log entry, to keep the start order."""
    for name in (spec.name for spec in command.spec.services if spec.name in command.recreated):
        old, new = before.service_named(name), transaction.view.service_named(name)
        # After a bad release, the service returns to a revision whose tasks may still run.
        if old and new and new.revision in before.revisions.get(new.id, ()):
            restart_service(transaction, RestartService(service_id=new.id))


def _is_first_mend(row: GitStack) -> bool:
    """Return whether the attempt is a mend that has not failed before.

    The second one is recorded like a commit, so that its failure ends the attempts.
    """
    return bool(row.mending) and all(drift.by != CLUSTER for drift in row.drift.values())


def _record_present(transaction: Transaction, row: GitStack) -> None:
    """Give a working stack a revision as it is now, if it has changed since its last good one.

    So the undoing of a bad commit brings back no version or secret that a user has replaced.
    """
    view = transaction.view
    stack, latest = view.stacks.get(row.name), latest_revision(view, row.name)
    present = [
        service for service in view.services_of(row.name) if not services.is_of_job(view, service)
    ]
    moving = filter(None, (view.rollouts.get(service.id) for service in present))
    is_good = latest is None or latest.outcome is RevisionOutcome.SUCCEEDED or row.held_by
    if not stack or not is_good or any(r.is_under_way and not r.phase.goes_back for r in moving):
        return
    spec = present_stack(view, row.name)
    note = evolve(latest.note, rollback_on_failure=False) if latest else RevisionNote()
    made = _revision(transaction, spec, evolve(note, message="with the changes by hand"))
    contents = {(file.kind, file.name, file.version): file for file in made.files}
    for file in (file for file in made.files if file.is_own):
        digest = row.replaced.get(pin_key(file.kind, file.name))
        if (old := kept_file(view, file.kind, file.name, digest)) is not None:
            del contents[file.kind, file.name, file.version]
            contents[old.kind, old.name, old.version] = old
    made = evolve(made, files=tuple(contents.values()), origin=row.applied, by="")
    good = last_succeeded(revisions_of(view, row.name))
    if good is None or not is_same_release(good, made):
        _record(
            transaction, evolve(made, outcome=RevisionOutcome.SUCCEEDED, found_at_ms=row.since_ms)
        )


def _record_commit(transaction: Transaction, row: GitStack, revision: StackRevision) -> None:
    """Record the revision of a due commit. A mend that only restores the latest one makes none.

    This happens in the log entry that changes the services. So a commit is applied once, and never
    after a newer one, whichever leader has sent it.
    """
    view, number = transaction.view, revision.number
    latest = latest_revision(view, row.name)
    is_own = latest and (latest.origin, latest.outcome) == (row.commit, RevisionOutcome.SUCCEEDED)
    if latest and _is_first_mend(row) and is_own and is_same_release(latest, revision):
        number = latest.number
    if transaction.by != view.git_sources[row.source].client:
        raise Conflict(f"only git source {row.source} can apply its commits")
    if row.drift:
        was = Overridden(
            fallback=revision.fallback,
            baseline=row.baseline,
            deployed=row.deployed,
            drift=row.drift,
            held_by=row.held_by,
        )
        row = evolve(row, overridden=was)
    row = evolve(row, deployed=row.fingerprint, replaced={}, step="")
    row = evolve(row, outcome=SyncOutcome.DEPLOYING, reason="", since_ms=view.clock_ms)
    row = evolve(row, revision=number, baseline=number, drift={}, held_by="")
    transaction.put_row(Table.GIT_STACKS, row.name, row)
    message = f"undo the changes of {row.mending}" if row.mending else row.commit.subject
    note = evolve(revision.note, commit=row.commit.id, message=message)
    if number == revision.number:
        _record(transaction, evolve(revision, origin=row.commit, note=note))


def roll_back_stack(transaction: Transaction, command: RollBackStack) -> Effects:
    """Restore a revision. Nothing is recorded if the stack is exactly as that revision says."""
    target = find_revision(transaction.view, command.name, command.to)
    check_latest(transaction.view, command.name, command.builds_on)
    with_data = bool(command.snapshots)
    effects, revision = _restore(transaction, target, command.message, with_data=with_data)
    for group_id, name in sorted(command.snapshots.items()):
        takeovers.restore(
            transaction,
            RestoreSnapshot(id=group_id, name=name, empties_newer=command.empties_newer),
        )
        effects += tuple(
            (name, "data restored") for name in find_volume_group(transaction.view, group_id).names
        )
    if _is_news(transaction.view, revision, effects):
        _record(transaction, revision)
    return effects


def roll_back_service(transaction: Transaction, command: RollBackService) -> Effects:
    """Roll one service back. Its stack records that, so that no later rollback undoes it."""
    view, task = transaction.view, task_after(transaction.view, command)
    if not command.stack_revision or command.service_id not in view.services:
        return rollouts.roll_back_service(transaction, command)
    spec = view.services[command.service_id].spec
    target = find_revision(view, spec.stack or "", command.stack_revision)
    if task is None:
        raise Conflict(f"that version of {spec.name} is no longer kept")
    if command.revision is not None:
        effects = rollouts.roll_back_service(transaction, command)
    else:
        restored = with_kept_names(evolve(spec, task=task), spec)
        effects = services.put_service(transaction, PutService(spec=restored))
        service = transaction.view.services[command.service_id]
        rollouts.turn_into_rollback(transaction, service, "a user has asked for it")
    latest = latest_revision(view, target.spec.name) or target
    by_hand = "" if task == task_in(target, spec.name) else ", with later changes by hand"
    note = evolve(latest.note, message=f"only {spec.name}{by_hand}", rollback_on_failure=False)
    made = _revision(transaction, present_stack(transaction.view, target.spec.name), note)
    _record(transaction, evolve(made, restores=target.number, only=spec.name, origin=latest.origin))
    return effects


def check_latest(view: View, stack: str, builds_on: int | None) -> None:
    """Raise `Conflict` if the stack has another revision than the one to build on."""
    number = view.stacks[stack].revision if stack in view.stacks else 0
    if builds_on not in (None, number):
        raise _overtaken(
            f"somebody else changed stack {stack} meanwhile: it is at revision {number}, "
            f"not at {builds_on}",
            stack,
        )


def _overtaken(message: str, stack: str) -> Conflict:
    look = f"`meshswarm stack history {stack}`"
    return Conflict(message, hint=f"no service was changed; look at {look}, then try again")


# --- controllers ------------------------------------------------------------------------------


def settle_revision(transaction: Transaction, command: SettleRevision) -> Effects:
    """Record how the latest revision has ended."""
    revision = _latest_at(transaction.view, command.name, command.version)
    _settle(transaction, revision, command.outcome, command.reason)
    return ()


def revert_stack(transaction: Transaction, command: RevertStack) -> Effects:
    """Give up the latest revision, and restore its fallback. The new revision has no fallback, so
    rollbacks cannot loop."""
    failed = _latest_at(transaction.view, command.name, command.version)
    target = find_revision(transaction.view, command.name, failed.fallback)
    if replaced := _replaced_since(transaction.view, failed, target):
        raise Conflict(f"revision {target.number} would bring back the replaced {listed(replaced)}")
    _settle(transaction, failed, RevisionOutcome.ROLLED_BACK, command.reason)
    _, revision = _restore(transaction, target, f"revision {failed.number} failed")
    _record(transaction, evolve(revision, by=""))
    return ()


def _replaced_since(view: View, failed: StackRevision, target: StackRevision) -> list[str]:
    """Return the secrets that were replaced after the failed deploy, and would come back."""
    deployed = {(file.name, file.digest) for file in failed.files if file.kind is FileKind.SECRET}
    return [
        name
        for name in secrets_brought_back(view, target)
        if name in view.secrets and (name, view.secrets[name].digest) not in deployed
    ]


def _latest_at(view: View, stack: str, version: Version) -> StackRevision:
    revision = latest_revision(view, stack)
    if revision is None or revision.version != version:
        raise Conflict(f"the latest revision of stack {stack} is not at version {version}")
    return revision


# --- rollbacks --------------------------------------------------------------------------------


def _restore(
    transaction: Transaction, target: StackRevision, message: str, *, with_data: bool = False
) -> tuple[Effects, StackRevision]:
    """Put the stack as the revision has it. Returns the effects, and the revision to record."""
    before, name = evolve(transaction.view), target.spec.name
    restored: list[tuple[str, str]] = []
    for file in target.files:
        content = before.content(file.use)
        if content is None:
            raise Conflict(
                f"revision {target.number} of stack {name} uses {file.kind.value} {file.name}, "
                "which was removed",
                hint="deploy the file of that version",
            )
        if file.is_own and restore_file(transaction, file, content):
            restored.append((file.name, f"{file.kind.value} restored"))
    spec = restored_spec(before, target, with_data=with_data)
    effects = services.put_stack(transaction, PutStack(spec=spec))
    for service in transaction.view.services_of(name):
        if service.id in before.services and before.services[service.id].revision != (
            service.revision
        ):
            why = f"{name} returns to stack revision {target.number}"
            rollouts.turn_into_rollback(transaction, service, why)
    note = evolve(target.note, message=message, rollback_on_failure=False)
    revision = _revision(transaction, spec, note)
    return (*effects, *restored), evolve(revision, restores=target.number, origin=target.origin)


def restore_file(
    transaction: Transaction, file: RevisionFile, content: Config | Secret | KeptFile
) -> bool:
    """Make the content the newest one again, which is what jobs get. Returns whether it was not."""
    present = transaction.view.file(file.kind, file.name)
    if present is not None and content_digest(file.kind, present) == file.digest:
        return False
    assert isinstance(content, KeptFile), f"{file.name} has another content, so this one is kept"
    if file.kind is FileKind.CONFIG:
        config = PutConfig(name=file.name, data=content.data, labels=file.labels)
        configs.put_config(transaction, config)
        return True
    secret = PutSecret(
        name=file.name,
        sealed=content.data,
        digest=content.digest,
        key_id=content.key_id,
        labels=file.labels,
    )
    files.put_secret(transaction, secret)
    return True


def _with_fallback(before: View, revision: StackRevision) -> StackRevision:
    """Return the revision with the one to return to, or with the reason why there is none.

    Nobody can be asked when the revision fails. So the fallback may only have secrets that the
    stack's services still used before this deploy.
    """
    name = revision.spec.name
    target = last_succeeded(revisions_of(before, name))
    if target is None:
        return evolve(revision, no_fallback="no earlier revision has succeeded")
    in_use = {
        (use.source, content_digest(use.kind, content))
        for use in _uses_in(before, name)
        if (content := before.content(use)) is not None
    }
    digests = {(file.kind, file.name, file.version): file.digest for file in target.files}
    retired = {
        use.source
        for spec in restored_spec(before, target).services
        for use in spec.task.files
        if use.kind is FileKind.SECRET
        if (digest := digests.get((use.kind, use.source, use.version)))
        and (use.source, digest) not in in_use
        and not (use.source in before.secrets and before.secrets[use.source].digest == digest)
    }
    if retired:
        why = f"revision {target.number} would bring back the replaced {listed(sorted(retired))}"
        return evolve(revision, no_fallback=why)
    return evolve(revision, fallback=target.number)


def _uses_in(view: View, stack: str) -> Iterator[FileUse]:
    """Yield the files of the stack's services, also of the revisions that rollouts still leave."""
    for service in view.services_of(stack):
        yield from service.spec.task.files
        rollout = view.rollouts.get(service.id)
        if rollout is not None and rollout.is_under_way:
            yield from view.revisions[service.id][rollout.stable_revision].task.files


# --- rows -------------------------------------------------------------------------------------


def _revision(transaction: Transaction, asked: StackSpec, note: RevisionNote) -> StackRevision:
    """Return the next revision of a stack that has just been put."""
    view = transaction.view
    if len(note.message) > MAX_MESSAGE:
        raise Invalid(f"the message has {len(note.message)} characters; at most {MAX_MESSAGE}")
    if len(note.commit) > MAX_COMMIT:
        raise Invalid(f"the name of a commit has at most {MAX_COMMIT} characters")
    stored = tuple(view.services[view.service_ids[service.name]].spec for service in asked.services)
    spec = evolve(asked, services=stored)
    unsized = sorted({service.name for service in stored}.intersection(note.without_replicas))
    rows = revisions_of(view, spec.name)  # after `down`, they are older than the stack's row
    good = last_succeeded(rows)
    revision = StackRevision(
        number=max([view.stacks[spec.name].revision, *(row.number for row in rows)]) + 1,
        spec=spec,
        files=_files_of(view, spec),
        note=evolve(note, without_replicas=tuple(unsized)),
        by=transaction.by,
        created_at_ms=view.clock_ms,
        proven=tuple(service.name for service in good.spec.services) if good else (),
    )
    return evolve(revision, size_bytes=len(codec.encode(revision)))


def _files_of(view: View, spec: StackSpec) -> tuple[RevisionFile, ...]:
    """Return the contents that the services use, and the newest ones of the stack's own files."""
    uses = [use for service in spec.services for use in service.task.files]
    found = {
        (pin_key(use.kind, use.source), use.version): _file(use.kind, content)
        for use in uses
        if (content := view.content(use)) is not None
    }
    for kind, names in ((FileKind.CONFIG, spec.configs), (FileKind.SECRET, spec.secrets)):
        for name in names:
            row = view.file(kind, name)
            assert row is not None, f"the stack was put, so its {kind.value} {name} exists"
            own = evolve(_file(kind, row), labels=row.labels, is_own=True)
            found[pin_key(kind, row.name), row.version] = own
    return tuple(found[key] for key in sorted(found))


def present_stack(view: View, name: str) -> StackSpec:
    """Return the stack as it is now, with all changes by hand."""
    rows = (service for service in view.services_of(name) if not services.is_of_job(view, service))
    return StackSpec(
        name=name,
        services=tuple(service.spec for service in rows),
        jobs=tuple(job.spec for job in jobs_of(view, name)),
        configs=tuple(config for config in view.stacks[name].configs if config in view.configs),
        secrets=tuple(secret for secret in view.stacks[name].secrets if secret in view.secrets),
    )


def _file(kind: FileKind, row: Config | Secret | KeptFile) -> RevisionFile:
    return RevisionFile(
        kind=kind, name=row.name, version=row.version, digest=content_digest(kind, row)
    )


def _is_news(view: View, revision: StackRevision, effects: Effects) -> bool:
    """Return whether the command has changed anything, or the latest revision says otherwise."""
    latest = latest_revision(view, revision.spec.name)
    if latest is None or latest.outcome is RevisionOutcome.SUPERSEDED:
        return True
    is_changed = any(effect != "unchanged" for _, effect in effects)
    return is_changed or gist_of(latest) != gist_of(revision)


def _record(transaction: Transaction, revision: StackRevision) -> None:
    """Make the revision the stack's latest, and forget the oldest beyond the limits."""
    name = revision.spec.name
    latest = latest_revision(transaction.view, name)
    if latest is not None and latest.outcome is RevisionOutcome.DEPLOYING:
        why = f"revision {revision.number} came before it had ended"
        _settle(transaction, latest, RevisionOutcome.SUPERSEDED, why)
    transaction.put_row(Table.STACK_REVISIONS, revision.key, revision)
    transaction.put_stack(evolve(transaction.view.stacks[name], revision=revision.number))
    rows = revisions_of(transaction.view, name)
    good, size = last_succeeded(rows), 0
    followed = transaction.view.git_stacks.get(name)
    for newer, row in enumerate(reversed(rows)):
        size += row.size_bytes
        is_needed = row is good or (followed is not None and row.number == followed.baseline)
        if newer and not is_needed and (newer >= KEPT_REVISIONS or size > KEPT_BYTES):
            transaction.drop_row(Table.STACK_REVISIONS, row.key)


def _settle(
    transaction: Transaction, revision: StackRevision, outcome: RevisionOutcome, reason: str
) -> None:
    settled = evolve(revision, outcome=outcome, reason=reason[:MAX_MESSAGE])
    transaction.put_row(Table.STACK_REVISIONS, revision.key, settled)
