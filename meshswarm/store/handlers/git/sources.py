"""Carry out the commands about git sources, and about the attempts to deploy their commits."""

import posixpath
import re
from collections.abc import Iterable, Iterator

from attrs import evolve

from meshswarm.errors import Conflict, Invalid, NotFound
from meshswarm.formats.wording import listed
from meshswarm.ids import digest_id
from meshswarm.model.access import AccessRole
from meshswarm.model.file import FileKind, pin_key
from meshswarm.model.git import (
    MAX_TEXT,
    MAX_WARNINGS,
    GitSource,
    GitStack,
    Reading,
    SourceSpec,
    SyncOutcome,
)
from meshswarm.model.preview import check_policy
from meshswarm.store.handlers.stack_revisions import restore_file
from meshswarm.store.lookups.git import find_source, is_followed, is_mended, stacks_of
from meshswarm.store.lookups.previews import preview_named
from meshswarm.store.lookups.stack_revisions import content_digest, kept_file
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.git import (
    MendDrift,
    PauseSource,
    PutSource,
    RecordPoll,
    RemoveSource,
    ReportAttempt,
    SyncSource,
)
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table, View

MAX_SOURCES, MAX_FOLDERS = 50, 100
MIN_POLL_S, MAX_POLL_S = 1, 86_400


_NAME = re.compile(r"[a-z0-9][a-z0-9_-]{0,62}")


# --- users ------------------------------------------------------------------------------------


def check_source(view: View, spec: SourceSpec) -> None:
    """Raise `Invalid` or `Conflict` if the cluster cannot have this source."""
    stacks, paths = (
        [folder.stack for folder in spec.folders],
        [folder.path for folder in spec.folders],
    )
    if spec.name not in view.git_sources and len(view.git_sources) >= MAX_SOURCES:
        raise Invalid(f"the cluster has {MAX_SOURCES} git sources, its limit")
    if not 0 < len(stacks) <= MAX_FOLDERS or len(spec.access.stacks) > 2 * MAX_FOLDERS:
        raise Invalid(f"a git source has 1 to {MAX_FOLDERS} stacks")
    if not MIN_POLL_S <= spec.poll_s <= MAX_POLL_S:
        raise Invalid(f"the time between polls must be {MIN_POLL_S} s to one day")
    for text in (spec.url, spec.branch, spec.build_on, spec.preview_branches, *paths):
        if len(text) > MAX_TEXT or not text.isprintable():
            raise Invalid(f"{text[:40]!r} must have at most {MAX_TEXT} printable characters")
    for name in (spec.name, *stacks, *spec.access.stacks):
        if not _NAME.fullmatch(name):
            hint = "use up to 63 of a-z, 0-9, - and _, and begin with a letter or digit"
            raise Invalid(f"{name!r} is not a valid name", hint=hint)
    for path in paths:
        if path != posixpath.normpath(path) or path.split("/")[0] in ("", ".."):
            raise Invalid(f"{path!r} is not a path within the repository")
    _check_stacks(view, spec, stacks)


def _check_stacks(view: View, spec: SourceSpec, stacks: list[str]) -> None:
    role, limit = spec.access.role, spec.access.stacks
    if role is AccessRole.VIEW or (limit and role is AccessRole.ADMIN):
        raise Invalid("a git source needs the role deploy or admin, and admin cannot be limited")
    if spec.previews is not None:
        check_policy(spec.previews)
    hint = "give the stack another name with --path NAME=FOLDER"
    for name in stacks:
        if stacks.count(name) > 1:
            raise Invalid(f"two folders would be the stack {name}", hint=hint)
        if (row := view.git_stacks.get(name)) is not None and row.source != spec.name:
            raise Conflict(f"stack {name} follows the git source {row.source} already", hint=hint)
        if preview_named(view, name) and not spec.branch_of:
            raise Conflict(f"stack {name} is a preview", hint=hint)
        if spec.access.stacks and name not in spec.access.stacks:
            raise Invalid(f"git source {spec.name} would have no right to its stack {name}")


def put_source(transaction: Transaction, command: PutSource) -> Effects:
    """Store the source. Refused commits are tried again, since the new settings may allow them."""
    view, spec = transaction.view, command.spec
    check_source(view, spec)
    old = view.git_sources.get(spec.name)
    if old is not None and old.spec == spec:
        return ((spec.name, "unchanged"),)
    if command.replaces not in (None, (old.spec,) if old else ()):
        raise Conflict(f"somebody else changed git source {spec.name} meanwhile", hint="try again")
    had = stacks_of(view, old) if old else []
    names = [folder.stack for folder in spec.folders]
    for row in had:
        if row.name not in names:
            _drop(transaction, row)
    for name in names:
        if name not in view.git_stacks:
            _put(transaction, GitStack(name=name, source=spec.name, since_ms=view.clock_ms))
    source = old or GitSource(spec=spec, id=digest_id("git source", spec.name, view.index))
    is_same = old is not None and (old.spec.url, old.spec.branch) == (spec.url, spec.branch)
    source = evolve(source, spec=spec, branch=source.branch if is_same else spec.branch)
    if old is not None and _previewed(old.spec) != _previewed(spec):
        source = evolve(source, branches=None, waiting={}, listed=view.index)
    unapplied = (SyncOutcome.PENDING, SyncOutcome.REFUSED)
    again = (row for row in stacks_of(view, source) if row.outcome in unapplied and not row.held_by)
    _read_again(transaction, source, again)
    return ((spec.name, "changed" if old else "added"),)


def _previewed(spec: SourceSpec) -> tuple[object, ...]:
    """Return the settings whose change lets all branches have their turn for a preview again."""
    policy = spec.previews
    return (spec.url, spec.preview_branches, *policy.terms) if policy else ()


def remove_source(transaction: Transaction, command: RemoveSource) -> Effects:
    """Forget the source."""
    for row in stacks_of(transaction.view, find_source(transaction.view, command.name)):
        _drop(transaction, row)
    transaction.drop_row(Table.GIT_SOURCES, command.name)
    return ((command.name, "removed"),)


def pause_source(transaction: Transaction, command: PauseSource) -> Effects:
    """Pause the source, or resume it with a poll."""
    source = find_source(transaction.view, command.name)
    if source.is_paused == command.is_paused:
        return ((source.name, "unchanged"),)
    for row in stacks_of(transaction.view, source):
        if row.replaced:
            _put(transaction, taken_back(transaction, row))
    _read_again(transaction, evolve(source, is_paused=command.is_paused), ())
    return ((source.name, "paused" if command.is_paused else "resumed"),)


def sync_source(transaction: Transaction, command: SyncSource) -> Effects:
    """Ask for a poll."""
    view, name = transaction.view, command.name
    source = find_source(view, name)
    if source.is_paused:
        raise Conflict(f"git source {name} is paused", hint=f"meshswarm git resume {name}")
    if not is_followed(view, source):
        raise Conflict("this restored cluster is on hold", hint="meshswarm backup ls")
    rows = {row.name: row for row in stacks_of(view, source)}
    if unknown := sorted(set(command.forced) - rows.keys()):
        raise NotFound(f"git source {name} has no stack {unknown[0]!r}", hint="meshswarm git ls")
    if command.forced:
        _read_again(transaction, source, (_confirmed(rows[stack]) for stack in command.forced))
    else:
        transaction.put_row(Table.GIT_SOURCES, name, evolve(source, asked=source.asked + 1))
    return ((name, "asked"),)


def _confirmed(row: GitStack) -> GitStack:
    """Return the row with the consent of a user who forces it. A newer commit must ask again."""
    return evolve(row, confirmed=row.fingerprint) if row.needs_consent else row


def _read_again(transaction: Transaction, source: GitSource, forced: Iterable[GitStack]) -> None:
    """Ask for a poll that loads all folders, and deploys the `forced` stacks in any case."""
    for row in forced:
        _put(transaction, evolve(row, is_forced=True))
    source = evolve(source, is_read=False, asked=source.asked + 1, edition=transaction.view.index)
    transaction.put_row(Table.GIT_SOURCES, source.name, source)


# --- the leader -------------------------------------------------------------------------------


def record_poll(transaction: Transaction, command: RecordPoll) -> Effects:
    """Record the result of a poll. Each stack with a new fingerprint gets a new attempt."""
    view, found = transaction.view, command.found
    source = find_source(view, command.name)
    if source.edition != command.edition:
        raise Conflict(f"git source {source.name} has changed since this poll began")
    source = evolve(
        source,
        answered=max(source.answered, command.asked),
        trouble=command.trouble[:MAX_TEXT],
        trouble_since_ms=(source.trouble_since_ms or view.clock_ms) if command.trouble else 0,
    )
    if found is not None:
        source = evolve(source, unread=found.unread)
        source = evolve(
            source, branch=found.branch, commit=found.commit, is_read=True, edition=view.index
        )
        for row in stacks_of(view, source):
            if (reading := found.readings.get(row.name)) is None:
                raise Invalid(f"the poll says nothing about stack {row.name}")
            if reading.fingerprint not in (b"", row.fingerprint):
                _begin(transaction, evolve(row, commit=found.commit, mending=""), reading)
            elif row.is_forced and reading.fingerprint:
                _begin(transaction, evolve(row, mending=""), reading)
    transaction.put_row(Table.GIT_SOURCES, source.name, source)
    return ()


def mend_drift(transaction: Transaction, command: MendDrift) -> Effects:
    """Begin another attempt with the same commit."""
    row = transaction.view.git_stacks.get(command.stack)
    if row is None or row.version != command.version or not is_mended(transaction.view, row):
        raise Conflict(f"stack {command.stack} has changed since its drift was found")
    if not row.drift:
        raise Conflict(f"stack {command.stack} has no drift")
    people = listed(sorted({drift.by for drift in row.drift.values()}))
    _begin(transaction, evolve(row, mending=people), Reading(fingerprint=row.fingerprint))
    return ()


def _begin(transaction: Transaction, row: GitStack, reading: Reading) -> None:
    if row.held_by and not row.is_forced and reading.fingerprint == row.deployed:
        why = f"it has the same files as the version that {row.held_by} undid"
        reading = evolve(reading, outcome=SyncOutcome.SUPERSEDED, reason=why)
    row = evolve(taken_back(transaction, row), is_forced=False, step="")
    row = evolve(row, attempt=transaction.view.index, since_ms=transaction.view.clock_ms)
    row = evolve(row, confirmed=row.confirmed if row.confirmed == reading.fingerprint else b"")
    row = evolve(row, fingerprint=reading.fingerprint, revision=0, warnings=())
    _put(transaction, evolve(row, outcome=reading.outcome, reason=reading.reason[:MAX_TEXT]))


def report_attempt(transaction: Transaction, command: ReportAttempt) -> Effects:
    """Record the report. Once the attempt has made a revision, only the warnings count."""
    row = transaction.view.git_stacks.get(command.stack)
    if row is None or row.attempt != command.attempt:
        raise Conflict(f"stack {command.stack} has a newer commit")
    row = evolve(
        row, warnings=tuple(warning[:MAX_TEXT] for warning in command.warnings[:MAX_WARNINGS])
    )
    if row.outcome is SyncOutcome.PENDING:
        row = evolve(row, reason=command.reason[:MAX_TEXT], step=command.step[:MAX_TEXT])
        if command.is_refused:
            row = taken_back(transaction, row)
            row = evolve(row, outcome=SyncOutcome.REFUSED, since_ms=transaction.view.clock_ms)
    _put(transaction, row)
    return ()


def _drop(transaction: Transaction, row: GitStack) -> None:
    transaction.drop_row(Table.GIT_STACKS, taken_back(transaction, row).name)


def _put(transaction: Transaction, row: GitStack) -> None:
    transaction.put_row(Table.GIT_STACKS, row.name, row)


# --- configs and secrets of a commit that never ran -----------------------------------------------
# A deploy stores them before it changes the stack. Running services keep the old contents, but the
# next run of a job would get the new ones. So they are taken back.


def with_replaced(before: View, view: View, row: GitStack, *, is_by_source: bool) -> GitStack:
    """Add to `replaced` the files that the source overwrote, and drop those that others changed."""
    replaced = dict(row.replaced)
    for kind, name in _own_files(view, row.name):
        if (old := before.file(kind, name)) is not None and old != view.file(kind, name):
            if is_by_source:
                replaced.setdefault(pin_key(kind, name), content_digest(kind, old))
            else:
                replaced.pop(pin_key(kind, name), None)
    return evolve(row, replaced=replaced)


def taken_back(transaction: Transaction, row: GitStack) -> GitStack:
    """Restore each file in `replaced` whose old content a revision has, and empty `replaced`."""
    view = transaction.view
    for kind, name in _own_files(view, row.name) if row.replaced else ():
        file = kept_file(view, kind, name, row.replaced.get(pin_key(kind, name)))
        if file is not None and (content := view.content(file.use)) is not None:
            restore_file(transaction, file, content)
    return evolve(row, replaced={})


def _own_files(view: View, stack: str) -> Iterator[tuple[FileKind, str]]:
    if (row := view.stacks.get(stack)) is not None:
        yield from ((FileKind.CONFIG, name) for name in row.configs)
        yield from ((FileKind.SECRET, name) for name in row.secrets)
