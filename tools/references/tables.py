"""Describe the tables of the state and their rows, from the annotations and docstrings."""

import inspect
import re
from collections.abc import Iterator
from enum import Enum
from operator import attrgetter
from types import NoneType, UnionType
from typing import Any, Union, get_args, get_origin, get_type_hints

import attrs

from meshswarm.cluster.clients.needs import TABLE_NEEDS
from meshswarm.formats.codec import stored_name
from meshswarm.store import rows
from meshswarm.store.view import Table, View
from tools.references.source import fields_of


def markdown() -> str:
    """Return the list of tables, and a section for each class that their rows contain."""
    hints, notes = get_type_hints(View, localns=vars(rows)), fields_of(View)
    lines = ["## All tables", "", "| Table | Role | Content |", "| --- | --- | --- |"]
    classes: dict[str, type] = {}
    for table in sorted(Table, key=lambda table: table.value):
        hint = hints[table.value]
        row = next(_classes_in(hint))
        role = TABLE_NEEDS[table].role.value if table in TABLE_NEEDS else "view"
        lines.append(_row(f"`{table.value}`", role, f"A {_type(hint)}. {notes[table.value]}"))
        _collect(row, classes)
    lines += ["", "## Rows and their parts"]
    for name, cls in sorted(classes.items()):
        lines += ["", f"### {name}", "", *_section(cls)]
    return "\n".join(lines)


def _classes_in(hint: Any) -> Iterator[type]:
    if get_origin(hint) is not None:
        for argument in get_args(hint):
            yield from _classes_in(argument)
    elif isinstance(hint, type) and (attrs.has(hint) or issubclass(hint, Enum)):
        yield hint


def _fields(cls: type) -> dict[str, Any]:
    """Return the public fields with their types. An enumeration has no fields."""
    if not attrs.has(cls):
        return {}
    hints = get_type_hints(cls)
    return {name: hints[name] for name in attrs.fields_dict(cls) if not name.startswith("_")}


def _collect(cls: type, found: dict[str, type]) -> None:
    if (name := stored_name(cls)) in found:
        assert found[name] is cls, f"{cls} and {found[name]} need two headings"
        return
    found[name] = cls
    for hint in _fields(cls).values():
        for part in _classes_in(hint):
            _collect(part, found)


def _section(cls: type) -> Iterator[str]:
    as_other = "" if stored_name(cls) == cls.__name__ else f" as `{cls.__name__}`"
    yield f"{_summary(cls)} Defined in `{cls.__module__}`{as_other}."
    yield ""
    if issubclass(cls, Enum):
        yield f"Members: {', '.join(f'`{member.name}`' for member in cls)}."
        return
    texts = fields_of(cls)
    for name, hint in _fields(cls).items():
        yield f"- `{stored_name(cls, name)}`: {_type(hint)}. {texts.get(name, '')}".rstrip()
    for name, member in vars(cls).items():
        if isinstance(member, property) and name.startswith("is_") and not _is_stored(member):
            text = re.sub("^Return w", "W", _summary(member))
            yield f"- `{stored_name(cls, name)}`: bool. {text}".rstrip()


def _is_stored(member: property) -> bool:
    """Return whether `stored_as` has added the property, as a second name of an attribute."""
    return isinstance(member.fget, attrgetter)


def _summary(documented: object) -> str:
    return " ".join((inspect.getdoc(documented) or "").partition("\n\n")[0].split())


def _type(hint: Any) -> str:
    """Return a type in words, with links to the sections of its classes."""
    origin, arguments = get_origin(hint), get_args(hint)
    if origin is None:
        if list(_classes_in(hint)):
            return f"[{stored_name(hint)}](#{stored_name(hint).lower()})"
        return "None" if hint is NoneType else getattr(hint, "__name__", repr(hint))
    parts = [_type(argument) for argument in arguments if argument is not ...]
    if origin in (Union, UnionType):
        return " or ".join(parts)
    if hasattr(origin, "keys"):
        return f"map from {parts[0]} to {parts[1]}"
    return f"{origin.__name__} of {', '.join(parts)}"


def _row(*cells: str) -> str:
    return "| " + " | ".join(cell.strip().replace("|", "\\|") for cell in cells) + " |"
