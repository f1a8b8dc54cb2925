"""List the classes and enumerations that logs and snapshots may hold, as plain values."""

import json
from collections.abc import Iterator
from enum import Enum
from functools import cache
from pathlib import Path
from typing import Any, get_args

import attrs

from meshswarm.formats.codec import stored_name
from meshswarm.store.commands import Command
from meshswarm.store.rows import Row

RELEASED = ("0.1", "0.2", "0.3", "0.4", "0.5", "0.6")


@cache
def schema_of(release: str) -> Any:
    """Return the `schema()` that was saved of a release."""
    return json.loads((Path(__file__).parents[1] / "store" / f"schema-{release}.json").read_text())


def schema() -> dict[str, Any]:
    """Every class that a command or a row can hold, by name, with its attributes and their defaults
    or its members and their values; and the tables in their order."""
    classes: dict[type, Any] = {}
    for kind in (*get_args(Command), *get_args(Row)):
        _add(kind, classes)
    found = {stored_name(kind): described for kind, described in classes.items()}
    return {
        "classes": dict(sorted(found.items())),
        "commands": sorted(stored_name(kind) for kind in get_args(Command)),
        "tables": [stored_name(kind) for kind in get_args(Row)],
    }


def _add(kind: Any, classes: dict[type, Any]) -> None:
    if not isinstance(kind, type):
        for inner in _inner(kind):
            _add(inner, classes)
    elif kind in classes:
        return
    elif issubclass(kind, Enum):
        classes[kind] = {member.name: member.value for member in kind}
    elif attrs.has(kind):
        attrs.resolve_types(kind)
        fields = attrs.fields(kind)
        classes[kind] = {stored_name(kind, field.name): _default(field.default) for field in fields}
        for field in fields:
            _add(field.type, classes)


def _inner(kind: Any) -> Iterator[Any]:
    yield from get_args(kind)
    if hasattr(kind, "__supertype__"):
        yield kind.__supertype__


def _default(default: Any) -> str:
    """How an attribute that a log leaves out is read."""
    if default is attrs.NOTHING:
        return "required"
    if isinstance(default, attrs.Factory):  # type: ignore[arg-type]  # a class at run time
        return _described(default.factory())
    return _described(default)


def _described(value: object) -> str:
    """The value as `repr` has it, with only the attributes that its class had at first."""
    if not attrs.has(type(value)):
        return repr(value)
    kind = type(value)
    saved = (schema_of(release)["classes"].get(stored_name(kind)) for release in RELEASED)
    names = [stored_name(kind, field.name) for field in attrs.fields(kind)]
    first = next(filter(None, saved), names)
    described = (f"{name}={_described(getattr(value, name))}" for name in names if name in first)
    return f"{stored_name(kind)}({', '.join(described)})"
