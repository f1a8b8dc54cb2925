"""Define the calls with which admins ask a manager for the logins and keys of git sources."""

from attrs import field, frozen

LOGIN, KEYS, PORT = "git.login", "git.keys", "git.port"

HOOKS = "/hooks/git/"
"""With a source's name, the path of its webhook."""

MAX_TOKEN_BYTES, MAX_CA_BYTES = 8 << 10, 64 << 10


@frozen(kw_only=True)
class LoginChange:
    """The parts of a source's login that a user gives. Empty parts stay as they are."""

    user: str = ""
    token: str = field(default="", repr=False)
    ca: bytes = b""
    host_key: str = ""


@frozen(kw_only=True)
class LoginRequest:
    """Asks for the sealed login with which a source, new or not, would read `url`."""

    source: str
    url: str
    change: LoginChange


@frozen(kw_only=True)
class Keys:
    """The cluster's public key for SOPS, and the secret of a source's webhook."""

    age_recipient: str
    webhook_secret: str = field(default="", repr=False)


@frozen(kw_only=True)
class HookPort:
    """Where a manager takes webhooks."""

    origin: str = ""
    """`https://HOST:PORT`, with `http` on loopback; empty if the manager has no HTTP port."""
    has_cert_file: bool = False
