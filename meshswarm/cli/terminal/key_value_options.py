"""Parse options with several keys, as Docker writes them: `type=volume,target=/data,readonly`.

Pure. Invalid texts raise `Unfit`; `split_pair` and `split_count` raise `typer.BadParameter`.
"""

import csv
from collections.abc import Collection, Mapping, Sequence

import typer
from attrs import frozen

from meshswarm.compose.diagnostics import Unfit

_ALIASES = {"src": "source", "dst": "target", "destination": "target", "ro": "readonly"}
_YES, _NO = ("", "true", "1"), ("false", "0")


@frozen
class Fields:
    """The keys and values of one option, with the keys in lower case."""

    text: str
    values: Mapping[str, Sequence[str]]

    def get(self, key: str, default: str = "") -> str:
        """Return the value of the key, or the default."""
        return self.values[key][0] if key in self.values else default

    def needed(self, key: str) -> str:
        """Return the value of a key that must be given and not empty."""
        value = self.get(key)
        if not value:
            raise Unfit(f"`{self.text:.80}` needs {key}=...")
        return value

    def flag(self, key: str) -> bool:
        """Return whether the key is given without a value, or as true."""
        value = self.get(key, "false").lower()
        if value not in (*_YES, *_NO):
            raise Unfit(f"{key}={value:.40} is neither true nor false")
        return value in _YES

    def octal(self, key: str, most: int) -> int | None:
        """Return permission bits, or None if the key is not given."""
        if key not in self.values:
            return None
        try:
            bits = int(self.get(key), 8)
        except ValueError:
            bits = -1
        if not 0 <= bits <= most:
            raise Unfit(f"{key}={self.get(key):.40} is not valid: write permissions such as 0440")
        return bits

    def whole(self, key: str, most: int) -> int | None:
        """Return a number from 0 to `most`, or None if the key is not given."""
        if key not in self.values:
            return None
        text = self.get(key)
        if not (text.isascii() and text.isdigit()) or int(text[:12]) > most:
            raise Unfit(f"{key}={text:.40} is not a number from 0 to {most}")
        return int(text)

    def pairs(self, key: str) -> dict[str, str]:
        """Return the values of a key that may be given several times, each as `NAME=VALUE`."""
        parts = (value.partition("=") for value in self.values.get(key, ()))
        return {name: value for name, _, value in parts}


def fields(text: str, known: Collection[str], *, several: Collection[str] = ()) -> Fields:
    """Parse the text. Each key may be given once, except those in `several`."""
    found: dict[str, list[str]] = {}
    for part in next(csv.reader([text.replace("\n", " ")]), []):
        word, _, value = part.partition("=")
        key = _ALIASES.get(word.strip().lower(), word.strip().lower())
        if key not in known:
            raise Unfit(f"`{word:.40}` is not a key of this option; it has {', '.join(known)}")
        if key in found and key not in several:
            raise Unfit(f"{key} is given twice")
        found.setdefault(key, []).append(value)
    return Fields(text, found)


def split_pair(text: str, form: str, option: str) -> tuple[str, str]:
    """Split the argument of an option at its first `=`. `form` names both parts, as in
    `NAME=VALUE`."""
    name, sign, value = text.partition("=")
    what, _, rest = form.partition("=")
    if not sign:
        raise _unfit(text, form, f"`={rest}` is missing", option)
    if not name:
        raise _unfit(text, form, f"{what} is missing", option)
    return name, value


def split_count(
    text: str, form: str, option: str, *, least: int = 0, most: int | None = None
) -> tuple[str, int]:
    """Split the argument of an option, as `split_pair` does. Its second part is a whole number from
    `least` to `most`."""
    name, number = split_pair(text, form, option)
    what, digits = form.partition("=")[2], number.removeprefix("-")
    if not (digits.isascii() and digits.isdecimal()):
        raise _unfit(text, form, f"{what} must be a whole number", option)
    if number != digits and least == 0:
        raise _unfit(text, form, f"{what} cannot be negative", option)
    if most is not None and not least <= int(number[:12]) <= most:
        raise _unfit(text, form, f"{what} must be from {least} to {most}", option)
    if len(digits) > 12:
        raise _unfit(text, form, f"{what} is too large", option)
    return name, int(digits)


def _unfit(text: str, form: str, why: str, option: str) -> typer.BadParameter:
    return typer.BadParameter(f"{text[:80]!r} is not {form}: {why}", param_hint=option)
