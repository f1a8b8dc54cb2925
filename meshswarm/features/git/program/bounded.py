"""Run git's programs within limits, and put their complaints into words.

A program has limits on its time, memory, files and output, and leaves no process behind.
"""

import asyncio
import os
import re
import shutil
from collections.abc import AsyncIterator, Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import asynccontextmanager, contextmanager, suppress
from functools import partial
from typing import IO

from meshswarm.cluster.outbound.command import Tail, kill, running
from meshswarm.errors import Denied, Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.formats.text_codes import KEY_REFUSED, PUSH_BRANCH
from meshswarm.formats.wording import plain_line
from meshswarm.model.oom_scores import EXPENDABLE

STALL_S = 60.0
"""How long a download may report no progress."""

MAX_DOWNLOAD_BYTES = 512 << 20
"""The limit for each file that a program writes. git stores a download as one file."""

MAX_MEMORY_BYTES = 1 << 30
MAX_OUTPUT_BYTES = 16 << 20
KEPT_BYTES = 8 << 10
"""How much of the end of the standard error is kept."""

_PASSED_ON = re.compile(r"PATH|SSL_CERT_(FILE|DIR)|(?i:(https?|all|no)_proxy)")
_SSH = "openssh-client (with dnf: openssh-clients)"
_PACKAGES = {"git": "git", "ssh": _SSH, "ssh-keyscan": _SSH, "setpriv": "util-linux"}


class Failed(Exception):
    """A program has failed. The argument is the raw end of its standard error."""


@contextmanager
def explained(work: str) -> Iterator[None]:
    """Raise `Unavailable` for a timeout or an error of the system. `work` follows "cannot"."""
    try:
        yield
    except TimeoutError as error:
        hint = "check that the server answers, and that the managers can reach it"
        raise Unavailable(f"cannot {work}: {error}", hint=hint) from error
    except OSError as error:
        hint = "check the leader's disk and memory"
        raise Unavailable(f"cannot {work}: {error.strerror}", hint=hint) from error


def require(*programs: str) -> None:
    """Raise `Unavailable` if one of the programs is not installed."""
    for program in programs:
        if shutil.which(program) is None:
            raise Unavailable(
                f"the program {program} is missing on the leader",
                hint=f"install the package {_PACKAGES[program]} on every manager",
            )


async def in_thread[T](work: Callable[[], T], stop: Callable[[], None] = lambda: None) -> T:
    """Return the result of blocking work. A cancelled call calls `stop`, and awaits the work's end.

    The work gets a thread of its own, so that servers that hang cannot use up the loop's threads.
    """
    threads = ThreadPoolExecutor(1, "git")
    done = asyncio.wrap_future(threads.submit(work))
    threads.shutdown(wait=False)
    try:
        await asyncio.wait([done])
    except asyncio.CancelledError:
        stop()
        while not done.done():
            with suppress(asyncio.CancelledError):
                await asyncio.wait([done])
        done.exception()  # a failure of stopped work is expected
        raise
    return done.result()


def whole_output(output: IO[bytes]) -> bytes:
    """Read to the end, or raise `Invalid` beyond `MAX_OUTPUT_BYTES`."""
    if len(content := output.read(MAX_OUTPUT_BYTES + 1)) > MAX_OUTPUT_BYTES:
        raise Invalid(f"the repository lists more than {MAX_OUTPUT_BYTES >> 20} MiB of names")
    return content


async def run(
    words: Sequence[str],
    variables: Mapping[str, str],
    limit_s: float,
    *,
    given: bytes = b"",
    read: Callable[[IO[bytes]], bytes] = whole_output,
    has_progress: bool = False,
) -> bytes:
    """Run a program with `given` as its input, and return what `read` makes of its output.

    `read` runs in a thread. Raises `Failed`, `TimeoutError`, `OSError` and the errors of `read`.
    """
    require(words[0], "setpriv")
    passed_on = {name: text for name, text in os.environ.items() if _PASSED_ON.fullmatch(name)}
    variables = {**passed_on, "HOME": os.devnull, "LC_ALL": "C", **variables}
    # `timeout` ends the whole group if this process is killed.
    guard = f"setpriv --pdeathsig TERM timeout -k 2 {limit_s + 10:.0f} nice"
    limits = f"prlimit --core=0 --fsize={MAX_DOWNLOAD_BYTES} --data={MAX_MEMORY_BYTES}"
    command, errors = [*guard.split(), *limits.split(), *words], Tail(KEPT_BYTES)
    ours, theirs = os.pipe()
    with os.fdopen(ours, "rb") as printed, os.fdopen(theirs, "wb") as stdout:
        async with (
            _time_limit(limit_s, errors if has_progress else None),
            running(
                command, given, errors, oom_score=EXPENDABLE, stdout=stdout, env=variables, cwd="/"
            ) as process,
        ):
            stdout.close()
            output = await in_thread(partial(read, printed), partial(kill, process))
    kill(process)  # its children
    said = errors.data
    if len(said) == KEPT_BYTES:  # the first line is incomplete
        said = b"\n".join(said.splitlines()[1:])
    if code := process.returncode:
        raise Failed(said.decode(errors="replace") or f"{words[0]} ended with code {code}")
    return output


@asynccontextmanager
async def _time_limit(limit_s: float, progress: Tail | None) -> AsyncIterator[None]:
    clock, stall = asyncio.get_running_loop().time, asyncio.timeout(STALL_S if progress else None)
    if progress is not None:
        progress.on_more = lambda: None if stall.expired() else stall.reschedule(clock() + STALL_S)
    try:
        async with asyncio.timeout(limit_s), stall:
            yield
    except TimeoutError:
        if stall.expired():
            raise TimeoutError(f"it made no progress for {STALL_S:g} s") from None
        raise TimeoutError(f"it took more than {limit_s:g} s") from None


# --- complaints, in words that stay the same for as long as their cause lasts ---------------------

QUOTED = 200
SMALLER = "keep large files in images or volumes, or the stacks in a repository of their own"
REDIRECTED = re.compile(r"returned error: 30\d")

_NOISE = re.compile(
    r"(remote: )?(\w+ (objects|deltas):|Total \d)|(remote:|error:)?\W*$|warning:|hint:|From "
    r"|fatal: unable to connect to \S+:$"  # the reason is in the next line
)
_VARYING = re.compile(
    r"^(fatal|error): (unable to access '\S*': )?| after \d+ ms|tmp_\w+|^.*errno="
)
_REFUSED = r"could not read (Username|Password)|Authentication failed|returned error: 40[13]"
_ABSENT = (
    r"(?i)repository ('\S*' )?not (found|exported)|does not appear to be a git repository"
    r"|looking for could not be found|cannot find repository|no such repository"
)
_HINTS = {
    REDIRECTED.pattern: "a token follows no redirect, so give the new URL to `meshswarm git add`",
    "certificate": "if the server has an authority of its own, give its certificate with --ca-file",
    "dumb http": "the server sends only static files; use SSH, or serve it with git-http-backend",
}


def printable(text: str) -> str:
    """Return the beginning of the text as one printable line."""
    return "".join(filter(str.isprintable, plain_line(text)))[:QUOTED]


def quote(said: str) -> str:
    """Return the first line that is not a report of progress."""
    lines = (line for line in map(plain_line, said.splitlines()) if not _NOISE.match(line))
    return printable(_VARYING.sub("", next(lines, "no reason was given")))


def no_branch(url: str, branch: str) -> NotFound:
    """Return the error for a missing branch. An empty name stands for the default branch."""
    problem = f"has no branch {branch}" if branch else "is empty or has no default branch"
    return NotFound(f"{url} {problem}", hint=PUSH_BRANCH)


def failure(said: str, url: str, hidden: Sequence[str] = ()) -> MeshswarmError:
    """Return the error for git's standard error. It leaves out the secrets in `hidden`."""
    shown = said
    for secret in hidden:
        shown = shown.replace(secret, "...")
    if "Host key verification failed" in said:
        return Denied(
            f"the SSH key of the server of {url} has changed or is unknown",
            hint="if you trust the new key, give it to `meshswarm git add` with --host-key",
        )
    if "Permission denied (" in said or "is not authorized to read" in said:
        return Denied(
            f"{url} {KEY_REFUSED}",
            hint="add it to the repository's deploy keys; `meshswarm git keys SOURCE` prints it",
        )
    if re.search(_REFUSED, said):
        return Denied(
            f"{url} refuses access without a valid token",
            details=[quote(shown)] if "error: 403" in said else (),
            hint="check the URL, and give a token that may read the repository with --token-file; "
            "Bitbucket's tokens and GitLab's deploy tokens also need --user",
        )
    if found := re.search(r"(?m)^fatal: couldn't find remote ref refs/heads/(\S+)", said):
        return no_branch(url, printable(found[1]))
    if re.search(_ABSENT, said):
        return NotFound(
            f"there is no repository at {url}",
            hint="check the URL; servers also hide a repository from a login that may not read it",
        )
    if re.search(r"not our ref|unadvertised object", said):
        return NotFound(f"{url} no longer has the commit", hint="run `meshswarm git sync`")
    if re.search(r"(?m)^fatal: Out of memory", said):
        limit = MAX_MEMORY_BYTES >> 20
        return Invalid(f"git needs more than {limit} MiB of memory for {url}", hint=SMALLER)
    hints = (hint for pattern, hint in _HINTS.items() if re.search(pattern, said))
    hint = next(hints, f"try `git ls-remote {url}` on the leader")
    return Unavailable(f"cannot read {url}: {quote(shown)}", hint=hint)
