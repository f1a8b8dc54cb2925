"""Put git's complaints into words that stay the same for as long as their cause lasts."""

import re
from collections.abc import Sequence

from meshswarm.errors import Denied, Invalid, MeshswarmError, NotFound, Unavailable
from meshswarm.features.git.program import bounded
from meshswarm.formats.plain_text import plain_line
from meshswarm.formats.text_codes import KEY_REFUSED, PUSH_BRANCH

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
        limit = bounded.MAX_MEMORY_BYTES >> 20
        return Invalid(f"git needs more than {limit} MiB of memory for {url}", hint=SMALLER)
    hints = (hint for pattern, hint in _HINTS.items() if re.search(pattern, said))
    hint = next(hints, f"try `git ls-remote {url}` on the leader")
    return Unavailable(f"cannot read {url}: {quote(shown)}", hint=hint)
