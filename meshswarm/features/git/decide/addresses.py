"""Check the address, branch and login of a git source, before a program gets them."""

import re
from urllib.parse import unquote

from attrs import evolve, frozen

from meshswarm.errors import Invalid
from meshswarm.model.git import Login, LoginChange
from meshswarm.model.network import is_loopback

# --- checking an address and a branch's name before a program gets them ---------------------------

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


# --- which parts of a login a source keeps, and which fit its URL ---------------------------------


def is_same_server(one: Address, other: Address) -> bool:
    """Return whether scheme, host and port are equal."""
    return evolve(one, name=other.name) == other


def changed_login(old: Login, before: Address, address: Address, change: LoginChange) -> Login:
    """Return the login for `address`, without new SSH keys. Raises `Invalid`.

    Only the deploy key follows a source to another server, since no server learns its private half.
    """
    _check(address, change)
    if not is_same_server(before, address):
        old = Login(private_key=old.private_key if address.scheme == "ssh" else b"")
    token = change.token or old.token
    if change.user and not token:
        hint = "add --token-file; for SSH, write the user into the URL"
        raise Invalid("--user needs a token", hint=hint)
    return evolve(old, user=change.user or old.user, token=token, ca=change.ca or old.ca)


def _check(address: Address, change: LoginChange) -> None:
    scheme, hint = address.scheme, "use the repository's https:// URL"
    if change.token and scheme == "http" and not is_loopback(address.host):
        raise Invalid("over plain HTTP, others on the network could read the token", hint=hint)
    if change.token and scheme not in ("http", "https"):
        raise Invalid(f"the protocol {scheme} takes no token", hint=hint)
    if change.ca and scheme != "https":
        raise Invalid("--ca-file is only for HTTPS", hint=hint)
    if change.host_key and scheme != "ssh":
        raise Invalid("--host-key is only for SSH", hint="use a URL such as git@HOST:PATH")
    if not (change.user + change.token).isprintable() or ":" in change.user:
        raise Invalid("the token and the user must each be one line, the user without a colon")
    if change.ca and b"-----BEGIN CERTIFICATE-----" not in change.ca:
        raise Invalid("the file of --ca-file has no certificate in PEM format")
