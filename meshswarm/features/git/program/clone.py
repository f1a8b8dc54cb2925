"""Ask a git server for a branch, fetch its newest commit, and write the files of that commit.

This works with git from version 2.30 on. Logins reach git and ssh only through files in memory.
"""

import asyncio
import hashlib
import os
import re
import shutil
from base64 import b64decode, b64encode
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import ExitStack, asynccontextmanager, contextmanager, suppress
from functools import partial
from pathlib import Path
from stat import S_IFDIR, S_IFLNK, S_IXUSR
from typing import IO, NamedTuple

lazy from cryptography.hazmat.primitives import serialization as forms
lazy from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from meshswarm.errors import Denied, Invalid, Unavailable
from meshswarm.features.git.decide.addresses import Address, check_branch, parsed
from meshswarm.features.git.program import bounded
from meshswarm.features.git.program.bounded import (
    REDIRECTED,
    SMALLER,
    Failed,
    explained,
    failure,
    in_thread,
    no_branch,
    printable,
    require,
    run,
)
from meshswarm.formats.linux_calls import in_memory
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

    async def heads(self) -> dict[str, str]:
        """Return the commit of each branch. Branches that `fetch` would refuse are left out."""
        with self._explained():
            words = _git(Path(os.devnull), "ls-remote", "--heads")
            output = await self._ask(words, "refs/heads/*", HEAD_S)
        found = {}
        pattern = rf"(?m)^({_ID.pattern})\trefs/heads/(.+)$"
        for commit, branch in re.findall(pattern, output.decode(errors="surrogateescape")):
            with suppress(Invalid):
                check_branch(branch)
                found[branch] = commit
        return found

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
        entries = await in_thread(partial(entries_of, listing))
        ids = await in_thread(
            lambda: b"".join(entry.id + b"\n" for entry in entries if entry.is_blob)
        )
        words = _git(self.folder, "cat-file", "--batch", "--buffer")
        await in_thread(partial(into.mkdir, parents=True))
        try:
            await run(words, _VARIABLES, LOCAL_S, given=ids, read=partial(write, entries, into))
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


# --- writing the files of a commit ----------------------------------------------------------------
# The files are made from git's raw objects, so that no attribute or filter applies.

MAX_FILES = 100_000
MAX_BYTES = 1 << 30
MAX_DEPTH, MAX_NAME_BYTES, MAX_PATH_BYTES = 64, 255, 2048
PIECE_BYTES = 256 << 10

SUBMODULE, LFS, CRYPT = b"(submodule)", b"(git-lfs)", b"(git-crypt)"
"""The targets of the dangling links that stand for content which the commit does not have."""

_GITLINK = 0o160000
_RESERVED = (b"", b".", b"..", b".git", SUBMODULE, LFS, CRYPT)
_POINTER = re.compile(rb"version \S+/spec/v1\r?\n(ext-.*\n)*oid sha256:\w{64}\r?\nsize \d+\s*")
_DAMAGED = "an object of the commit is missing or damaged"


class TreeEntry(NamedTuple):
    """A file, link, folder or submodule of a commit."""

    path: bytes
    mode: int
    id: bytes
    size: int

    @property
    def is_blob(self) -> bool:
        """Return whether git has content for the entry."""
        return self.mode not in (S_IFDIR, _GITLINK)


def entries_of(listing: bytes) -> list[TreeEntry]:
    """Read the output of `git ls-tree -rtlz`. Raises `Invalid` for a tree that is odd or large."""
    if listing.count(b"\0") > MAX_FILES:
        raise Invalid(f"the commit has more than {MAX_FILES} files and folders", hint=SMALLER)
    entries, modes = [], {b"": S_IFDIR}
    for line in listing.split(b"\0")[:-1]:
        facts, _, path = line.partition(b"\t")
        mode, _, id_, size = facts.split()
        if size == b"BAD":
            raise Failed(_DAMAGED)
        parent, _, name = path.rpartition(b"/")
        if name.lower() in _RESERVED or path.startswith(b"/") or modes.get(parent) != S_IFDIR:
            raise _refused(path, "is not allowed")
        if path in modes:
            raise _refused(path, "occurs twice")
        if len(name) > MAX_NAME_BYTES or len(path) > MAX_PATH_BYTES or path.count(b"/") > MAX_DEPTH:
            raise _refused(path, "is too long")
        modes[path] = int(mode, 8)
        entries.append(TreeEntry(path, modes[path], id_, 0 if size == b"-" else int(size)))
    if sum(entry.size for entry in entries) > MAX_BYTES:
        raise Invalid(f"the files of the commit have more than {MAX_BYTES >> 20} MiB", hint=SMALLER)
    return entries


def write(entries: Sequence[TreeEntry], into: Path, blobs: IO[bytes]) -> bytes:
    """Fill an empty folder from the output of `git cat-file --batch`, and return the rest of it."""
    folders = [into]
    for entry in entries:
        path = into / os.fsdecode(entry.path)
        if entry.mode == S_IFDIR:
            path.mkdir()
            folders.append(path)
            continue
        if entry.is_blob:
            _write_blob(entry, path, blobs)
        else:
            os.symlink(SUBMODULE, path)
    for path in folders:
        path.chmod(0o755)
    return blobs.read(1)


def _write_blob(entry: TreeEntry, path: Path, blobs: IO[bytes]) -> None:
    if blobs.readline() != b"%s blob %d\n" % (entry.id, entry.size):
        raise Failed(_DAMAGED)
    first = blobs.read(min(entry.size, PIECE_BYTES))
    digest = hashlib.new("sha1" if len(entry.id) == 40 else "sha256", usedforsecurity=False)
    digest.update(b"blob %d\0%s" % (entry.size, first))
    if entry.mode == S_IFLNK:
        if not 0 < entry.size <= MAX_PATH_BYTES or b"\0" in first:
            raise _refused(entry.path, "is a link without a valid target")
        os.symlink(first, path)
    elif entry.size < 1024 and _POINTER.fullmatch(first):
        os.symlink(LFS, path)
    elif first.startswith(b"\0GITCRYPT\0"):
        os.symlink(CRYPT, path)
        for piece in _pieces(blobs, entry.size - len(first)):
            digest.update(piece)
    else:
        with path.open("xb") as file:
            os.fchmod(file.fileno(), 0o755 if entry.mode & S_IXUSR else 0o644)
            for piece in _pieces(blobs, entry.size - file.write(first)):
                digest.update(piece)
                file.write(piece)
    if blobs.read(1) != b"\n" or digest.hexdigest().encode() != entry.id:
        raise Failed(_DAMAGED)


def _pieces(blobs: IO[bytes], left: int) -> Iterator[bytes]:
    while piece := blobs.read(min(left, PIECE_BYTES)):
        left -= len(piece)
        yield piece


def _refused(path: bytes, problem: str) -> Invalid:
    name = printable(path.decode(errors="replace"))
    return Invalid(f"the path {name} in the commit {problem}", hint="push a commit without it")


# --- the cluster's deploy key, and the keys of an SSH server --------------------------------------

SCAN_S = 10


def deploy_key(comment: str) -> tuple[bytes, str]:
    """Return a new private Ed25519 key in OpenSSH's format, and its line for `authorized_keys`."""
    key = Ed25519PrivateKey.generate()
    private = key.private_bytes(
        forms.Encoding.PEM, forms.PrivateFormat.OpenSSH, forms.NoEncryption()
    )
    public = key.public_key().public_bytes(forms.Encoding.OpenSSH, forms.PublicFormat.OpenSSH)
    return private, f"{public.decode()} {printable(comment)}".strip()


async def scan(address: Address) -> str:
    """Return the keys that the server presents, as the text of a `known_hosts` file."""
    work = f"read the SSH keys of {address.host}, port {address.port}"
    words = ["ssh-keyscan", f"-T{SCAN_S}", "-ted25519,ecdsa,rsa", f"-p{address.port}", address.host]
    try:
        with explained(work):
            lines = _lines((await run(words, {}, 2 * SCAN_S)).decode(errors="replace"))
    except Failed:  # ssh-keyscan seldom gives a reason, and old versions succeed without a key
        lines = []
    if not lines:
        raise Unavailable(
            f"cannot {work}: no SSH server answers",
            hint="check the URL, and that the managers can reach the server",
        )
    return "".join(f"{line}\n" for line in sorted(lines))


def fingerprints(known_hosts: str) -> list[str]:
    """Return the fingerprint of each key that `scan` has found, as `ssh-keygen -l` prints it."""
    digests = (hashlib.sha256(b64decode(line.split()[2])).digest() for line in _lines(known_hosts))
    return [f"SHA256:{b64encode(digest).decode().rstrip('=')}" for digest in digests]


def pinned(known_hosts: str, fingerprint: str) -> str:
    """Return only the line of the key with this fingerprint. Raises `Denied` if no key has it."""
    lines = dict(zip(fingerprints(known_hosts), _lines(known_hosts), strict=True))
    if line := lines.get(f"SHA256:{fingerprint.strip().removeprefix('SHA256:').rstrip('=')}"):
        return f"{line}\n"
    raise Denied(
        f"the server has no SSH key with the fingerprint {printable(fingerprint)}",
        details=[f"it presents {line}" for line in lines],
        hint="compare the fingerprints with those that the server's operator publishes",
    )


def _lines(known_hosts: str) -> list[str]:
    return [line for line in known_hosts.split("\n") if line.strip() and not line.startswith("#")]
