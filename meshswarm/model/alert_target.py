"""Read the URL or command of a receiver. No error repeats the text, which may be a secret."""

import base64
import re
import shlex
from enum import Enum
from urllib.parse import quote, unquote_to_bytes, urlsplit

from attrs import field, frozen

from meshswarm.errors import Invalid


class Payload(Enum):
    """The form in which a webhook gets its messages."""

    JSON = "json"
    SLACK = "slack"
    DISCORD = "discord"
    TEAMS = "teams"
    NTFY = "ntfy"


_USUAL_URLS = {
    Payload.SLACK: r"hooks\.slack\.com/services/.*|.*/api/(v\d+/)?webhooks/\d+/[^/]+/slack(\?.*)?",
    Payload.DISCORD: r"(\w+\.)?discord(app)?\.com/api/(v\d+/)?webhooks/.*",
    Payload.TEAMS: r"[^/]+\.(api\.powerplatform\.com|webhook\.office\.com)/.*",
    Payload.NTFY: r"ntfy\.sh/(?!.*[?&](tpl|template)=).*",
}
"""The hosts and paths by which chats are recognised. The first match decides."""

_PAYLOAD = "#payload="
"""Names the payload at the end of a stored URL."""


@frozen(kw_only=True)
class Webhook:
    """The parts of a webhook's URL."""

    is_secure: bool
    host: str
    port: int
    authority: str
    """`HOST[:PORT]`, as the header `Host` has it."""
    path: str = field(repr=False)
    """The path with the query."""
    authorization: str = field(repr=False)
    """The header for the URL's user and password; empty if it has none."""
    payload: Payload = Payload.JSON

    @property
    def shown(self) -> str:
        """Return the URL without its login, path and query."""
        return f"{'https' if self.is_secure else 'http'}://{self.authority}"


def webhook_of(url: str) -> Webhook:
    """Return the parts of an HTTP or HTTPS URL. Raises `Invalid`."""
    refusal = Invalid("the webhook is not a valid URL", hint="write it as https://HOST/PATH")
    try:
        parts = urlsplit(url)
        host, port = (parts.hostname or "").encode("idna").decode(), parts.port
    except ValueError:
        raise refusal from None
    is_text = url.isprintable() and " " not in url
    if parts.scheme not in ("http", "https") or not host or port == 0 or not is_text:
        raise refusal
    login = unquote_to_bytes(f"{parts.username}:{parts.password or ''}")
    path = (parts.path or "/") + (f"?{parts.query}" if parts.query else "")
    return Webhook(
        is_secure=parts.scheme == "https",
        host=host,
        port=port or (443 if parts.scheme == "https" else 80),
        authority=(f"[{host}]" if ":" in host else host) + (f":{port}" if port else ""),
        path=quote(path, safe="%/?:@!$&'()*+,;=[]"),
        authorization="" if parts.username is None else f"Basic {base64.b64encode(login).decode()}",
        payload=next(
            (payload for payload in Payload if url.endswith(_PAYLOAD + payload.value)), Payload.JSON
        ),
    )


def with_payload(url: str, payload: Payload | None) -> str:
    """Return the URL to store for this payload, or else for that of the chat to which it leads.

    :raises Invalid: if it is not a valid URL.
    """
    webhook = webhook_of(url)
    usual = (
        k for k, form in _USUAL_URLS.items() if re.fullmatch(form, webhook.host + webhook.path)
    )
    payload = payload or next(usual, webhook.payload)
    return url if payload is webhook.payload else url + _PAYLOAD + payload.value


def words_of(command: str, option: str = "--command") -> list[str]:
    """Split a command into words as a shell would, but expand nothing. Raises `Invalid`."""
    try:
        command.encode()
        words = shlex.split(command)
    except UnicodeError:
        raise Invalid("the command is not UTF-8 text") from None
    except ValueError as error:
        raise Invalid(f"the command cannot be read: {str(error).lower()}") from None
    if not words or not words[0] or "\0" in command:
        raise Invalid("the command is empty, or has a NUL character")
    if "=" in words[0] or {"|", ">", ">>", "<", "&&", "||", ";"}.intersection(words):
        raise Invalid(
            "the command has a pipe, redirection or variable, but runs without a shell",
            hint=f"put it into a script, or name a shell: {option} \"sh -c '...'\"",
        )
    if "/" in words[0] and not words[0].startswith("/"):
        raise Invalid(
            "the command's program has a relative path",
            hint="give its absolute path; it must exist on every manager",
        )
    return words
