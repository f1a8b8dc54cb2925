"""Read the URL or command of a receiver. No error repeats the text, which may be a secret."""

import base64
import shlex
from urllib.parse import quote, unquote_to_bytes, urlsplit

from attrs import field, frozen

from meshswarm.errors import Invalid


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
    )


def words_of(command: str) -> list[str]:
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
            hint="""put it into a script, or name a shell: --command "sh -c '...'" """.rstrip(),
        )
    if "/" in words[0] and not words[0].startswith("/"):
        raise Invalid(
            "the command's program has a relative path",
            hint="give its absolute path; it must exist on every manager",
        )
    return words
