"""Encode and decode the commands of a batch or group."""

from collections.abc import Callable, Mapping, Sequence
from functools import cache
from itertools import groupby
from typing import Any, get_args, get_type_hints

from meshswarm.formats import codec

Maker = Callable[[Mapping[str, Sequence[Any]]], list[Any] | None]
"""Makes commands of one class from the values of each attribute, or returns None if it cannot."""

Makers = Mapping[type, Maker]
"""The makers of classes whose commands come by the hundred. They are faster than the
constructors."""


def write_commands(commands: Sequence[Any]) -> list[Any]:
    """Return the commands of a batch or group as maps.

    Neighbouring commands of one class become one item, which is read in a third of the time: [class
    name, {attribute: [value of the first command, value of the second, ...], ...}].
    """
    plain: list[Any] = []
    for kind, some in groupby(commands, type):
        maps = list(map(codec.unstructurer(kind), some))
        if len(maps) > 1 and len(set(map(tuple, maps))) == 1:  # all have the same attributes
            columns = {name: [written[name] for written in maps] for name in maps[0]}
            plain.append([codec.stored_name(kind), columns])
        else:
            plain += [{codec.TAG: codec.stored_name(kind), **written} for written in maps]
    return plain


def _read_commands(plain: Any, member: Any, makers: Makers) -> tuple[Any, ...]:
    """Return the commands that `write_commands` wrote."""
    if type(plain) is not list:
        raise TypeError(f"not a list: {plain!r:.100}")
    read: list[Any] = []
    for item in plain:
        if type(item) is list:
            name, columns = item
            kind = _by_stored_name(member)[name]
            read += _read_columns(kind, columns, makers.get(kind))
        else:
            read.append(codec.structure(item, member))
    return tuple(read)


def _read_columns(kind: type, columns: Any, make: Maker | None) -> list[Any]:
    if not columns or not all(type(column) is list and column for column in columns.values()):
        raise TypeError(f"not the values of commands: {columns!r:.100}")
    read = {}
    for stored, column in columns.items():
        name, type_ = _attributes_of(kind)[stored]
        read[name] = _read_column(column, type_)
    if make is not None and (made := make(read)) is not None:
        return made
    return [kind(**dict(zip(read, row, strict=True))) for row in zip(*read.values(), strict=True)]


def _read_column(column: list[Any], type_: Any) -> Sequence[Any]:
    if type_ in (str, bytes) and set(map(type, column)) == {type_}:
        return column
    read: tuple[Any, ...] = codec.structure(column, tuple[type_, ...])
    return read


@cache
def _by_stored_name(union: Any) -> dict[str, type]:
    return {codec.stored_name(kind): kind for kind in get_args(union)}


@cache
def _attributes_of(kind: type) -> dict[str, tuple[str, Any]]:
    """Return the name and the type of each attribute, by its stored name."""
    hints = get_type_hints(kind).items()
    return {codec.stored_name(kind, name): (name, type_) for name, type_ in hints}


def register_sequence(member: Any, makers: Makers) -> None:
    """Register `write_commands` as the encoder of `Sequence[member]`. `member` is a registered
    union of commands."""
    codec.hook_for(
        Sequence[member],
        structure=lambda plain: _read_commands(plain, member, makers),
        unstructure=write_commands,
    )
