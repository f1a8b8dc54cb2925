"""The shapes of attribute values: each reads a cursor and returns a Python value.

The shapes of whole mappings (`section`, `names_of`) look up their keys in the attribute table, so
there is no second list of attributes.
"""

import difflib
import posixpath
import re
from collections.abc import Callable, Mapping
from enum import Enum
from typing import Any

from attrs import frozen

from meshswarm.compose.attributes import parse_text
from meshswarm.compose.attributes.located_value import Cursor, Section, Shape
from meshswarm.compose.attributes.notation import Attribute, Support
from meshswarm.compose.convert import placeholders
from meshswarm.compose.diagnostics import NotRunnable, Unfit
from meshswarm.compose.source import yaml_source
from meshswarm.formats.wording import listed

RESERVED_LABELS = "io.meshswarm."
"""The beginning of labels that are reserved for the agent."""

_BOOLEANS = {
    **dict.fromkeys(("true", "t", "1", "yes", "y", "on"), True),
    **dict.fromkeys(("false", "f", "0", "no", "n", "off"), False),
}
_UNKNOWN_TO_COMPOSE = ("t", "T", "1", "f", "F", "0")
_NAME = re.compile(r"[a-zA-Z0-9._-]+")


# --- single values ------------------------------------------------------------------------------


def text(cursor: Cursor) -> str:
    """Read a string. Numbers and booleans must be quoted, as in Compose."""
    value = cursor.scalar()
    if not isinstance(value, str):
        raise Unfit(f"must be a string, not {cursor.kind}; quote it")
    return value


def optional_text(cursor: Cursor) -> str | None:
    """Read a string, or return None if it is empty."""
    return text(cursor) or None


def flag(cursor: Cursor) -> bool:
    """Read true or false. The other words of YAML 1.1 work too, with a warning."""
    value = cursor.scalar()
    if isinstance(value, bool):
        return value
    if not isinstance(value, str) or value.lower() not in _BOOLEANS:
        raise Unfit(f"must be true or false, not {cursor.kind}")
    meaning = _BOOLEANS[value.lower()]
    if value.lower() not in ("true", "false"):
        said = f"`{value}` is read as {str(meaning).lower()}; write true or false"
        (cursor.not_in_compose if value in _UNKNOWN_TO_COMPOSE else cursor.warn)(said)
    return meaning


def strict_flag(cursor: Cursor) -> bool:
    """Read true or false without quotes."""
    value = cursor.scalar()
    if not isinstance(value, bool):
        raise Unfit(f"must be true or false, not {cursor.kind}")
    return value


def whole(
    low: int,
    high: int,
    *,
    outside: type[Unfit] | None = None,
    fraction: type[Unfit] = Unfit,
) -> Shape:
    """Return a shape that reads a whole number from `low` to `high`, quoted or not.

    `outside` is the error for numbers outside that range, and `fraction` that for 1.5: Compose
    reads some of them. By default it refuses negative numbers only.
    """

    def read(cursor: Cursor) -> int:
        value = cursor.scalar()
        if isinstance(value, float) and value.is_integer():
            value = int(value)
        if isinstance(value, str) and re.fullmatch(r"[-+]?[0-9]{1,18}", value):
            value = int(value)
        if isinstance(value, float):
            raise fraction(f"must be a whole number, not {cursor.kind}")
        if not isinstance(value, int) or isinstance(value, bool):
            shown = f"`{value:.40}`" if isinstance(value, str) else cursor.kind
            raise Unfit(f"must be a whole number, not {shown}")
        if not low <= value <= high:
            kind = outside or (Unfit if value < 0 <= low else NotRunnable)
            raise kind(f"must be from {low} to {high}, not {value}")
        return value

    return read


def choice[E: Enum](
    options: Mapping[str, E], *, later: tuple[str, ...] = (), is_open: bool = False
) -> Shape:
    """Return a shape that reads one of the words in `options`.

    Words in `later` are not supported yet. With `is_open`, Compose reads other words as well.
    """

    def read(cursor: Cursor) -> E:
        word = text(cursor)
        if word in later:
            raise NotRunnable(f"`{word}` is not supported yet; write {_listed(options)}")
        if word not in options:
            kind = NotRunnable if is_open else Unfit
            raise kind(f"must be {_listed(options)}, not `{word:.40}`{_nearest(word, options)}")
        return options[word]

    return read


def written(parse: Callable[[str], Any], *, number: bool = False) -> Shape:
    """Return a shape that parses a string, or with `number` also an unquoted number."""

    def read(cursor: Cursor) -> Any:
        value = cursor.scalar()
        is_number = isinstance(value, int | float) and not isinstance(value, bool)
        if number and is_number:
            return parse(repr(value))
        return parse(text(cursor))

    return read


def quoted(parse: Callable[[str], Any]) -> Shape:
    """Return a shape that parses a string. Compose refuses an unquoted number here."""
    read_any = written(parse, number=True)

    def read(cursor: Cursor) -> Any:
        if isinstance(cursor.scalar(), int | float) and not isinstance(cursor.scalar(), bool):
            cursor.not_in_compose(f"must be a string, not {cursor.kind}; quote it")
        return read_any(cursor)

    return read


def duration(cursor: Cursor) -> float:
    """Read a duration in seconds. It needs a unit, so a plain number is refused."""
    value = cursor.scalar()
    if isinstance(value, int | float) and not isinstance(value, bool):
        raise Unfit(f"needs a unit: write {cursor.stringified()}s for seconds")
    return parse_text.duration(text(cursor))


def path(cursor: Cursor) -> str:
    """Read a path. Relative ones start at the project directory, and `~` is the variable HOME."""
    return host_path(cursor, text(cursor))


def host_path(cursor: Cursor, given: str) -> str:
    """Return `given` as an absolute path, like Compose; raises `Unfit` if it is empty."""
    if not given:
        raise Unfit("must not be empty")
    if given.startswith("~"):
        home = cursor.session.variables.get("HOME")
        if not home:
            raise Unfit("`~` needs the variable HOME")
        return posixpath.normpath(posixpath.join(home, given[1:].lstrip("/")))
    if given.startswith("/"):
        return given
    return posixpath.normpath(posixpath.join(cursor.directory, given))


# --- lists and mappings of texts ----------------------------------------------------------------


def list_of(shape: Shape) -> Shape:
    """Return a shape that reads a list of `shape`. Wrong items are reported and left out."""

    def read(cursor: Cursor) -> tuple[Any, ...]:
        return tuple(
            value for item in cursor.items() if (value := applied(shape, item)) is not None
        )

    return read


def different(shape: Shape) -> Shape:
    """Return a shape that reads a list of `shape` without duplicates."""

    def read(cursor: Cursor) -> tuple[Any, ...]:
        found: dict[tuple[str, Any], Any] = {}
        for item in cursor.items():
            value = applied(shape, item)
            if (item.kind, value) in found:
                item.not_in_compose(f"`{value!s:.80}` is here twice")
            elif value is not None:
                found[item.kind, value] = value
        return tuple(dict.fromkeys(found.values()))

    return read


def mapping_of(shapes: Mapping[str, Shape], *required: str) -> Shape:
    """Return a shape that reads a mapping with these attributes, of which some are required.

    It is for attributes that are only checked, so they have no rows in the table.
    """

    def read(cursor: Cursor) -> dict[str, Any]:
        places = cursor.entries() or {}
        for key in required:
            if key not in places:
                cursor.fault(f"needs `{key}`")
        for key, place in places.items():
            if key not in shapes and not key.startswith("x-"):
                place.fault(f"unknown key{_nearest(key, dict(shapes))}", is_cause=True)
        return {key: applied(shapes[key], place) for key, place in places.items() if key in shapes}

    return read


def command(cursor: Cursor) -> tuple[str, ...]:
    """Read a list of words, or a string that is split into words."""
    if cursor.is_text:
        return parse_text.words(text(cursor))
    words: tuple[str, ...] = list_of(text)(cursor)
    return words


def command_or_line(cursor: Cursor) -> tuple[str, ...] | str:
    """Read a list of words, or a string that stays a line for a shell."""
    return text(cursor) if cursor.is_text else command(cursor)


def environment(cursor: Cursor) -> dict[str, str | None]:
    """Read `KEY: VALUE` or `- KEY=VALUE`.

    A key without a value gives None. It gets its value later, from the process or `.env`.
    """
    found: dict[str, str | None] = {}
    for name, value, place in _pairs(cursor):
        if not name:
            place.cannot_run("a name must stand before the `=`")
        elif name != name.strip() or "=" in name or "\0" in name:
            place.fault(f"`{name:.40}` is not a valid variable name")
        else:
            placeholders.check(place, value)
            found[name] = value
    return found


def labels(cursor: Cursor) -> dict[str, str]:
    """Read `KEY: VALUE` or `- KEY=VALUE`. A key without a value has ""."""
    found: dict[str, str] = {}
    for name, value, place in _pairs(cursor):
        if not name:
            place.cannot_run("a name must stand before the `=`")
        elif name.startswith(RESERVED_LABELS):
            place.cannot_run(f"labels that begin with {RESERVED_LABELS} are meshswarm's own")
        else:
            found[name] = value or ""
    return found


def options(cursor: Cursor) -> dict[str, str]:
    """Read a mapping of strings and numbers (`driver_opts`)."""
    places = (cursor.entries(named=True) or {}).items()
    found = {key: applied(text_or_number, place) for key, place in places}
    return {key: value for key, value in found.items() if value is not None}


def text_or_number(cursor: Cursor) -> str:
    """Read a string or a number, as a string."""
    if isinstance(cursor.scalar(), bool | None):
        raise Unfit(f"must be a string or a number, not {cursor.kind}; quote it")
    return cursor.stringified()


@frozen(kw_only=True)
class EnvironmentFile:
    """A file of `env_file` that has not been read yet."""

    cursor: Cursor
    path: str
    required: bool = True
    is_raw: bool = False


def environment_files(cursor: Cursor) -> tuple[EnvironmentFile, ...]:
    """Read a path, or a list of paths and `{path, required, format}` mappings."""
    if cursor.is_text:
        return (EnvironmentFile(cursor=cursor, path=path(cursor)),)
    return tuple(
        file for item in cursor.items() if (file := applied(_environment_file, item)) is not None
    )


def _environment_file(cursor: Cursor) -> EnvironmentFile | None:
    if cursor.is_text:
        return EnvironmentFile(cursor=cursor, path=path(cursor))
    long = section(cursor)
    if long is None or "path" not in long.values:
        if long is not None and "path" not in long.places:
            cursor.fault("needs a `path`")
        return None
    return EnvironmentFile(
        cursor=cursor,
        path=long.get("path"),
        required=long.get("required", True),
        is_raw=long.get("format") == "raw",
    )


def environment_format(cursor: Cursor) -> str:
    """Read the format of an environment file: `raw`, or nothing for the usual one."""
    if text(cursor) not in ("raw", ""):
        raise Unfit(f"must be `raw`, or left out, not `{text(cursor):.40}`")
    return text(cursor)


def label_files(cursor: Cursor) -> tuple[EnvironmentFile, ...]:
    """Read a path or a list of paths."""
    places = (cursor,) if cursor.is_text else cursor.items()
    found = [(place, applied(path, place)) for place in places]
    return tuple(EnvironmentFile(cursor=place, path=name) for place, name in found if name)


def anything(cursor: Cursor) -> Any:
    """Read any value, as plain values."""
    match cursor.node:
        case yaml_source.Sequence():
            return [anything(item) for item in cursor.items()]
        case yaml_source.Mapping():
            return {
                key: anything(entry) for key, entry in (cursor.entries(named=True) or {}).items()
            }
        case _:
            return cursor.scalar()


# --- whole mappings, by the table ---------------------------------------------------------------


def section(cursor: Cursor) -> Section | None:
    """Read a mapping of attributes: each key is looked up in the table and read with its shape."""
    places = cursor.entries()
    if places is None:
        return None
    values: dict[str, Any] = {}
    for key, place in tuple(places.items()):
        attribute = cursor.session.table.get(place.pattern)
        if attribute is None:
            if not key.startswith("x-") or key == "x-meshswarm":
                place.fault(_unknown(cursor, key), is_cause=True)
        elif attribute.empty_is_unset and applied(Cursor.scalar, place) == "":
            del places[key]
        elif (value := _value(attribute, place)) is not None:
            values[key] = value
    return Section(cursor=cursor, values=values, places=places)


def _value(attribute: Attribute, place: Cursor) -> Any:
    """Return the value of an attribute, or None after reporting why it has none."""
    is_applied = attribute.support is Support.APPLIED
    if attribute.support is Support.IGNORED:
        place.warn(attribute.hint)
    elif not is_applied:
        (place.cannot_run if attribute.is_in_compose else place.fault)(attribute.refusal)
        if place.session.report.is_for_run:
            return None
    if attribute.shape is None:
        return None
    if not place.is_null:
        value = applied(attribute.shape, place)
        return value if is_applied else None
    if not attribute.nullable:
        place.fault("has no value; give it one, or remove the key")
    return None


def names_of(what: str) -> Shape:
    """Return a shape that reads a mapping of names, each with the table's attributes for `*`."""

    def read(cursor: Cursor) -> dict[str, Section]:
        found: dict[str, Section] = {}
        for name, place in (cursor.entries(named=True) or {}).items():
            attribute = cursor.session.table[place.pattern]
            if not _NAME.fullmatch(name):
                place.fault(f"not a valid name for a {what}: letters, digits and ._-")
            elif place.is_null and attribute.nullable:
                found[name] = Section(cursor=place, values={}, places={})
            elif (value := section(place)) is not None:
                found[name] = value
        return found

    return read


def applied(shape: Shape, cursor: Cursor) -> Any:
    """Return the value that `shape` reads, or None after reporting that the value is wrong."""
    try:
        return shape(cursor)
    except Unfit as error:
        cursor.refuse(error)
        return None


def _pairs(cursor: Cursor) -> list[tuple[str, str | None, Cursor]]:
    """Return the pairs of a mapping, or of a list of `KEY=VALUE`, with their places."""
    found: list[tuple[str, str | None, Cursor]] = []
    if not isinstance(cursor.node, yaml_source.Sequence):
        for key, place in (cursor.entries(named=True) or {}).items():
            value = applied(Cursor.stringified, place)
            if value is not None:
                found.append((key, None if place.is_null else value, place))
        return found
    for place in cursor.items():
        pair = applied(text, place)
        if pair is not None:
            key, sign, value = pair.partition("=")
            found.append((key, value if sign else None, place))
    return found


def _unknown(cursor: Cursor, key: str) -> str:
    """Return the error message for an unknown key, with the key that may be meant."""
    if key == "x-meshswarm":
        return "belongs on a service, not here"
    inside = f"{cursor.pattern}." if cursor.pattern else ""
    below = [
        known.removeprefix(inside) for known in cursor.session.table if known.startswith(inside)
    ]
    elsewhere = [known for known in below if known.endswith(f".{key}") and "*" not in known]
    if elsewhere:
        return f"unknown key here; did you mean `{elsewhere[0]}`?"
    here = [known for known in below if "." not in known and "*" not in known]
    near = _nearest(key, here)
    if not near and cursor.pattern.endswith("x-meshswarm"):  # Compose's specification lacks these
        near = f"; there are {', '.join(sorted(here))}"
    return f"unknown key{near}"


def _nearest(word: str, known: Mapping[str, Any] | list[str]) -> str:
    near = difflib.get_close_matches(word[:80], list(known), n=1)
    return f"; did you mean `{near[0]}`?" if near else ""


def _listed(options: Mapping[str, Any]) -> str:
    return listed([f"`{option}`" for option in options], " or ")
