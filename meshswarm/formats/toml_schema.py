"""Read TOML files into attrs classes, and report all errors at once by file, line and name.

A class describes the document: an attribute whose type is an attrs class is a section, and a tuple
of such a class is an array of tables. The types, validators and defaults of the attributes are the
whole schema. Unknown keys are errors that suggest the nearest known name.
"""

import codecs
import difflib
import re
import tomllib
import unicodedata
from collections import Counter
from collections.abc import Iterable, Mapping
from enum import Enum
from pathlib import Path
from typing import Any, cast, get_args, get_origin, get_type_hints

import attrs

from meshswarm.errors import Denied, Invalid, MeshswarmError, NotFound

ENVIRONMENT_PREFIX = "MESHSWARM_"
FILE_BYTES_MAX = 1 << 20
"""The maximum size of a file. Larger files are refused, for they are not settings."""

_USUAL_BYTES = 1 << 16


class TomlFile:
    """A TOML file, and the errors that were found in it so far.

    `environment` overrides single keys: `MESHSWARM_SECTION_KEY` stands for `key` of `[section]`.
    `hint` is shown if the file is missing.
    """

    def __init__(self, file: Path, environment: Mapping[str, str], hint: str) -> None:
        self._file = file
        self._environment = environment
        self._faults: list[str] = []
        text = _text_of(file, hint)
        try:
            self._document = tomllib.loads(text)
        except (ValueError, RecursionError) as error:
            odd = [f"{file.name}:{line}: {message}" for line, message in oddities(text)]
            raise Invalid(f"not valid TOML: {error}", where=str(file), details=odd) from error
        self._places = {path: f"{file.name}:{line}" for path, line in _lines_of(text).items()}

    def read[T](self, kind: type[T]) -> T:
        """Return the document as a `kind`; raises `Invalid` with a detail for each error."""
        self._overlay_environment(get_type_hints(kind))
        document = self._table("", self._document, kind)
        self.refuse_faults()
        return cast(T, document)

    def fault(self, path: str, words: str) -> None:
        """Remember that the value at `path` is wrong.

        `words` continue the sentence after its name.
        """
        holder = path.rpartition(".")[0]
        place = self._places.get(path) or self._places.get(holder) or self._file.name
        self._faults.append(f"{place}: `{path}` {words}")

    def refuse_faults(self) -> None:
        """Raise `Invalid` with all remembered errors, if there are any."""
        if self._faults:
            count = len(self._faults)
            summary = f"{count} settings are wrong" if count > 1 else "a setting is wrong"
            raise Invalid(summary, where=str(self._file), details=self._faults)

    def _overlay_environment(self, sections: Mapping[str, Any]) -> None:
        """Replace the values for which the environment has a variable."""
        for section, kind in sections.items():
            prefix = f"{ENVIRONMENT_PREFIX}{section.upper()}_"
            table = self._document.setdefault(section, {}) if attrs.has(kind) else None
            for variable in sorted(self._environment):
                if isinstance(table, dict) and variable.startswith(prefix):
                    key = variable.removeprefix(prefix).lower()
                    hint = get_type_hints(kind).get(key, str)
                    table[key] = _from_text(self._environment[variable], hint)
                    self._places[f"{section}.{key}"] = f"${variable}"

        for variable in sorted(self._environment):
            self._suspect(variable, sections)

    def _suspect(self, variable: str, sections: Iterable[str]) -> None:
        """Refuse a variable that nearly names a section.

        Other variables may belong to other programs.
        """
        word, _, key = variable.removeprefix(ENVIRONMENT_PREFIX).partition("_")
        if not variable.startswith(ENVIRONMENT_PREFIX) or not key or word.lower() in sections:
            return
        for meant in difflib.get_close_matches(word.lower(), list(sections), 1, 0.75):
            better = f"{ENVIRONMENT_PREFIX}{meant.upper()}_{key}"
            self._faults.append(f"${variable}: no section `{word.lower()}`; did you mean {better}?")

    def _table(self, path: str, raw: object, kind: type[Any]) -> Any:
        """Return one table as a `kind`, or None after remembering the errors in it."""
        if not isinstance(raw, dict):
            return self.fault(path, f"must be a table: {_shown(raw)}")
        faults_before = len(self._faults)
        prefix = f"{path}." if path else ""
        hints = get_type_hints(kind)
        self._refuse_unknown(prefix, raw, sorted(hints))
        values: dict[str, Any] = {}
        for attribute in attrs.fields(kind):
            name = attribute.name
            if name not in raw and attribute.default is attrs.NOTHING:
                self.fault(prefix + name, "is required")
            elif name in raw:
                values[name] = self._value(prefix + name, raw[name], hints[name], attribute)
            elif isinstance(attribute.default, Path):
                values[name] = self._file.parent.absolute() / attribute.default
        return kind(**values) if len(self._faults) == faults_before else None

    def _value(self, path: str, raw: object, hint: Any, attribute: attrs.Attribute[Any]) -> Any:
        """Return `raw` as the attribute's type, checked by its validator, or remember an error."""
        faults_before = len(self._faults)
        try:
            if attrs.has(hint):
                value = self._table(path, raw, hint)
            elif get_origin(hint) is tuple and attrs.has(get_args(hint)[0]):
                value = self._rows(path, raw, get_args(hint)[0])
            else:
                value = _converted(raw, hint)
            if attribute.validator is not None and len(self._faults) == faults_before:
                attribute.validator(None, attribute, value)
        except ValueError as error:
            return self.fault(path, str(error.args[0]).removeprefix(f"'{attribute.name}' "))
        return self._file.parent.absolute() / value if isinstance(value, Path) else value

    def _rows(self, path: str, raw: object, kind: type[Any]) -> tuple[Any, ...]:
        if not isinstance(raw, list):
            raise ValueError(f"must be rows, each under `[[{path}]]`: {_shown(raw)}")
        return tuple(self._table(f"{path}[{number}]", row, kind) for number, row in enumerate(raw))

    def _refuse_unknown(self, prefix: str, names: Iterable[str], known: list[str]) -> None:
        for name in names:
            if name not in known:
                nearest = difflib.get_close_matches(name, known, n=1)
                advice = f"did you mean `{nearest[0]}`?" if nearest else f"known: {_listed(known)}"
                self.fault(prefix + name, f"is not a setting; {advice}")


def decoded(raw: bytes) -> str:
    """Return the text of a file in UTF-8, or in UTF-16 if the file has its byte order mark.

    :raises UnicodeDecodeError: if the text is neither.
    """
    is_utf16 = raw.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE))
    return raw.decode("utf-16" if is_utf16 else "utf-8-sig")


def _text_of(file: Path, hint: str) -> str:
    try:
        with file.open("rb") as opened:
            raw = opened.read(_USUAL_BYTES)  # a read allocates all that it may return
            if len(raw) == _USUAL_BYTES:
                raw += opened.read(FILE_BYTES_MAX + 1 - _USUAL_BYTES)
    except (FileNotFoundError, NotADirectoryError) as error:
        raise NotFound("no such file", where=str(file), hint=hint) from error
    except PermissionError as error:
        raise Denied("not allowed to read this file", where=str(file)) from error
    except OSError as error:
        raise MeshswarmError(f"cannot be read: {error.strerror}", where=str(file)) from error
    if len(raw) > FILE_BYTES_MAX:
        raise Invalid(f"larger than {FILE_BYTES_MAX} bytes", where=str(file))
    try:
        return decoded(raw)
    except UnicodeDecodeError as error:
        line = raw.count(b"\n", 0, error.start) + 1
        raise Invalid(
            f"line {line} is not UTF-8 text: byte 0x{raw[error.start]:02x} cannot be read",
            where=str(file),
            hint="save the file as UTF-8",
        ) from error


_PLAIN_KINDS = {str: "a string", int: "a whole number", bool: "true or false"}


def _converted(raw: object, hint: Any) -> object:
    """Return `raw` as the declared type; raises `ValueError` with a message for the user."""
    hint = getattr(hint, "__supertype__", hint)
    if get_origin(hint) is tuple:
        if not isinstance(raw, list):
            raise ValueError(f"must be a list: {_shown(raw)}")
        return tuple(_converted(item, get_args(hint)[0]) for item in raw)
    if get_origin(hint) is Mapping:
        if not isinstance(raw, dict) or not all(isinstance(text, str) for text in raw.values()):
            raise ValueError(f"must be a table of strings: {_shown(raw)}")
        return dict(raw)
    if hint == Path | None and raw == "":
        return None
    if hint in (Path, Path | None, bytes):
        text = str(_converted(raw, str))
        return text.encode() if hint is bytes else Path(text)
    if issubclass(hint, Enum):
        choices = [member.value for member in hint]
        if raw not in choices:
            raise ValueError(f"must be one of {_listed(choices)}: {_shown(raw)}")
        return hint(raw)
    if type(raw) is not hint:
        raise ValueError(f"must be {_PLAIN_KINDS[hint]}: {_shown(raw)}")
    return raw


def _from_text(text: str, hint: Any) -> object:
    """Return the value that a TOML file would have for the text of an environment variable."""
    if hint is int:
        return int(text) if re.fullmatch(r"-?\d{1,18}", text) else text
    if hint is bool:
        return {"true": True, "false": False}.get(text, text)
    parts = [part.strip() for part in text.split(",") if part.strip()]
    if get_origin(hint) is tuple:
        return parts
    if get_origin(hint) is Mapping:
        pairs = [part.partition("=") for part in parts]
        return {name: value for name, equals, value in pairs} if all(p[1] for p in pairs) else text
    return text


def _lines_of(text: str) -> dict[str, int]:
    """Return the line of every section, row and key, by path (`raft`, `peers[0].name`)."""
    lines: dict[str, int] = {}
    rows: Counter[str] = Counter()
    section = ""
    for number, line in enumerate(text.splitlines(), start=1):
        if header := re.match(r"\s*(\[\[?)\s*([\w.-]+)\s*\]", line):
            section = header[2]
            if header[1] == "[[":
                rows[section] += 1
                section = f"{section}[{rows[section] - 1}]"
            lines.setdefault(section, number)
        elif key := re.match(r"\s*([\w-]+)\s*[.=]", line):
            lines.setdefault(f"{section}.{key[1]}" if section else key[1], number)
    return lines


def _listed(choices: Iterable[str]) -> str:
    return ", ".join(f"`{choice}`" for choice in choices)


def _shown(value: object) -> str:
    return f"{value!r:.80}"


# --- text that was copied from a web page ---------------------------------------------------------
# Odd spaces and code fences come along with it. Parsers stumble over them with a message about
# something else, often in a later line.


MAX_LINES = 10
"""How many lines are named."""

_FREE_TEXT = re.compile(r""""[^"]*"|'[^']*'|(?:^|(?<=[ \t]))#.*""")
_ODD = re.compile("[\xa0\u1680\u2000-\u200d\u202f\u205f\u2060\u3000\ufeff]")


def oddities(text: str) -> list[tuple[int, str]]:
    """Return line numbers with a sentence for each. Quoted strings and comments do not count."""
    found: list[tuple[int, str]] = []
    for number, line in enumerate(text.split("\n"), start=1):
        if line.startswith("```"):
            found.append((number, "has a code fence (```) of Markdown; remove the line"))
        elif _ODD.search(line) and (odd := _ODD.search(_FREE_TEXT.sub("", line))):
            name = f"{unicodedata.name(odd[0]).lower()} (U+{ord(odd[0]):04X})"
            cure = "type a plain space in its place" if odd[0].isspace() else "remove it"
            found.append((number, f"has an invisible character, {name}; {cure}"))
        if len(found) == MAX_LINES:
            break
    return found
