"""Add, change, sync and remove the git sources of a cluster."""

import asyncio
from collections.abc import Collection, Iterator, Sequence
from contextlib import aclosing

from attrs import evolve

from meshswarm.actions.events import Notice, Tell, info, note, warning
from meshswarm.actions.git.source_spec import SourceChange, changed_spec, without_stacks
from meshswarm.actions.previews import policies
from meshswarm.calls.attempts import TRY_S
from meshswarm.calls.status_request import ask_each
from meshswarm.client import Client
from meshswarm.errors import (
    Conflict,
    Denied,
    Invalid,
    MeshswarmError,
    NotFound,
    RolledBack,
    Unavailable,
    WaitTimedOut,
)
from meshswarm.features.git.decide.addresses import is_same_server, parsed
from meshswarm.formats import codec
from meshswarm.formats.text_codes import KEY_REFUSED, PUSH_BRANCH
from meshswarm.formats.wording import listed, seconds
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane
from meshswarm.model.git import (
    HOOKS,
    KEYS,
    LOGIN,
    PORT,
    GitSource,
    GitStack,
    HookPort,
    Keys,
    LoginChange,
    LoginRequest,
    SealedLogin,
    SourceSpec,
    SyncOutcome,
    summary_of,
)
from meshswarm.model.stack_revision import RevisionOutcome
from meshswarm.reports import git as words
from meshswarm.reports.git import force_command, source_remarks
from meshswarm.store.handlers.git.sources import check_source
from meshswarm.store.lookups import git
from meshswarm.store.lookups.stack_revisions import latest_revision
from meshswarm.store.outcome import Outcome
from meshswarm.store.topics.git import PauseSource, PutSource, RemoveSource, SyncSource
from meshswarm.store.view import Table, View

TABLES = (*git.TABLES, Table.NODES)

_NO_PORT = (
    "no manager takes webhooks from other hosts, unless a proxy passes them on; on a manager, "
    'set `listen = "0.0.0.0:4780"` under `[http]` in its settings, and restart it'
)
_OWN_AUTHORITY = (
    "git servers do not know the cluster's own authority, which signs the port's certificate; "
    "set `cert_file` under `[http]`, as `meshswarm help logins` describes"
)


async def read_sources(client: Client, *tables: Table) -> View:
    """Return the sources, their stacks, and these tables."""
    return await client.read(*TABLES, *tables)


def chosen_source(view: View, name: str | None) -> GitSource:
    """Return the source with this name, or for None the only one."""
    names = sorted(x.name for x in view.git_sources.values() if not x.spec.branch_of)
    names = names or sorted(view.git_sources)
    if name is None and not names:
        raise NotFound("the cluster follows no git repository", hint="meshswarm git add URL")
    if name is None and len(names) > 1:
        hint = f"name one of them: {listed(names, ' or ')}"
        raise Invalid("the cluster has several git sources", hint=hint)
    if name and name not in view.git_sources and (stack := view.git_stacks.get(name)):
        hint = f"use the source {stack.source}; with `rm` or `sync --force`, add --stack {name}"
        raise NotFound(f"{name} is a stack, not a git source", hint=hint)
    return git.find_source(view, names[0] if name is None else name)


async def add_source(
    client: Client, change: SourceChange, login: LoginChange, wait_s: float | None, tell: Tell
) -> str:
    """Add or change a source, wait for its stacks unless `wait_s` is None, and return its name.

    A new source that cannot be read is removed again, unless it has a deploy key to keep.
    """
    view = await read_sources(client, *policies.TABLES)
    spec = changed_spec(view, change)
    check_source(view, spec)
    name, old = spec.name, view.git_sources.get(spec.name)
    asked = LoginRequest(source=name, url=spec.url, change=login)
    spec = evolve(spec, login=await sealed_login(client, asked))
    outcome = await client.propose(PutSource(spec=spec, replaces=(old.spec,) if old else ()))
    tell(info(f"git source {name}: {outcome.effects[0][1]}"))
    for notice in _notices(view, old.spec if old else None, spec, login):
        tell(notice)
    key = spec.login.deploy_key if spec.login else ""
    view = await client.read(*git.TABLES)
    if not git.is_followed(view, source := git.find_source(view, name)):
        for remark in source_remarks(view, source, view.clock_ms):
            tell(warning(f"{remark.text}, so nothing is deployed; {remark.hint}"))
        wait_s = None
    if wait_s is None:
        if key and not (old and old.spec.login and old.spec.login.deploy_key == key):
            tell(info(f"add this key to the repository's deploy keys:\n{key}"))
        return name
    if old and old.spec == spec:
        await client.propose(SyncSource(name=name))
    try:
        await synced(client, name, (), wait_s, tell)
    except Unreadable as error:
        was_read = git.find_source(await client.read(*git.TABLES), name).commit.id
        if old is None and not key and not was_read:
            await client.propose(RemoveSource(name=name))
            error.details = (
                *error.details[:-1],
                f"git source {name} was removed again; correct the command and repeat it, or "
                "add -d to let the cluster keep trying",
            )
        raise
    return name


def _notices(
    view: View, old: SourceSpec | None, spec: SourceSpec, change: LoginChange
) -> Iterator[Notice]:
    """Yield the effects of the change that the user has not asked for in so many words."""
    had, address = old.login if old else None, parsed(spec.url)
    if old and old.url != spec.url:
        yield note(f"its URL was {old.url}, and is now {spec.url}")
    trusted = spec.login.host_keys if spec.login else ()
    if trusted and not change.host_key and not (had and had.host_keys == trusted):
        head = f"from now on, the cluster trusts these SSH keys of {address.host}:"
        yield note("\n  ".join([head, *trusted]))
    if old and had and not had.deploy_key and not is_same_server(parsed(old.url), address):
        yield note("the token and the certificate for the former server were not kept")
    if spec.previews and spec.previews.data_of and not (old and old.previews == spec.previews):
        who = f"whoever can push to {spec.preview_branches}"
        yield note(f"{who} can read the data of {spec.previews.data_of} in a preview")
    before, names = [folder.stack for folder in old.folders] if old else [], _stacks(spec)
    if before and before != names:
        yield note(f"its stacks are now {listed(names)}")
    if taken := [name for name in names if name in view.stacks and name not in before]:
        yield note(f"the source takes over these existing stacks: {listed(taken)}")


async def sync_source(
    client: Client, name: str | None, forced: Sequence[str] | None, wait_s: float | None, tell: Tell
) -> str:
    """Ask for a poll, wait as `add_source` does, and return the source's name.

    The `forced` stacks are deployed again; an empty list means those that are bad or drifted,
    unless a rollback holds them or they would lose data.
    """
    view = await read_sources(client)
    source, again = chosen_source(view, name), tuple(forced or ())
    if forced is not None and not again:
        again = tuple(_worth_forcing(git.stacks_of(view, source), tell))
    await client.propose(SyncSource(name=source.name, forced=again))
    if wait_s is not None:
        await synced(client, source.name, forced or (), wait_s, tell)
    return source.name


def _worth_forcing(rows: Sequence[GitStack], tell: Tell) -> Iterator[str]:
    """Yield the bad and drifted stacks, except those that a user must force by their names."""
    if not (troubled := [row for row in rows if row.outcome.is_bad or row.drift]):
        tell(note("no stack has failed or drifted; --stack NAME deploys one again anyway"))
    for row in troubled:
        if row.held_by or row.needs_consent:
            why = summary_of(row.reason) if row.needs_consent else f"{row.held_by} rolled it back"
            anyway = f"`{force_command(row)}` deploys it anyway"
            tell(note(f"stack {row.name} is skipped, because {why}; {anyway}"))
        else:
            yield row.name


async def pause_source(client: Client, name: str | None, *, is_paused: bool) -> Outcome:
    """Pause or resume a source."""
    source = chosen_source(await read_sources(client), name)
    return await client.propose(PauseSource(name=source.name, is_paused=is_paused))


async def remove_source(client: Client, name: str, stacks: Sequence[str], tell: Tell) -> Outcome:
    """Stop following these stacks, or the whole source if none is named. The stacks stay."""
    view = await read_sources(client, Table.STACKS)
    spec = chosen_source(view, name).spec
    if unknown := [stack for stack in stacks if stack not in _stacks(spec)]:
        raise NotFound(f"git source {name} has no stack {unknown[0]!r}", hint="meshswarm git ls")
    outcome = await client.propose(
        PutSource(spec=without_stacks(spec, stacks), replaces=(spec,))
        if stacks
        else RemoveSource(name=name)
    )
    for stack in stacks or _stacks(spec):
        if stack in view.stacks:
            tell(note(f"stack {stack} stays as it is; `meshswarm stack rm {stack}` removes it"))
    return outcome


def _stacks(spec: SourceSpec) -> list[str]:
    return [folder.stack for folder in spec.folders]


async def sealed_login(client: Client, asked: LoginRequest) -> SealedLogin | None:
    """Return the login that a manager has completed and sealed; None for a public repository."""
    chunks = client.chunks(Lane.DATA, LOGIN, lambda: codec.encode(asked), resume=False)
    data = b"".join([part async for chunk in chunks for part in chunk.payloads])
    return codec.decode(data, SealedLogin, lenient=True) if data else None


async def keys_of(client: Client, source: str) -> Keys:
    """Return the cluster's keys, and those of the source unless its name is empty."""
    reply = await client.call(Lane.DATA, KEYS, source, repeatable=True)
    return codec.decode(b"".join(reply.payloads), Keys, lenient=True)


async def webhook_urls(client: Client, source: str, tell: Tell) -> list[str]:
    """Return the URL at each manager with an HTTP port, and say what a git server would lack."""

    async def port_of(link: Link) -> HookPort | None:
        try:
            reply = await link.call(Lane.DATA, PORT, None, timeout_s=TRY_S)
        except Unavailable as error:
            tell(warning(f"cannot ask {link.peer.name} for its HTTP port: {error.message}"))
            return None
        return codec.decode(b"".join(reply.payloads), HookPort, lenient=True)

    answers = await ask_each(client.links, port_of)
    ports = [port for port in answers if port is not None]
    public = [port for port in ports if port.origin.startswith("https:")]
    if not public and None not in answers:
        tell(note(_NO_PORT))
    elif public and not any(port.has_cert_file for port in public):
        tell(note(_OWN_AUTHORITY))
    return list(dict.fromkeys(port.origin + HOOKS + source for port in ports if port.origin))


# --- waiting until the leader has polled a source, and each stack has an outcome ------------------

_ERRORS = {
    SyncOutcome.FAILED: MeshswarmError,
    SyncOutcome.ROLLED_BACK: RolledBack,
    SyncOutcome.REFUSED: Invalid,
    SyncOutcome.MISSING: NotFound,
    SyncOutcome.SUPERSEDED: Conflict,
}
"""The error for each outcome, as in `deploy`. If several stacks fail, the first listed decides."""


class Unreadable(Unavailable):
    """The poll has failed. The last of the details says what becomes of the source."""


async def synced(
    client: Client, name: str, stacks: Collection[str], wait_s: float, tell: Tell
) -> None:
    """Wait for the polls that were asked for, and for these stacks or else all of the source.

    Raises an error if a stack's last commit is bad, also if an earlier poll has found that commit.
    """
    first = await client.read(*git.TABLES)
    wait = SyncWait(first, name, stacks, tell)
    views = client.watch(*git.TABLES, Table.STACK_REVISIONS)
    try:
        async with asyncio.timeout(wait_s), aclosing(views):
            async for view in views:
                if view.index >= first.index and wait.is_over(view):
                    return
    except TimeoutError:
        raise WaitTimedOut(
            f"git source {name} still waits for {wait.awaited} after {seconds(wait_s)}",
            hint="the cluster continues on its own: meshswarm git ls --watch",
        ) from None


class SyncWait:
    """Checks in each new view whether the sync has ended, and reports each step once."""

    def __init__(self, view: View, name: str, stacks: Collection[str], tell: Tell) -> None:
        source = git.find_source(view, name)
        self._ended = {r.name: r.attempt for r in view.git_stacks.values() if not r.outcome.is_open}
        self._first, self._stacks, self._tell = source, stacks, tell
        self._told: set[tuple[int, Notice]] = set()
        self._seen_open: set[str] = set()
        self.awaited = source.spec.url

    def is_over(self, view: View) -> bool:
        """Return whether all stacks are deployed. Raises an error once that cannot happen."""
        source = git.find_source(view, self._first.name)
        if source.id != self._first.id or source.is_paused:
            what = "paused" if source.is_paused else "replaced"
            raise Conflict(f"somebody has {what} git source {source.name}", hint="meshswarm git ls")
        self._once(0, info(f"reading {source.spec.url}"))
        if source.answered < self._first.asked:
            return False
        if source.trouble and not self._seen_open:  # a rollout does not need the server
            raise _trouble_of(source)
        if not source.is_read:
            return False
        self._once(0, info(f"{source.branch} is at {words.commit_line(source.commit)}"))
        rows = [r for r in git.stacks_of(view, source) if r.name in (self._stacks or [r.name])]
        busy = [row.name for row in rows if row.outcome.is_open or _is_going_back(view, row)]
        self._seen_open.update(busy)
        for row in rows:
            for text in row.warnings if self._ended.get(row.name) != row.attempt else ():
                self._once(row.attempt, warning(f"{row.name}: {words.reason_line(text)}"))
            if row.name in self._seen_open:
                self._once(row.attempt, info(_progress(view, row)))
        if busy:
            self.awaited = listed(busy)
            return False
        mine = [row for row in rows if row.outcome.is_bad or row.name in self._seen_open]
        if failed := [row for outcome in _ERRORS for row in mine if row.outcome is outcome]:
            raise _failure_of(source, failed)
        return True

    def _once(self, attempt: int, notice: Notice) -> None:
        if (attempt, notice) not in self._told:
            self._told.add((attempt, notice))
            self._tell(notice)


def _progress(view: View, row: GitStack) -> str:
    state, reason = words.step_of(row) or words.stack_state(row), ""
    if _is_going_back(view, row):
        state, reason = "rolling back", row.reason
    elif row.outcome.is_open and row.reason:
        state, reason = f"{state}, and the cluster keeps trying", row.reason
    elif waiting := words.waiting_line(row):
        state = f"{state}; {waiting}"
    return "\n".join(words.Remark(f"{row.name}: {state}", reason=reason).lines())


def _is_going_back(view: View, row: GitStack) -> bool:
    if row.outcome is not SyncOutcome.ROLLED_BACK or not (last := latest_revision(view, row.name)):
        return False
    return last.number == row.revision + 1 and last.outcome is RevisionOutcome.DEPLOYING


def _lines_and_hint(reason: str) -> tuple[list[str], str | None]:
    lines = words.reason_lines(reason)
    if len(lines) > 1 and lines[-1].startswith("hint: "):  # an earlier one is a program's output
        return lines[:-1], lines[-1].removeprefix("hint: ")
    return lines, None


def _trouble_of(source: GitSource) -> MeshswarmError:
    name, login = source.name, source.spec.login
    (message, *details), hint = _lines_and_hint(source.trouble)
    stays = (
        f"git source {name} stays, and the cluster keeps trying; `meshswarm git rm {name}` "
        "removes it"
    )
    if login and message.endswith(KEY_REFUSED):
        hint = f"add this key to the repository's deploy keys, then `meshswarm git sync {name}`:"
        return Denied(message, details=[stays], hint=f"{hint}\n{login.deploy_key}")
    if login and login.deploy_key and not source.commit.id and hint != PUSH_BRANCH:
        details.append(f"the repository must have this deploy key: {login.deploy_key}")
    return Unreadable(message, details=[*details, stays], hint=hint)


def _failure_of(source: GitSource, rows: Sequence[GitStack]) -> MeshswarmError:
    worst, name = rows[0], source.name
    details, hint = _lines_and_hint(worst.reason)
    details += filter(None, [words.running_line(worst)])
    details.append(f"git source {name} stays, and deploys the next commit that changes the stack")
    for row in rows[1:]:
        summary = words.outcome_remark(row).summary
        details.append(f"also in stack {row.name}, {summary}; see `meshswarm why {row.name}`")
    return _ERRORS[worst.outcome](
        f"stack {worst.name}: {words.outcome_remark(worst).text}",
        details=details,
        hint=hint or words.correction(source, worst),
    )
