"""Read the URL that names an SMTP server and the addresses of a mail.

No error repeats the URL, since it may have a password.
"""

import re
from enum import Enum
from urllib.parse import unquote, urlsplit

from attrs import field, frozen

from meshswarm.errors import Invalid

FORM = "smtp://USER:PASSWORD@HOST?to=ADDRESS"

_ADDRESS = re.compile(r"[\w.!#$%&'*+/=?^`{|}~-]{1,64}@[\w.-]{1,189}", re.ASCII)
_KEYS = frozenset({"to", "from", "tls"})


class MailSecurity(Enum):
    """How the connection to an SMTP server is encrypted. The values are the usual ports."""

    TLS = 465
    STARTTLS = 587
    NONE = 25


@frozen(kw_only=True)
class MailRoute:
    """The server that takes a mail, and the mail's two addresses."""

    host: str
    port: int
    security: MailSecurity
    user: str | None
    password: str | None = field(repr=False)
    sender: str
    recipient: str

    @property
    def shown(self) -> str:
        """Return the recipient and the server, without the login."""
        return f"{self.recipient} via {self.host}"


def mail_route_of(url: str) -> MailRoute:
    """Return the parts of an `smtp://` or `smtps://` URL. Raises `Invalid`."""
    refusal = Invalid(
        "the mail server's URL is not valid",
        hint=f"write it as '{FORM}'; in a password, write % / ? # as %25 %2F %3F %23",
    )
    try:
        parts = urlsplit(url)
        host, port = (parts.hostname or "").encode("idna").decode(), parts.port
    except ValueError:
        raise refusal from None
    # `parse_qsl` would turn the plus of `ops+alerts@example.com` into a space.
    pairs = [pair.partition("=")[::2] for pair in parts.query.split("&") if pair]
    query = {key: unquote(value) for key, value in pairs}
    is_whole = url.isprintable() and parts.path in ("", "/") and not parts.fragment
    if parts.scheme not in ("smtp", "smtps") or not host or port == 0 or not is_whole:
        raise refusal
    if not query.keys() <= _KEYS or query.get("tls", "none") != "none":
        raise refusal
    if len(query) != len(pairs) or not _ADDRESS.fullmatch(query.get("to", "")):
        raise Invalid(
            "the URL must name one recipient, as in `?to=ops@example.com`",
            hint="for several people, use the address of a list, or add a receiver for each",
        )
    user = None if parts.username is None else unquote(parts.username)
    sender = query.get("from", user if user and _ADDRESS.fullmatch(user) else query["to"])
    if not _ADDRESS.fullmatch(sender):
        raise Invalid("`from` is not a mail address", hint="write it as `from=ops@example.com`")
    security = _security(parts.scheme, is_plain="tls" in query, has_login=user is not None)
    return MailRoute(
        host=host,
        port=port or security.value,
        security=security,
        user=user,
        password=None if user is None else unquote(parts.password or ""),
        sender=sender,
        recipient=query["to"],
    )


def _security(scheme: str, *, is_plain: bool, has_login: bool) -> MailSecurity:
    if not is_plain:
        return MailSecurity.TLS if scheme == "smtps" else MailSecurity.STARTTLS
    if has_login or scheme == "smtps":
        raise Invalid(
            "`tls=none` is only for `smtp://` without a login, since others could read a password",
            hint="remove `tls=none`",
        )
    return MailSecurity.NONE
