"""Turn frozen values into those of JSON."""

from enum import Enum

import attrs

from meshswarm.formats.codec import stored_name
from meshswarm.model.task import DesiredState, TaskState


def plain(value: object) -> object:
    """Return a frozen value as JSON has it: attributes by their stored names, states as words."""
    match value:
        case DesiredState() | TaskState():
            return value.label
        case Enum():
            return value.value
        case tuple() | list():
            return [plain(item) for item in value]
        case dict():
            return {str(key): plain(item) for key, item in value.items()}
        case _ if attrs.has(type(value)):
            names = [field.name for field in attrs.fields(type(value))]  # type: ignore[arg-type]
            return {stored_name(type(value), name): plain(getattr(value, name)) for name in names}
        case _:
            return value


def without_defaults(value: object) -> object:
    """Return `plain(value)` without the attributes that have their defaults."""
    if isinstance(value, tuple):
        return [without_defaults(item) for item in value]
    kind = type(value)
    if not attrs.has(kind):
        return plain(value)
    shown = {}
    for field in attrs.fields(kind):
        part = getattr(value, field.name)
        if part != field.default and (inner := without_defaults(part)) != {}:
            shown[stored_name(kind, field.name)] = inner
    return shown
