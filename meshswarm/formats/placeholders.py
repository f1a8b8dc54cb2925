"""Fill in Swarm's placeholders in strings: `{{.Task.Slot}}`, `{{.Node.Hostname}}` and others.

Docker replaces them for each task, in the environment, hostname and mounts ("Create services using
templates", docs.docker.com/reference/cli/docker/service/create). A placeholder that does not begin
with `.Service`, `.Node` or `.Task` is meant for the program in the container and stays as it is,
like in Compose. `{{"{{"}}` stands for two braces.
"""

import re
from collections.abc import Callable, Mapping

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
