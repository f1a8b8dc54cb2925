"""Read `.env` and `env_file` like the official Compose.

Two things that Compose accepts are errors here: text after a closing quote, which Compose takes for
another variable, and a line without a name.
"""

import re
from collections import ChainMap
from collections.abc import Mapping
from functools import cache

from meshswarm.compose.diagnostics import Report, Unfit
from meshswarm.compose.source import yaml_source
from meshswarm.compose.source.interpolate import Decrypt, Encrypted, Variables
from meshswarm.errors import Invalid
from meshswarm.formats import sops_files

_KEY = re.compile(r"(?:export[ \t]+)?([^\n=:]*)(?:(?P<sign>[=:])[ \t\f\v\xa0\x85]*|\n|\Z)")
_SINGLE_QUOTED = re.compile(r"'((?:[^'\\]|\\.)*+)'", re.DOTALL)
_DOUBLE_QUOTED = re.compile(r'"((?:[^"\\]|\\.)*+)"', re.DOTALL)
_REST_OF_LINE = re.compile(r"[^\n]*")
_ESCAPE = re.compile(r'\\([abfnrtv"$\\])')
_ESCAPED = {"$": "$$", **dict(zip('abfnrtv"\\', '\a\b\f\n\r\t\v"\\', strict=True))}


def parse(
    data: bytes, report: Report, *, file: str, outer: Variables, before: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables that `file` sets. Errors go to `report`, with the file's name and line.

    Values may use variables of `outer` (the process, whose values win), of `before` (earlier files)
    and of the lines above. A name without a value gets the value from `outer`, or is left out if
    there is none.
    """
    text = yaml_source.decode(data, report.at(file))
    found: dict[str, str] = {}
    if text is None:
        return found
    text = text.replace("\r\n", "\n")
    variables = Variables(ChainMap(dict(outer.values), found, dict(before)), outer.budget)
    place, line, counted = 0, 1, 0
    while (place := _start_of_statement(text, place)) < len(text):
        line, counted = line + text.count("\n", counted, place), place
        try:
            name, value, place = _statement(text, place, variables)
            value = outer.get(name) if value is None else value
        except Unfit as error:
            report.fault(line, "", str(error), file=file)
            place = _end_of_line(text, place)
            continue
        if value is not None:
            found[name] = value
        for unset in variables.take_unset():
            report.warn_unset(unset, line, file=file)
    return found


def parse_raw(data: bytes, report: Report, *, file: str, outer: Variables) -> dict[str, str]:
    """Return the variables for `format: raw`. Values keep their spaces and quotes."""
    text = yaml_source.decode(data, report.at(file))
    found: dict[str, str] = {}
    for number, line in enumerate((text or "").replace("\r\n", "\n").split("\n"), start=1):
        statement = line.lstrip()
        name, sign, value = statement.partition("=")
        if not statement or statement.startswith("#"):
            continue
        try:
            _check_name(name)
            given = value if sign else outer.get(name)
        except Unfit as error:
            report.fault(number, "", str(error), file=file)
            continue
        if given is not None:
            found[name] = given
    return found


def _start_of_statement(text: str, place: int) -> int:
    """Return where the next statement begins, after spaces, empty lines and comments."""
    while place < len(text) and (text[place].isspace() or text[place] == "#"):
        place = _end_of_line(text, place) if text[place] == "#" else place + 1
    return place


def _statement(text: str, place: int, variables: Variables) -> tuple[str, str | None, int]:
    """Return the name at `place`, its value (None for a name alone), and where it ends."""
    key = _KEY.match(text, place)
    assert key is not None, "every text has a (possibly empty) name up to its line's end"
    name = key[1].strip()
    _check_name(name)
    if key["sign"] is None:
        return name, None, key.end()
    return name, *_value(text, key.end(), variables)


def _check_name(name: str) -> None:
    if not name:
        raise Unfit("a name must stand before the `=`")
    wrong = next((char for char in name if not (char.isalnum() or char in "_.-[]")), None)
    if wrong is not None:
        raise Unfit(f"the name `{name:.40}` holds {wrong!r}; letters, digits and _.-[] may be used")


def _value(text: str, place: int, variables: Variables) -> tuple[str, int]:
    """Return the value that begins at `place`, and where it ends."""
    quote = text[place : place + 1]
    if quote not in ("'", '"') or not quote:
        end = _end_of_line(text, place)
        return variables.expand(text[place:end].split(" #", 1)[0].rstrip()), end
    quoted = (_SINGLE_QUOTED if quote == "'" else _DOUBLE_QUOTED).match(text, place)
    if quoted is None:
        raise Unfit(f"a value opens with {quote} and is never closed")
    end = _end_of_line(text, quoted.end())
    behind = text[quoted.end() : end].strip()
    if behind and not behind.startswith("#"):
        raise Unfit(f"`{behind:.40}` stands behind the closing quote; quote the whole value")
    if quote == "'":
        return quoted[1].replace("\\'", "'"), end
    return variables.expand(_ESCAPE.sub(lambda found: _ESCAPED[found[1]], quoted[1])), end


def _end_of_line(text: str, place: int) -> int:
    found = _REST_OF_LINE.match(text, place)
    return len(text) if found is None else found.end()


# --- a `.env` that SOPS may have encrypted --------------------------------------------------------
# Its encrypted variables get a stand-in for their value, so no attribute can take the plain value
# by mistake. The file is opened only when a secret asks for a value, or if it also hides the names.


def has_encrypted(data: bytes) -> bool:
    """Return whether a file of variables has encrypted values outside its comments."""
    return sops_files.is_encrypted(data) and sops_files.is_encrypted(
        re.sub(rb"(?m)^#.*", b"", data)
    )


def parse_encrypted(
    data: bytes, report: Report, *, file: str, outer: Variables, before: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables like `dotenv.parse`, with `Encrypted` for each encrypted value."""
    if not has_encrypted(data):
        return parse(data, report, file=file, outer=outer, before=before)
    earlier = dict(before)

    @cache
    def opened(decrypt: Decrypt) -> dict[str, str]:
        return _parse_plain(decrypt(file, data), file, outer, earlier)

    match sops_files.format_of(data):
        case "binary":
            names = opened(outer.decrypt) if outer.decrypt else {}
            if outer.decrypt is None:
                report.warn(0, "", "is encrypted as a whole, and is not opened here", file=file)
            return {name: Encrypted.of(file, opened) for name in names}
        case "dotenv" | None:
            body = re.sub(rb"(?m)^sops_.*", b"", data)
            found = parse(body, report, file=file, outer=outer, before=before)
            return {
                name: Encrypted.of(file, opened) if sops_files.MARK in value else value
                for name, value in found.items()
            }
        case other:
            advice = "encrypt lines of NAME=VALUE with `--input-type dotenv --output-type dotenv`"
            report.fault(0, "", f"is a SOPS file of the type {other}; {advice}", file=file)
            return {}


def _parse_plain(
    plain: bytes, file: str, outer: Variables, before: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables of the opened file. The usual messages would quote parts of values."""
    separate = Report(file)
    found = parse(plain, separate, file=file, outer=outer, before=before)
    if separate.lines:
        raise Invalid(
            f"the SOPS file {file} has a malformed line, or a `$` that names no usable variable",
            where=f"{file}:{separate.lines[0]}",
            hint="write NAME='VALUE' with single quotes, in `sops edit`",
        )
    return found
