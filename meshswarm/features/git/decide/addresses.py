"""Check the address of a repository and the name of a branch, before a program gets them."""

import re
from urllib.parse import unquote

from attrs import frozen

from meshswarm.errors import Invalid

PORTS = {"http": 80, "https": 443, "git": 9418, "ssh": 22}
MAX_URL, MAX_BRANCH = 1000, 200

_SERVER = r"(?:\w[\w.+-]*@)?(?P<host>\w[\w.-]*|\[[0-9a-fA-F.]*:[0-9a-fA-F:.]+\])"
# git decodes a URL first, and would then take a name in square brackets for the host.
_PATH = r"(?P<path>(?!-)(?:[\w.~/+=,@-]|%(?!7[fF]|5[bB])[2-9a-fA-F][0-9a-fA-F])+)"
_URL = re.compile(rf"(?P<scheme>https?|git|ssh)://{_SERVER}(?::(?P<port>\d+))?/{_PATH}", re.ASCII)
_LIKE_SCP = re.compile(rf"(?!(?i:file|https?|ssh):){_SERVER}:(?!//){_PATH}", re.ASCII)
_WITH_LOGIN = re.compile(r"(https?|git)://[^/]*@|(ssh://)?[^/@]*:[^/@]*@")
_NOT_IN_BRANCH = re.compile(r"[ ~^:?*\[\\]|\.\.|@\{|//|/\.|^[-./]|[./]$|\.lock(/|$)|^(@|HEAD)$")


@frozen(kw_only=True)
class Address:
    """The parts of a repository's URL."""

    scheme: str
    host: str
    port: int
    name: str
    """The last part of the path, without `.git`."""


def parsed(url: str) -> Address:
    """Return the parts of the URL, or raise `Invalid`. No error quotes it: it may hold a token."""
    if len(url) > MAX_URL:
        raise Invalid(f"the URL of the repository has more than {MAX_URL} characters")
    if _WITH_LOGIN.match(url):
        raise Invalid(
            "the URL of the repository must not contain a login",
            hint="remove the part before the @, and give the login with --token-file and --user",
        )
    if found := _URL.fullmatch(url) or _LIKE_SCP.fullmatch(url):
        parts = found.groupdict()
        scheme = parts.get("scheme", "ssh")
        port = int(parts.get("port") or PORTS[scheme])
        name = parts["path"].rstrip("/").removesuffix(".git").rstrip("/").rpartition("/")[2]
        if name.strip(".") and 0 < port < 1 << 16:
            host = parts["host"].strip("[]").lower()
            return Address(scheme=scheme, host=host, port=port, name=unquote(name))
    raise Invalid(
        "the URL does not name a repository on a git server",
        hint="write https://HOST/PATH, USER@HOST:PATH, ssh://USER@HOST:PORT/PATH or git://HOST/PATH",
    )


def check_branch(name: str) -> None:
    """Raise `Invalid` unless the name is printable and follows git-check-ref-format(1)."""
    if not 0 < len(name) <= MAX_BRANCH or not name.isprintable() or _NOT_IN_BRANCH.search(name):
        raise Invalid(
            f"{name[:MAX_BRANCH]!r} is not a valid name of a branch",
            hint="`git branch --remotes` lists the branches",
        )
