"""Give a deploy its revision, and follow the rollback that the cluster makes if it fails."""

import asyncio
import subprocess
import time
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import aclosing, asynccontextmanager, suppress

from attrs import evolve

from meshswarm.actions.checks.before import check_rights
from meshswarm.actions.checks.databases import upgraded_for_good
from meshswarm.actions.events import Tell, info, note, warning
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.waiting.slots import OUTDATED, WaitGoal, progress, slot_name
from meshswarm.actions.waiting.wait import TABLES, RolloutFailed, causes_in, last_lines, wait
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.errors import (
    Conflict,
    Denied,
    MeshswarmError,
    NotFound,
    RolledBack,
    Unavailable,
    WaitTimedOut,
)
from meshswarm.formats.text_codes import without_output
from meshswarm.formats.wording import listed
from meshswarm.ids import Version
from meshswarm.model.file import FileKind
from meshswarm.model.service import ServiceSpec
from meshswarm.model.stack import StackSpec, specs_of
from meshswarm.model.stack_revision import (
    RevisionNote,
    RevisionOutcome,
    StackRevision,
    stack_revision_key,
)
from meshswarm.model.task import Reason, TaskState
from meshswarm.store.commands import PutStack
from meshswarm.store.handlers.files import is_as_asked
from meshswarm.store.handlers.jobs import jobs_of
from meshswarm.store.handlers.stack_revisions import check_latest, present_stack
from meshswarm.store.lookups import git
from meshswarm.store.lookups.stack_revisions import (
    content_digest,
    has_snapshot,
    how_to_restore_data,
    last_succeeded,
    latest_revision,
    migrations_of,
    migrations_run,
    replaced_secrets,
    revision_before,
    revisions_of,
)
from meshswarm.store.view import Table, View

GIT_S = 5.0
"""How long git may take to name the commit."""

SETTLE_S = 5.0
"""How long a deploy waits for the leader's verdict on the changes by hand."""

HISTORY = (Table.STACKS, Table.STACK_REVISIONS)


async def with_base(client: Client, stack: str, choices: Choices) -> Choices:
    """Return the choices with the stack's present revision as the one to build on, if they name
    none."""
    if choices.builds_on is not None:
        return choices
    return evolve(choices, builds_on=number_of(await client.read(Table.STACKS), stack))


async def put_command(
    client: Client, before: View, loaded: Loaded, spec: StackSpec, choices: Choices, tell: Tell
) -> PutStack:
    """Return the command for a deploy, with the note for its revision.

    :raises Conflict: if another deploy came first, whose configs and secrets must stay.
    """
    goes_back = choices.rollback_on_failure
    goes_back = loaded.rollback_on_failure if goes_back is None else goes_back
    builds_on = number_of(before, spec.name) if choices.builds_on is None else choices.builds_on
    if not choices.git_attempt:  # the cluster itself records the state that a commit finds
        goes_back = goes_back and _has_parts(before, spec.name)
        if goes_back:
            builds_on = await _record_present(client, spec, builds_on, tell)
    if goes_back and (why := await _harm_of_return(client, before, spec, choices)):
        tell(warning(f"the stack is not rolled back if this deploy fails: {why}"))
        goes_back = False
    folder = choices.project.directory if choices.project is not None else None
    said = RevisionNote(
        message=choices.message,
        commit="" if folder is None else await asyncio.to_thread(commit_of, folder),
        rollback_on_failure=goes_back,
        without_replicas=tuple(sorted(loaded.without_replicas)),
    )
    if loaded.files:
        check_latest(await client.read(Table.STACKS), spec.name, builds_on)
    if choices.git_attempt:
        git.due_stack(await client.read(*git.TABLES), spec.name, choices.git_attempt)
    return PutStack(spec=spec, note=said, builds_on=builds_on, git_attempt=choices.git_attempt)


def _has_parts(view: View, stack: str) -> bool:
    """Return whether the stack has a service or job. If not, a deploy has nothing to return to."""
    return bool(view.services_of(stack) or jobs_of(view, stack))


def changed_by_hand(view: View, revision: StackRevision) -> list[str]:
    """Return the services whose tasks are no longer as the revision has them."""
    return [
        spec.name
        for spec in revision.spec.services
        if (present := view.service_named(spec.name)) is not None
        if not is_as_asked(spec.task, present.spec.task)
    ]


async def _record_present(client: Client, spec: StackSpec, builds_on: int, tell: Tell) -> int:
    """Give the changes by hand a revision, so that the undoing of this deploy keeps them.

    Return the revision on which the deploy builds.
    """
    tables = (Table.SERVICES, Table.JOBS, Table.RUNS, Table.ROLLOUTS, Table.CONFIGS, Table.SECRETS)
    view = await client.read(*HISTORY, *tables)
    latest = latest_revision(view, spec.name)
    rollouts = (view.rollouts.get(service.id) for service in view.services_of(spec.name))
    if latest is None or any(rollout and rollout.is_under_way for rollout in rollouts):
        return builds_on
    own = ((file, view.file(file.kind, file.name)) for file in latest.files if file.is_own)
    has_other_files = any(row and content_digest(x.kind, row) != x.digest for x, row in own)
    present = present_stack(view, spec.name)
    has_others = {x.name for x in specs_of(present)} != {x.name for x in specs_of(latest.spec)}
    if not (has_other_files or has_others or changed_by_hand(view, latest)):
        return builds_on
    said = evolve(latest.note, message="with the changes by hand", rollback_on_failure=False)
    try:
        await client.propose(PutStack(spec=present, note=said, builds_on=builds_on))
    except Denied as error:
        tell(warning(f"a rollback would undo the changes by hand too: {error.message}"))
        return builds_on
    made = evolve(latest, number=builds_on + 1)
    view = await _until(client, lambda view: _has_ended(view, made), SETTLE_S)
    return min(made.number, number_of(view, spec.name))


async def _harm_of_return(client: Client, before: View, spec: StackSpec, choices: Choices) -> str:
    """Return why the cluster must not undo this deploy by itself; "" if it may."""
    if upgraded := await upgraded_for_good(client, before, spec.services):
        return f"the earlier version of {listed(upgraded)} cannot open upgraded data"
    if choices.git_attempt:
        return ""
    if choices.accepts_database_changes and not choices.rollback_on_failure:
        return "the earlier settings may no longer fit the database"
    if old := await _job_secrets(client, before, spec):
        return f"that would bring back the replaced {listed(old)}"
    try:
        await check_rights(client, PutStack(spec=spec, note=RevisionNote(rollback_on_failure=True)))
    except Denied as error:
        await check_rights(client, PutStack(spec=spec))
        return f"this key may not bring the last good revision back: {error.message}"
    return ""


async def _job_secrets(client: Client, before: View, spec: StackSpec) -> list[str]:
    """Return the secrets of jobs that were replaced since the stack's last good revision.

    Jobs always get the newest content. So once this deploy has stored its own secrets, the cluster
    cannot tell who has replaced one.
    """
    if not any(job.spec.service.task.files for job in jobs_of(before, spec.name)):
        return []
    view = await client.read(*HISTORY, Table.SECRETS, Table.KEPT_FILES)
    if (good := last_succeeded(revisions_of(view, spec.name))) is None:
        return []
    of_services = {use.source for service in good.spec.services for use in service.task.files}
    own = (file.use for file in good.files if file.is_own and file.name not in of_services)
    return replaced_secrets(view, own, ())


def with_files(command: PutStack, versions: Mapping[str, Version]) -> PutStack:
    """Return the command so that it is refused if another deploy replaces these contents."""
    return command if command.note is None else evolve(command, file_versions=versions)


def number_of(view: View, stack: str) -> int:
    """Return the number of the stack's latest revision; 0 if it has none."""
    return view.stacks[stack].revision if stack in view.stacks else 0


def commit_of(folder: str) -> str:
    """Return the git commit that is checked out in the folder; empty if git names none."""
    command = ["git", "-C", folder, "rev-parse", "--verify", "--quiet", "HEAD"]
    try:
        done = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=GIT_S, check=False
        )
    except OSError, subprocess.TimeoutExpired:  # such as on a host without git
        return ""
    return done.stdout.decode(errors="replace").strip() if done.returncode == 0 else ""


async def guarded_revision(client: Client, command: PutStack, tell: Tell) -> StackRevision | None:
    """Return the revision that the accepted command has made, if its failure rolls the stack back.

    Warn if a good revision exists, but the cluster cannot return to it.
    """
    if command.note is None or not command.note.rollback_on_failure:
        return None
    key = stack_revision_key(command.spec.name, (command.builds_on or 0) + 1)
    revision = (await client.read(*HISTORY)).stack_revisions.get(key)
    if revision is None or revision.restores:  # the deploy has changed nothing
        return None
    if revision.no_fallback and revision.proven and not command.git_attempt:  # git says so itself
        tell(warning(f"the stack is not rolled back if this deploy fails: {revision.no_fallback}"))
    return revision if revision.fallback else None


async def name_successor(client: Client, error: MeshswarmError, stack: str, number: int) -> None:
    """If a later revision has caused this conflict, make the error name that revision."""
    if not number or not isinstance(error, Conflict):
        return
    latest = latest_revision(await client.read(*HISTORY), stack)
    if latest is None or latest.number == number:
        return
    about = [text for text in (latest.note.message, latest.by and f"by {latest.by}") if text]
    said = f" ({', '.join(about)})" if about else ""
    error.details = (error.message, *error.details)
    error.message = f"stack revision {latest.number}{said} has superseded this deploy"
    error.hint = f"meshswarm stack history {stack}"


def secrets_in_words(secrets: tuple[str, ...]) -> str:
    """Return the sentence that says which replaced secrets a rollback brings back."""
    noun = "secret" if len(secrets) == 1 else "secrets"
    return f"this rollback brings back the replaced {noun} {listed(secrets)}"


def _returned_secrets(left: StackRevision, back: StackRevision) -> tuple[str, ...]:
    """Return the secrets of both revisions to which the rollback gives another content."""
    had = {(file.name, file.digest) for file in left.files if file.kind is FileKind.SECRET}
    has = {(file.name, file.digest) for file in back.files if file.kind is FileKind.SECRET}
    return tuple(sorted({name for name, _ in has - had} & {name for name, _ in had}))


async def add_rollback_hint(
    client: Client, error: MeshswarmError, stack: str, number: int, goal: WaitGoal | None = None
) -> None:
    """Add `rollback` to the hint of a deploy that failed or timed out, if it could help.

    If a migration has run, say so.
    """
    if number < 2 or isinstance(error, Conflict | Unavailable):
        return
    view = await client.read(*dict.fromkeys((*TABLES, *HISTORY, Table.VOLUME_SETS)))
    failed = view.stack_revisions.get(stack_revision_key(stack, number))
    if failed is not None and (ran := migrations_run(view, failed)):
        error.details += (f"{listed(ran)} has run, and its changes to the data remain",)
        if failed.outcome is RevisionOutcome.ROLLED_BACK:
            error.hint = "; ".join(filter(None, (error.hint, how_to_restore_data(view, failed))))
    if number_of(view, stack) != number:  # a rollback or another deploy has come since
        return
    try:
        good = revision_before(view, stack)
    except Conflict, NotFound:
        return
    is_late = isinstance(error, WaitTimedOut)
    if goal and is_late and not _may_be_cause(view, goal, good):
        return
    way = (
        f"to return all services from stack revision {number} to {good.number}: "
        f"meshswarm rollback -p {stack}"
    )
    if has_snapshot(view, stack, good.number):
        way += "; with --with-data, the data returns too, without all later writes"
    look = error.look if isinstance(error, RolloutFailed) else error.hint  # one rollback is enough
    error.hint = f"{look}; {way}" if look else way


def _may_be_cause(view: View, goal: WaitGoal, good: StackRevision) -> bool:
    """Return whether the changes since the good revision may be what keeps a slot from running."""
    former = {spec.name: spec for spec in good.spec.services}
    unscaled = good.note.without_replicas
    for slot in progress(view, goal):
        service = view.service_named(slot.service)
        is_pulling = slot.task is not None and slot.task.status.reason is Reason.PULLING_IMAGE
        is_on_its_way = is_pulling or slot.is_watched or slot.needs or slot.state == OUTDATED
        if service is None or slot.is_done or (is_on_its_way and not slot.failures):
            continue
        old, new = former.get(slot.service), service.spec
        is_scaled = old and old.replicas != new.replicas and old.name not in unscaled
        is_changed = old is None or old.task != new.task or is_scaled
        if is_changed and not any(causes_in(view, {slot.service}, view.clock_ms)):
            return True
    return False


def migration_notes(
    view: View, target: StackRevision, restored: StackSpec, left: Iterable[ServiceSpec]
) -> Iterator[str]:
    """Yield what a rollback to `target` does to the migrations among the services that it leaves.

    `restored` is the stack that the rollback asks for.
    """
    present = {spec.name: spec.task for spec in left}
    wanted = {spec.name: spec.task for spec in restored.services}
    deploys = [row for row in revisions_of(view, restored.name) if not row.restores]
    for old in migrations_of(target.spec):
        if old.task != wanted[old.name]:
            yield f"{old.name} has completed, so it keeps its version and does not run again"
        elif old.task != present.get(old.name):
            origins = (
                row
                for row in reversed(deploys)
                if row.number <= target.number
                if any(
                    service.name == old.name and service.task == old.task
                    for service in row.spec.services
                )
            )
            origin = next(origins, target)
            was_given_up = origin.outcome is RevisionOutcome.ROLLED_BACK
            yield (
                f"{old.name} has not completed, so its version of stack revision {origin.number} "
                "runs again"
                + (
                    "; that revision was rolled back, but its migration stayed"
                    if was_given_up
                    else ""
                )
            )


@asynccontextmanager
async def following_rollback(
    client: Client, revision: StackRevision | None, wait_s: float, tell: Tell
) -> AsyncIterator[None]:
    """Surround the wait for a revision. If the cluster rolls the stack back, wait for that too.

    :raises RolledBack: once the earlier revision runs again.
    """
    if revision is None:
        yield
        return
    ends_at = time.monotonic() + wait_s

    def left_s() -> float:
        return max(0.0, ends_at - time.monotonic())

    try:
        yield
    except Unavailable, WaitTimedOut:
        raise
    except MeshswarmError as error:
        view = await _until(client, lambda view: _has_ended(view, revision), left_s())
        await _follow(client, view, revision, left_s(), tell)
        ended = view.stack_revisions.get(revision.key, revision)
        if ended.outcome is RevisionOutcome.FAILED:
            error.details += (ended.reason,)
        raise
    await _follow(client, await client.read(*HISTORY), revision, left_s(), tell)


def _has_ended(view: View, revision: StackRevision) -> bool:
    row = view.stack_revisions.get(revision.key)
    return row is None or row.outcome is not RevisionOutcome.DEPLOYING


async def _until(client: Client, holds: Callable[[View], bool], wait_s: float) -> View:
    """Return the first view of the history for which the condition holds, or the last in time."""
    view = await client.read(*HISTORY)
    if holds(view):
        return view
    with suppress(TimeoutError):
        async with asyncio.timeout(wait_s), aclosing(client.watch(*HISTORY)) as views:
            async for newer in views:
                view = newer if newer.index >= view.index else view
                if holds(view):
                    break
    return view


async def _follow(
    client: Client, view: View, revision: StackRevision, wait_s: float, tell: Tell
) -> None:
    """If the revision was given up, wait for its rollback and raise `RolledBack`."""
    name = revision.spec.name
    failed = view.stack_revisions.get(revision.key)
    if failed is None or failed.outcome is not RevisionOutcome.ROLLED_BACK:
        return
    tell(info(f"stack revision {failed.number} failed; {name} returns to {failed.fallback}"))
    details = await _last_words(client, failed, tell)
    back = latest_revision(view, name)
    if back is not None and back.number == failed.number + 1:
        if (
            target := view.stack_revisions.get(stack_revision_key(name, back.restores))
        ) is not None:
            for line in migration_notes(view, target, back.spec, failed.spec.services):
                tell(note(line))
        if secrets := _returned_secrets(failed, back):
            tell(warning(secrets_in_words(secrets)))
        try:
            await wait(client, goal_of(back.spec, failed.spec), wait_s, tell)
        except MeshswarmError as error:
            given_up = f"stack revision {failed.number} was given up: {failed.reason}"
            error.details += (given_up, *details)
            raise
        tell(info(runs_again(name, failed.fallback, back.number)))
    raise RolledBack(
        f"stack {name} was rolled back to revision {failed.fallback}: {failed.reason}",
        details=details,
        hint=f"meshswarm stack diff {name} {failed.fallback} {failed.number}",
    )


def runs_again(stack: str, restored: int, number: int) -> str:
    """Return the sentence that ends a rollback, which has made the revision `number`."""
    now = f", now as stack revision {number}" if number != restored else ""
    return f"stack {stack} runs its revision {restored} again{now}"


async def _last_words(client: Client, revision: StackRevision, tell: Tell) -> list[str]:
    """Return the last lines of the task of this revision that failed last."""
    view = await client.read(*TABLES)
    failed = (
        task
        for task in view.tasks.values()
        if task.stack == revision.spec.name and task.created_at_ms >= revision.created_at_ms
        if task.status.state is TaskState.FAILED
    )
    task = max(failed, key=lambda task: (task.created_at_ms, task.id), default=None)
    if task is None:
        return []
    slot = slot_name(view, task)
    lines = await last_lines(client, task.id, slot, task.status.message, tell)
    # The revision's reason leaves out what the message quotes, such as a failed health check.
    message = task.status.message
    said = [] if without_output(message) == message else [f"{slot}: {message}"]
    return [*said, *(f"{slot} | {line}" for line in lines)]


def goal_of(spec: StackSpec, left: StackSpec | None = None) -> WaitGoal:
    """Return the goal of a stack's rollback. The other services of `left` must be gone."""
    names = frozenset(service.name for service in spec.services)
    return WaitGoal(
        whole=names,
        gone=frozenset(service.name for service in left.services) - names if left else frozenset(),
        specs={service.name: service.task for service in spec.services},
        is_step=True,
    )
