"""Fill in Swarm's placeholders in strings: `{{.Task.Slot}}`, `{{.Node.Hostname}}` and others.

Docker replaces them for each task, in the environment, hostname and mounts ("Create services using
templates", docs.docker.com/reference/cli/docker/service/create). A placeholder that does not begin
with `.Service`, `.Node` or `.Task` is meant for the program in the container and stays as it is,
like in Compose. `{{"{{"}}` stands for two braces.
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping

from attrs import frozen

SERVICE = (".Service.ID", ".Service.Name")
NODE = (".Node.ID", ".Node.Hostname", ".Node.Platform.OS", ".Node.Platform.Architecture")
TASK = (".Task.ID", ".Task.Name", ".Task.Slot")
KNOWN = (*SERVICE, *NODE, *TASK)
"""The placeholders that have a value for each task."""

LABELS = ".Service.Labels"
"""The placeholder for the service's labels, filled in by the deploy.

A single label is `index .Service.Labels "NAME"`.
"""

_ANY = re.compile(r"\{\{\s*(.*?)\s*\}\}", re.DOTALL)
_OURS = re.compile(r"\.(Service|Node|Task)\b.*", re.DOTALL)
_LABEL = re.compile(r'index\s+\.Service\.Labels\s+"([^"]*)"')
_BRACES = '"{{"'


class UnknownPlaceholder(ValueError):
    """A placeholder that has no value. The message names it."""


def check(text: str) -> None:
    """Raise `UnknownPlaceholder` if the string has a placeholder without a value."""
    _replaced(text, lambda name: "", label="")


def filled(text: str, values: Mapping[str, str]) -> str:
    """Return the string with these values, which are named as in `KNOWN`.

    :raises UnknownPlaceholder: if the string has another placeholder.
    """
    return _replaced(text, lambda name: values[name], label=None)


def partly_filled(text: str, values: Mapping[str, str]) -> str:
    """Return the string with these values. All other placeholders stay."""
    return _ANY.sub(lambda found: values.get(found[1], found[0]), text)


def differs_by_task(text: str) -> bool:
    """Return whether each task of a service gets another string."""
    return any(found[1] in TASK for found in _ANY.finditer(text))


def differs_by_node(text: str) -> bool:
    """Return whether the string depends on a task's node."""
    return any(found[1] in NODE for found in _ANY.finditer(text))


def with_labels(text: str, labels: Mapping[str, str]) -> str:
    """Return the string with the service's labels filled in. Other placeholders stay."""
    listed = " ".join(f"{name}:{value}" for name, value in sorted(labels.items()))

    def put_in(found: re.Match[str]) -> str:
        if label := _LABEL.fullmatch(found[1]):
            return labels.get(label[1], "")
        return f"map[{listed}]" if found[1] == LABELS else found[0]

    return _ANY.sub(put_in, text)


def _replaced(text: str, value_of: Callable[[str], str], *, label: str | None) -> str:
    def put_in(found: re.Match[str]) -> str:
        name = found[1]
        if name in KNOWN:
            return value_of(name)
        if name == _BRACES:
            return "{{"
        if name == LABELS or _LABEL.fullmatch(name):
            if label is None:
                raise UnknownPlaceholder(f"only `meshswarm up` fills in `{found[0]:.80}`")
            return label
        if _OURS.fullmatch(name):
            known = ", ".join([*KNOWN, LABELS])
            raise UnknownPlaceholder(
                f"there is no placeholder `{found[0]:.80}`, only {known}; "
                f'for the text itself write {{{{"{{{{"}}}} in place of the first two braces'
            )
        return found[0]

    return _ANY.sub(put_in, text) if "{{" in text else text


# --- configs and secrets that were created with Docker's `--template-driver golang` ---------------
# This is the part of Go's `text/template` that has no logic: placeholders, the functions `env`,
# `secret` and `config`, strings, comments, and the marks `{{-` and `-}}`.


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


def check_template(template: bytes) -> None:
    """Raise `BadTemplate` if the template has an action that is not supported."""
    for _ in _parts(template):
        pass


def filled_template(template: bytes, value_of: Callable[[Lookup], bytes]) -> bytes:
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
                f'env "NAME", secret "TARGET", config "TARGET", {", ".join(KNOWN)}'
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
            return Lookup(name) if name in KNOWN else None
        return b"" if b"/*" in action[0] else None
    try:
        text: str = quoted[1:-1].decode() if quoted.startswith(b"`") else json.loads(quoted)
        encoded = text.encode()
    except ValueError:
        return None
    if name:
        return Lookup(name, text) if name in _FUNCTIONS else None
    return encoded
