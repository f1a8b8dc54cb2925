"""Ask a git server for a branch, fetch its newest commit, and write the files of that commit.

This works with git from version 2.30 on. Logins reach git and ssh only through files in memory.
"""

import asyncio
import os
import re
import shutil
from base64 import b64encode
from collections.abc import AsyncIterator, Iterator
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path

from meshswarm.errors import Invalid, Unavailable
from meshswarm.features.git.decide.addresses import check_branch, parsed
from meshswarm.features.git.program import bounded, tree
from meshswarm.features.git.program.bounded import Failed, explained, in_thread, require, run
from meshswarm.features.git.program.failures import (
    REDIRECTED,
    SMALLER,
    failure,
    no_branch,
    printable,
)
from meshswarm.formats.memory_files import in_memory
from meshswarm.model.git import Commit, Login

HEAD_S, FETCH_S, LOCAL_S = 20.0, 300.0, 120.0
"""The time limits for a poll, for a download, and for each command that only uses the clone."""

MAX_PACKS, MAX_GROWTH_BYTES = 50, 128 << 20
"""Each fetch adds a pack. A clone with more packs, or bytes beside its largest, is made anew."""

DEFAULT_USER = "x-access-token"
"""GitHub's apps need this name. Access tokens of GitHub, GitLab and Gitea work with any name."""

_DISK_FULL = re.compile(r"(?m)^(?!remote:).*No space left")
_FETCHED = "refs/heads/fetched"
_ID = re.compile(r"[0-9a-f]{40}|[0-9a-f]{64}")
_VARIABLES = {"GIT_CONFIG_NOSYSTEM": "1", "GIT_TERMINAL_PROMPT": "0", "GIT_SSH_VARIANT": "ssh"}
_SETTINGS = (
    "core.hooksPath=/dev/null",
    "core.bigFileThreshold=16m",  # larger files are streamed
    "fetch.unpackLimit=1",  # a download stays one file, whose size has a limit
    "pack.threads=1",
    "gc.auto=0",
    "maintenance.auto=false",
)
_SSH = (
    "ssh -F/dev/null -oBatchMode=yes -oLogLevel=ERROR -oIdentitiesOnly=yes -oIdentityAgent=none"
    " -oPreferredAuthentications=publickey -oStrictHostKeyChecking=yes -oCheckHostIP=no"
    " -oGlobalKnownHostsFile=/dev/null -oUpdateHostKeys=no"
)


class Clone:
    """One repository. `folder` holds a bare clone, which is only a cache and mends itself.

    The methods raise `Denied` for a login or host key, `NotFound` for a repository or branch,
    `Invalid` for a commit that is odd or beyond the limits, and otherwise `Unavailable`.
    """

    def __init__(self, folder: Path, url: str, login: Login) -> None:
        self.folder, self.url, self.login = folder.absolute(), url, login
        self._scheme = parsed(url).scheme
        self._basic = b64encode(f"{login.user or DEFAULT_USER}:{login.token}".encode()).decode()
        self._in_use = asyncio.Lock()

    async def head(self, branch: str) -> tuple[str, str]:
        """Return the branch's name and its commit's id. An empty name means the default branch."""
        if branch:
            check_branch(branch)
        option, ref = ("--heads", f"refs/heads/{branch}") if branch else ("--symref", "HEAD")
        with self._explained():
            output = await self._ask(_git(Path(os.devnull), "ls-remote", option), ref, HEAD_S)
        text = output.decode(errors="replace")
        found = re.search(rf"(?m)^({_ID.pattern})\t{re.escape(ref)}$", text)
        if not branch and found and (default := re.match(r"ref: refs/heads/(.*)\tHEAD\n", text)):
            check_branch(branch := default[1])
        if found is None or not branch:
            raise no_branch(self.url, branch)
        return branch, found[1]

    async def fetch(self, branch: str) -> Commit:
        """Download the branch's newest commit without its history, and return the commit."""
        check_branch(branch := branch or (await self.head(""))[0])
        async with self._in_use, self._leaving_space():
            with self._explained():
                if await in_thread(self._is_worth_keeping):
                    with suppress(Failed):  # unless the clone is the cause, it fails again below
                        return await self._download(f"refs/heads/{branch}")
                _, commit_id = await self.head(branch)  # an outage does not cost the clone
                await self._make_anew(commit_id)
                return await self._download(f"refs/heads/{branch}")

    async def write(self, commit_id: str, into: Path) -> None:
        """Create the folder `into` with the commit's files. A failure leaves no folder behind.

        If the clone lacks the commit or is damaged, the commit is downloaded again.
        """
        if not _ID.fullmatch(commit_id):
            raise Invalid(f"{printable(commit_id)} is not the full id of a commit")
        async with self._in_use, self._leaving_space():
            with self._explained():
                try:
                    await self._write(commit_id, into)
                except Failed:
                    await self._make_anew(commit_id)
                    await self._download(commit_id)
                    await self._write(commit_id, into)

    async def _write(self, commit_id: str, into: Path) -> None:
        listing = await self._local("ls-tree", "-rtlz", commit_id)
        entries = await in_thread(partial(tree.entries_of, listing))
        ids = await in_thread(
            lambda: b"".join(entry.id + b"\n" for entry in entries if entry.is_blob)
        )
        words = _git(self.folder, "cat-file", "--batch", "--buffer")
        await in_thread(partial(into.mkdir, parents=True))
        try:
            await run(
                words, _VARIABLES, LOCAL_S, given=ids, read=partial(tree.write, entries, into)
            )
        except BaseException:
            await in_thread(partial(_remove, into))
            raise

    def _pack_sizes(self) -> list[int]:
        """Return the size of each download, also of interrupted ones, in ascending order."""
        try:
            return sorted(
                path.stat().st_size for path in self.folder.glob("objects/pack/*[._]pack*")
            )
        except OSError:  # the clone is made anew
            return []

    def _is_worth_keeping(self) -> bool:
        sizes = self._pack_sizes()
        return 0 < len(sizes) <= MAX_PACKS and sum(sizes[:-1]) <= MAX_GROWTH_BYTES

    async def _make_anew(self, commit_id: str) -> None:
        await in_thread(partial(_remove, self.folder))
        await in_thread(partial(self.folder.mkdir, mode=0o700, parents=True))
        kind = "sha1" if len(commit_id) == 40 else "sha256"
        await self._local("init", "--quiet", "--bare", "--template=", f"--object-format={kind}")

    async def _download(self, wanted: str) -> Commit:
        options = ("--depth=1", "--no-tags", "--no-recurse-submodules", "--progress")
        try:
            await self._ask(_git(self.folder, "fetch", *options), f"+{wanted}:{_FETCHED}", FETCH_S)
        except Failed:
            limit = bounded.MAX_DOWNLOAD_BYTES
            if limit in await in_thread(self._pack_sizes):
                await in_thread(partial(_remove, self.folder))
                message = f"the download from {self.url} exceeds the limit of {limit >> 20} MiB"
                raise Invalid(message, hint=SMALLER) from None
            raise
        fields = "--format=%H%n%ct%n%<(1000,trunc)%an%n%<(1000,trunc)%s"
        output = await self._local("log", "-1", fields, _FETCHED, "--")
        id_, at_s, author, subject = (
            printable(part[:4000].decode(errors="replace")) for part in output.split(b"\n", 3)
        )
        at_ms = int(at_s) * 1000 if re.fullmatch(r"[0-9]{1,10}", at_s) else 0
        return Commit(id=id_, author=author, subject=subject, at_ms=at_ms)

    async def _local(self, *arguments: str) -> bytes:
        return await run(_git(self.folder, *arguments), _VARIABLES, LOCAL_S)

    async def _ask(self, words: list[str], ref: str, limit_s: float) -> bytes:
        """Run a command that calls the server."""
        with ExitStack() as files:
            options, variables = self._logging_in(files)
            words = ["git", *options, *words[1:], "--"]
            call = partial(run, has_progress="--progress" in words)
            try:
                return await call([*words, self.url, ref], variables, limit_s)
            except Failed as error:
                if not REDIRECTED.search(str(error)) or self.url.rstrip("/").endswith(".git"):
                    raise
            # GitLab redirects to the URL with this suffix, and git must not follow with a token.
            return await call([*words, f"{self.url.rstrip('/')}.git", ref], variables, limit_s)

    def _logging_in(self, files: ExitStack) -> tuple[list[str], dict[str, str]]:
        """Return git's options and variables for the login."""
        login, options = self.login, []
        variables = {**_VARIABLES, "GIT_ALLOW_PROTOCOL": f"{self._scheme}:https"}
        if self._scheme == "ssh":
            require("ssh")
            key = files.enter_context(in_memory(login.private_key))
            hosts = files.enter_context(in_memory(login.known_hosts.encode()))
            variables["GIT_SSH_COMMAND"] = (
                f"{_SSH} -oIdentityFile={key} -oUserKnownHostsFile={hosts}"
            )
        if login.ca:
            variables["GIT_SSL_CAINFO"] = str(files.enter_context(in_memory(login.ca)))
        if login.token:  # after a redirect, git would send the header to the new host
            text = (
                f"[http]\nfollowRedirects=false\nextraHeader=Authorization: Basic {self._basic}\n"
            )
            options = ["-c", f"include.path={files.enter_context(in_memory(text.encode()))}"]
        return options, variables

    @asynccontextmanager
    async def _leaving_space(self) -> AsyncIterator[None]:
        """Remove the clone if the leader's disk is full, since the journal needs the space."""
        try:
            yield
        except Unavailable as error:
            if not _DISK_FULL.search(str(error.__context__)):
                raise
            await in_thread(partial(_remove, self.folder))
            message = f"the leader's disk is too full for the commit of {self.url}"
            hint = "`meshswarm node ls` names the leader, and `meshswarm prune` frees space"
            raise Unavailable(message, where=str(self.folder.parent), hint=hint) from None

    @contextmanager
    def _explained(self) -> Iterator[None]:
        try:
            with explained(f"read {self.url}"):
                yield
        except Failed as error:
            hidden = (self._basic, self.login.token) if self.login.token else ()
            raise failure(str(error), self.url, hidden) from None


def _git(folder: Path, *arguments: str) -> list[str]:
    settings = (word for setting in _SETTINGS for word in ("-c", setting))
    return ["git", f"--git-dir={folder}", *settings, *arguments]


def _remove(path: Path) -> None:
    try:
        path.unlink(missing_ok=True)
    except IsADirectoryError:
        shutil.rmtree(path)
