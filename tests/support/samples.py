"""A value of any class of the model or the commands, so that a new one needs no example."""

import types
import typing
from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Any

import attrs

from meshswarm.model.network import DEFAULT_POOL, Network


def sample(kind: Any) -> Any:
    """The least value of this type: empty, 1 or the first, and only fields without a default."""
    origin, arguments = typing.get_origin(kind), typing.get_args(kind)
    if isinstance(kind, typing.NewType):
        return sample(kind.__supertype__)
    if origin in (typing.Union, types.UnionType):
        return None if type(None) in arguments else sample(arguments[0])
    if kind is Network:  # it checks its pool
        return Network(name="x", pool=DEFAULT_POOL, number=1, mtu=1)
    if attrs.has(kind):
        hints = typing.get_type_hints(kind)
        needed = [each for each in attrs.fields(kind) if each.default is attrs.NOTHING]
        return kind(**{each.alias: sample(hints[each.name]) for each in needed})
    if isinstance(kind, type) and issubclass(kind, Enum):
        return next(iter(kind))
    if origin is not None:
        return {} if issubclass(origin, Mapping) else ()
    return {str: "x", int: 1, bool: False, float: 1.0, bytes: b"x", Sequence: ()}[kind]
