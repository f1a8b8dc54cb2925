"""Fill in configs and secrets that were created with Docker's `--template-driver golang`.

This is the part of Go's `text/template` that has no logic: placeholders, the functions `env`,
`secret` and `config`, strings, comments, and the marks `{{-` and `-}}`.
"""

import json
import re
from collections.abc import Callable, Iterator

from attrs import frozen

from meshswarm.formats import placeholders

MAX_FILLED_BYTES = 5_000_000
"""The largest content that a template may produce. The task of a larger one fails."""

_STRING = rb'"(?:[^"\\\n]|\\.)*"|`[^`]*`'
_ACTION = re.compile(
    rb"\{\{(?P<before>-\s)?\s*+"
    rb"(?:/\*(?s:.*?)\*/|(?P<name>[.\w]++)?\s*+(?P<string>" + _STRING + rb")?)"
    rb"\s*+(?P<after>(?<=\s)-)?\}\}"
)
_FUNCTIONS = ("env", "secret", "config")


class BadTemplate(ValueError):
    """A template that cannot be filled in. The message never quotes it: it may be a secret."""


@frozen
class Lookup:
    """A value that a template asks for."""

    name: str
    """`env`, `secret`, `config`, or one of `placeholders.KNOWN`."""
    argument: str = ""


def check(template: bytes) -> None:
    """Raise `BadTemplate` if the template has an action that is not supported."""
    for _ in _parts(template):
        pass


def filled(template: bytes, value_of: Callable[[Lookup], bytes]) -> bytes:
    """Return the content. Values are not searched for further actions.

    :raises BadTemplate: if an action is not supported, or the content is too large.
    """
    content = bytearray()
    for part in _parts(template):
        content += value_of(part) if isinstance(part, Lookup) else part
        if len(content) > MAX_FILLED_BYTES:
            raise BadTemplate(f"the template produces more than {MAX_FILLED_BYTES:,} bytes")
    return bytes(content)


def _parts(template: bytes) -> Iterator[bytes | Lookup]:
    at, trims = 0, False
    while (start := template.find(b"{{", at)) >= 0:
        action = _ACTION.match(template, start)
        meaning = _meaning(action) if action else None
        if action is None or meaning is None:
            line = template.count(b"\n", 0, start) + 1
            raise BadTemplate(
                f"line {line} of the template has an action that is not supported; use "
                f'env "NAME", secret "TARGET", config "TARGET", {", ".join(placeholders.KNOWN)}'
            )
        text = template[at:start].lstrip() if trims else template[at:start]
        yield text.rstrip() if action["before"] else text
        yield meaning
        at, trims = action.end(), bool(action["after"])
    yield template[at:].lstrip() if trims else template[at:]


def _meaning(action: re.Match[bytes]) -> bytes | Lookup | None:
    """Return the action's text or lookup; None if it is not supported."""
    name, quoted = (action["name"] or b"").decode(), action["string"]
    if quoted is None:
        if name:
            return Lookup(name) if name in placeholders.KNOWN else None
        return b"" if b"/*" in action[0] else None
    try:
        text: str = quoted[1:-1].decode() if quoted.startswith(b"`") else json.loads(quoted)
        encoded = text.encode()
    except ValueError:
        return None
    if name:
        return Lookup(name, text) if name in _FUNCTIONS else None
    return encoded
