"""Replace variables in values, as Compose does: `$$ $X ${X}` and `:- - :? ? :+ +`, nested."""

import re
from collections.abc import Callable, Mapping

from attrs import evolve

from meshswarm.compose.diagnostics import Unfit
from meshswarm.compose.source import yaml_source

MAX_NESTING = 20
"""The largest nesting of braces."""

MAX_CHARACTERS = 8 * 1024 * 1024
"""The largest size of all replaced text in one deploy.

Nested variables can multiply each other.
"""

_NAME = re.compile(r"[_a-zA-Z][_a-zA-Z0-9]*")

Decrypt = Callable[[str, bytes], bytes]
"""Returns the plain content of a SOPS file, given its name for errors and its data."""


class Encrypted(str):
    """Stands for the value of a variable that SOPS has encrypted. Its text is not the value."""

    __slots__ = ("file", "opened")

    file: str
    opened: Callable[[Decrypt], Mapping[str, str]]
    """Returns the plain variables of the file."""

    @classmethod
    def of(cls, file: str, opened: Callable[[Decrypt], Mapping[str, str]]) -> Encrypted:
        """Return a stand-in for a variable of this file."""
        made = cls("(encrypted)")
        made.file, made.opened = file, opened
        return made

    def refusal(self, name: str) -> str:
        """Return the error for a use of the variable outside a secret."""
        return (
            f"{name} is encrypted in `{self.file}`, and would be readable here; give the service a "
            f"secret with `environment: {name}`, or leave the variable unencrypted"
        )


class Budget:
    """The amount of text that the variables of one deploy may still produce."""

    def __init__(self) -> None:
        self._left = MAX_CHARACTERS

    def spend(self, characters: int) -> None:
        """Subtract from the budget; raises `Unfit` when it is used up."""
        self._left -= characters
        if self._left < 0:
            raise Unfit(f"variables add up to more than {MAX_CHARACTERS} characters")


class Variables:
    """Variables with their values, and the unset ones that were used."""

    def __init__(
        self, values: Mapping[str, str], budget: Budget, decrypt: Decrypt | None = None
    ) -> None:
        self.values = values
        self.budget = budget
        self.decrypt = decrypt
        self._unset: dict[str, None] = {}

    def get(self, name: str) -> str | None:
        """Return the value of the variable; raises `Unfit` if no spec may have it."""
        value = self.values.get(name)
        if isinstance(value, Encrypted):
            raise Unfit(value.refusal(name))
        if value is not None and not is_clean(value):
            raise Unfit(f"the value of the variable {name} is not valid UTF-8")
        return value

    def expand(self, template: str) -> str:
        """Return `template` with its variables replaced. An unset variable becomes "".

        Raises `Unfit` for a malformed `${`, a missing required variable, or too much text.
        """
        return self._expand(template, 0)

    def take_unset(self) -> tuple[str, ...]:
        """Return the unset variables that were used since the last call."""
        taken, self._unset = tuple(self._unset), {}
        return taken

    def _expand(self, template: str, nesting: int) -> str:
        if nesting > MAX_NESTING:
            raise Unfit(f"variables are nested more than {MAX_NESTING} levels deep")
        parts: list[str] = []
        done = 0
        while (dollar := template.find("$", done)) >= 0:
            parts.append(template[done:dollar])
            if template.startswith("$$", dollar):
                parts.append("$")
                done = dollar + 2
            elif template.startswith("${", dollar):
                done = _closing_brace(template, dollar) + 1
                parts.append(self._braced(template[dollar + 2 : done - 1], nesting))
            elif name := _NAME.match(template, dollar + 1):
                parts.append(self._value(name[0]))
                done = name.end()
            else:
                parts.append("$")
                done = dollar + 1
        parts.append(template[done:])
        return self._counted("".join(parts))

    def _braced(self, body: str, nesting: int) -> str:
        """Return the replacement of `${body}`."""
        name = _NAME.match(body)
        operator = re.compile(r":?[-?+]|\Z").match(body, name.end()) if name else None
        if name is None or operator is None:
            raise _malformed(body + "}")
        value, rest = self.get(name[0]), body[operator.end() :]
        is_given = value is not None and (value != "" or not operator[0].startswith(":"))
        match operator[0][-1:]:
            case "-":
                return self._value(name[0]) if is_given else self._expand(rest, nesting + 1)
            case "+":
                return self._expand(rest, nesting + 1) if is_given else ""
            case "?" if not is_given:
                why = self._expand(rest, nesting + 1)
                raise Unfit(f"needs the variable {name[0]}" + (f": {why}" if why else ""))
            case _:
                return self._value(name[0])

    def _value(self, name: str) -> str:
        value = self.get(name)
        if value is None:
            self._unset[name] = None
        return self._counted(value or "")

    def _counted(self, text: str) -> str:
        self.budget.spend(len(text))
        return text


def _closing_brace(template: str, dollar: int) -> int:
    """Return where the brace after `dollar` closes. Inner braces come in pairs."""
    level = 0
    for found in re.compile("[{}]").finditer(template, dollar):
        level += 1 if found[0] == "{" else -1
        if level == 0:
            return found.start()
    raise _malformed(template[dollar + 2 :])


def _malformed(body: str) -> Unfit:
    shown = "${" + (body if len(body) <= 40 else body[:40] + "…")
    return Unfit(f"`{shown}` names no variable; write `$$` for a dollar sign")


def is_clean(value: str) -> bool:
    """Return whether a process can have this value: without NUL, and encodable."""
    try:
        value.encode()
    except UnicodeEncodeError:
        return False
    return "\0" not in value


# --- a whole file, before it is merged with others ------------------------------------------------


def expanded(node: yaml_source.Node, variables: Variables) -> yaml_source.Node:
    """Return the tree with its variables replaced. Keys are not changed.

    Errors and unset variables are reported later, when the value is read.
    """
    match node:
        case yaml_source.Scalar(value=str() as text) if "$" in text:
            return _scalar(node, text, variables)
        case yaml_source.Scalar():
            return node
        case yaml_source.Sequence(items=items):
            values = tuple(expanded(item, variables) for item in items)
            return node if yaml_source.is_same(values, items) else evolve(node, items=values)
        case yaml_source.Mapping(entries=entries):
            named = tuple(
                yaml_source.with_value(entry, expanded(entry.value, variables)) for entry in entries
            )
            return node if yaml_source.is_same(named, entries) else evolve(node, entries=named)


def _scalar(node: yaml_source.Scalar, text: str, variables: Variables) -> yaml_source.Scalar:
    try:
        value, error = variables.expand(text), ""
    except Unfit as unfit:
        value, error = "", str(unfit)
    return evolve(node, value=value, error=error, unset=variables.take_unset())
