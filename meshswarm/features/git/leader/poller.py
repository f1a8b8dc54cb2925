"""Follow each git source: poll its branch, and deploy each of its stacks when an attempt is due.

All progress is in the log. So a poller can be cancelled at any moment, and the next one, on any
manager, goes on from the rows.
"""

import asyncio
import logging
import secrets
import shutil
import time
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.errors import (
    Conflict,
    Denied,
    MeshswarmError,
    NotFound,
    SessionExpired,
    Unavailable,
    WaitTimedOut,
)
from meshswarm.features.git.decide import polls
from meshswarm.features.git.leader.branches import Branches
from meshswarm.features.git.leader.children import Children
from meshswarm.features.git.leader.keys import opened_login
from meshswarm.features.git.program.clone import Clone
from meshswarm.model.git import (
    MAX_TEXT,
    MAX_WARNINGS,
    Commit,
    Folder,
    GitSource,
    GitStack,
    SourceSpec,
    SyncOutcome,
    reason_of,
)
from meshswarm.store.commands import Command
from meshswarm.store.lookups import git
from meshswarm.store.lookups.git import is_followed
from meshswarm.store.topics.git import Found, MendDrift, ReportAttempt
from meshswarm.store.view import Table, View

log = logging.getLogger("meshswarm.git")

TABLES = frozenset(git.TABLES)

_TRANSIENT = (Unavailable, WaitTimedOut, SessionExpired)
"""The errors that are not the fault of a commit."""

_LACKING = (NotFound, Conflict, Denied)
"""The errors that can come from a network, volume or secret that does not exist yet."""


@frozen
class _Unreadable:
    """A commit that could not be fetched or read, and when it is tried again."""

    head: str
    error: MeshswarmError
    failures: int
    due_s: float


class Poller:
    """Polls a source and deploys its stacks, until its spec changes. `folder` is the cache."""

    def __init__(
        self, manager: ManagerNode, children: Children, source: GitSource, folder: Path
    ) -> None:
        self._manager, self._feed, self._children = manager, manager.driver.feed, children
        self._first, self._folder = source, folder
        self._checkouts = Checkouts(folder / "checkouts")
        self._unreadable: _Unreadable | None = None

    async def run(self) -> None:
        """Work until cancelled."""
        async with asyncio.TaskGroup() as group:
            for folder in self._first.spec.folders:
                group.create_task(self._run_attempts(folder), name="git stack")
            if self._first.spec.previews is not None:
                branches = Branches(self._manager, self._first, self._folder / "clone")
                group.create_task(branches.follow(), name="git branches")
                group.create_task(branches.tell(), name="git statuses")
            while True:
                source = self._source
                pause_s = await self._poll(source)
                await self._until(partial(self._is_asked_since, source), pause_s)

    # --- the state ----------------------------------------------------------------------------

    @property
    def _view(self) -> View:
        return self._feed.view

    @property
    def _source(self) -> GitSource:
        """Return the source's row; an outdated one if this poller is about to be cancelled."""
        row = self._view.git_sources.get(self._first.name)
        is_ours = row is not None and (row.id, row.spec) == (self._first.id, self._first.spec)
        return row if row is not None and is_ours else self._first

    def _row(self, stack: str) -> GitStack:
        return self._view.git_stacks.get(stack) or GitStack(name=stack, source="")

    def _is_asked_since(self, source: GitSource) -> bool:
        return (self._source.asked, self._source.edition) != (source.asked, source.edition)

    async def _until(self, holds: Callable[[], bool], limit_s: float | None = None) -> bool:
        """Wait until a condition on the rows holds. Return False if the time runs out first."""
        with self._feed.watching(TABLES) as watch, suppress(TimeoutError):
            async with asyncio.timeout(limit_s):
                while not holds():
                    watch.take()
                    await watch.wait()
        return holds()

    async def _propose(self, command: Command) -> bool:
        """Return whether the command was carried out. If not, the rows show what is still due."""
        try:
            await self._manager.driver.applied(
                (await self._manager.proposals.propose(command)).index
            )
        except MeshswarmError as error:
            level = logging.DEBUG if isinstance(error, Conflict) else logging.WARNING
            log.log(level, "git source %s: %s", self._first.name, error.message)
            return False
        return True

    # --- the repository -----------------------------------------------------------------------

    async def _poll(self, source: GitSource) -> float:
        """Ask the server once, and return the seconds until the next poll."""
        pause_s = source.spec.poll_s
        try:
            poll = polls.result_of(source, await self._new_commit(source))
        except MeshswarmError as error:
            poll = evolve(polls.result_of(source, None), trouble=reason_of(error))
            if isinstance(error, Denied) and source.commit.id:
                pause_s = max(pause_s, polls.DENIED_S)
        is_recorded = not polls.is_news(source, poll) or await self._propose(poll)
        return pause_s if is_recorded else polls.FIRST_RETRY_S

    async def _new_commit(self, source: GitSource) -> Found | None:
        """Return the branch's commit, or None if it is recorded. Failed downloads back off."""
        login = opened_login(self._manager.encryption, source.spec.login)
        clone = Clone(self._folder / "clone", source.spec.url, login)
        branch, head = await clone.head(source.branch)
        last = self._unreadable if self._unreadable and self._unreadable.head == head else None
        if last is not None and time.monotonic() < last.due_s and source.asked == source.answered:
            raise last.error
        self._unreadable = None
        try:
            if not (source.is_read and self._checkouts.has(head)):
                await self._checkouts.renew(clone, branch)
                self._feed.wake(Table.GIT_STACKS)
            is_known = self._checkouts.commit.id == source.commit.id
            if is_known and source.is_read and not source.unread:
                return None
            with self._checkouts.newest() as root:
                readings = await self._children.read(source, root)
        except MeshswarmError as error:
            failures = last.failures + 1 if last else 1
            due_s = time.monotonic() + polls.retry_after_s(failures)
            self._unreadable = _Unreadable(head, error, failures, due_s)
            raise
        return Found(branch=branch, commit=self._checkouts.commit, readings=readings)

    # --- the stacks ---------------------------------------------------------------------------

    async def _run_attempts(self, folder: Folder) -> None:
        """Work on each attempt of a stack, until a newer attempt takes its place."""
        name, attempt = folder.stack, 0

        def has_newer_attempt() -> bool:
            return self._row(name).attempt not in (0, attempt)

        await self._until(has_newer_attempt)
        while True:
            attempt = self._row(name).attempt
            async with asyncio.TaskGroup() as group:
                work = group.create_task(self._deploy_and_mend(folder, attempt), name="git deploy")
                await self._until(has_newer_attempt)
                work.cancel()

    async def _deploy_and_mend(self, folder: Folder, attempt: int) -> None:
        """Deploy the stack if that is still due, and then watch it for drift."""
        name = folder.stack

        def is_pending() -> bool:
            return self._row(name).outcome is SyncOutcome.PENDING

        def is_ready() -> bool:
            source = self._source
            is_read = source.is_read and name not in source.unread
            return is_read and self._checkouts.has(source.commit.id)

        def has_news(source: GitSource, was_behind: bool) -> bool:
            is_next = was_behind and not polls.is_behind_another(self._view, source, name)
            return is_next or self._is_asked_since(source)

        def is_to_mend() -> bool:
            return bool(self._row(name).drift) and git.is_mended(self._view, self._row(name))

        for failures in count(1):
            await self._until(lambda: is_ready() or not is_pending())
            if not is_pending():
                break
            source = self._source
            was_behind = polls.is_behind_another(self._view, source, name)
            await self._deploy(source, folder, attempt)
            if is_pending():
                await self._until(
                    partial(has_news, source, was_behind), polls.retry_after_s(failures)
                )
        while await self._until(is_to_mend):
            version = self._row(name).version
            await asyncio.sleep(polls.MEND_AFTER_S)
            if self._row(name).version == version:
                await self._propose(MendDrift(stack=name, version=version))

    async def _deploy(self, source: GitSource, folder: Folder, attempt: int) -> None:
        """Try once to deploy the stack.

        An error refuses the commit, unless it is temporary, comes from a concurrent change, or may
        end once an earlier stack is deployed. The warnings reach the log before the stack does,
        since no later leader repeats an attempt that was accepted.
        """
        name, warnings, reason, is_refused = folder.stack, list[str](), "", False
        report, before = partial(ReportAttempt, stack=name, attempt=attempt), self._view

        async def take(kind: str, text: str) -> None:
            if kind == "step":
                await self._propose(report(step=text))
            elif kind == "warning":
                warnings.append(text)
            elif kind == "proposing" and warnings:
                early = report(reason=self._row(name).reason, warnings=_kept(warnings))
                if not await self._propose(early):
                    raise Unavailable("the leader could not record the warnings of this commit")

        try:
            with self._checkouts.newest() as root:
                async with self._children.turn(lambda why: self._propose(report(reason=why))):
                    await self._children.deploy(source, root, folder, attempt, take)
        except MeshswarmError as error:
            is_changed = before.stacks.get(name) != self._view.stacks.get(name)
            if isinstance(error, Conflict) and (is_changed or self._is_asked_since(source)):
                return
            may_wait = isinstance(error, _LACKING) and polls.is_behind_another(before, source, name)
            reason, is_refused = reason_of(error), not (may_wait or isinstance(error, _TRANSIENT))
        row = self._row(name)
        if row.outcome is not SyncOutcome.PENDING and reason:  # the cluster had accepted the stack
            warnings.insert(0, reason)
        kept = _kept(warnings)
        if is_refused or kept != row.warnings or not polls.is_same_reason(reason, row.reason):
            await self._propose(report(reason=reason, is_refused=is_refused, warnings=kept))


def _kept(warnings: list[str]) -> tuple[str, ...]:
    return tuple(warning[:MAX_TEXT] for warning in dict.fromkeys(warnings))[:MAX_WARNINGS]


class Checkouts:
    """The checkouts in a folder. Those of an earlier process are never trusted."""

    def __init__(self, folder: Path) -> None:
        self._folder = self._newest = folder
        self._used: list[Path] = []
        self.commit = Commit()
        """The commit of the newest checkout."""

    def has(self, commit_id: str) -> bool:
        """Return whether the newest checkout is of this commit, and still exists."""
        return bool(commit_id) and self.commit.id == commit_id and self._newest.is_dir()

    async def renew(self, clone: Clone, branch: str) -> None:
        """Fetch the branch, and check out its newest commit into a new folder."""
        await asyncio.to_thread(self._prepare, {self._newest, *self._used})
        commit, place = await clone.fetch(branch), self._folder / secrets.token_hex(8)
        await clone.write(commit.id, place)
        self.commit, self._newest = commit, place

    @contextmanager
    def newest(self) -> Iterator[Path]:
        """Yield the newest checkout, which stays until the end of the block."""
        self._used.append(place := self._newest)
        try:
            yield place
        finally:
            self._used.remove(place)

    def _prepare(self, kept: Container[Path]) -> None:
        try:
            self._folder.parent.mkdir(0o700, parents=True, exist_ok=True)
            self._folder.mkdir(exist_ok=True)
            for place in list(self._folder.iterdir()):
                if place not in kept:
                    shutil.rmtree(place, ignore_errors=True)
        except OSError as error:
            raise Unavailable(f"the leader cannot use {self._folder}: {error.strerror}") from error


# --- running a poller for each source while this manager leads ------------------------------------

RESTART_S = 15.0


class GitKeeper:
    """Starts and stops the pollers on the leader. `folder` has a cache for each source's id."""

    def __init__(self, manager: ManagerNode, children: Children, folder: Path) -> None:
        self._manager, self._children, self._folder = manager, children, folder.absolute()

    async def run(self) -> None:
        """Work until cancelled."""
        driver = self._manager.driver
        driver.on_role_change(lambda: driver.feed.wake(Table.GIT_SOURCES))
        running: dict[str, tuple[SourceSpec, asyncio.Task[None]]] = {}
        cached: set[str] | None = None
        with driver.feed.watching(TABLES) as watch:
            async with asyncio.TaskGroup() as group:
                while True:
                    view, _ = watch.take()
                    sources = {source.id: source for source in view.git_sources.values()}
                    due = {
                        key: source.spec
                        for key, source in sources.items()
                        if driver.core.leads and is_followed(view, source)
                    }
                    old = [key for key, (spec, _) in running.items() if due.get(key) != spec]
                    if ending := [task for key in old if (task := running.pop(key)[1]).cancel()]:
                        await asyncio.wait(ending)  # the next poller uses the same cache
                        continue
                    for key in due.keys() - running.keys():
                        task = group.create_task(self._follow(sources[key]), name="git source")
                        running[key] = (due[key], task)
                    if cached != sources.keys():
                        cached = set(sources)
                        await asyncio.to_thread(self._keep_only, cached)
                    await watch.wait()

    async def _follow(self, source: GitSource) -> None:
        while True:
            try:
                await Poller(self._manager, self._children, source, self._folder / source.id).run()
            except Exception:  # no repository may end one leader after the other
                log.exception("following git source %s has failed", source.name)
                await asyncio.sleep(RESTART_S)

    def _keep_only(self, ids: Container[str]) -> None:
        for cache in self._folder.glob("*"):
            if cache.name not in ids:
                shutil.rmtree(cache, ignore_errors=True)
