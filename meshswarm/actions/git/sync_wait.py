"""Wait until the leader has polled a source, and each of its stacks has an outcome."""

import asyncio
from collections.abc import Collection, Sequence
from contextlib import aclosing

from meshswarm.actions.events import Notice, Tell, info, warning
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
from meshswarm.formats.text_codes import KEY_REFUSED, PUSH_BRANCH
from meshswarm.formats.wording import listed, seconds
from meshswarm.model.git import GitSource, GitStack, SyncOutcome
from meshswarm.model.stack_revision import RevisionOutcome
from meshswarm.reports import git as words
from meshswarm.store.lookups import git
from meshswarm.store.lookups.stack_revisions import latest_revision
from meshswarm.store.view import Table, View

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
