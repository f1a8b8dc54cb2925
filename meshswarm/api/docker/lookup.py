"""Find an object as Docker does: by its id, by its name, or by the beginning of its id."""

from collections.abc import Mapping
from typing import TypeVar

from meshswarm.errors import Invalid, NotFound

Id = TypeVar("Id", bound=str)
Row = TypeVar("Row")


def find(noun: str, text: str, rows: Mapping[Id, Row], ids: Mapping[str, Id]) -> Row:
    """Return the row that the text names. `rows` are by id, and `ids` by name."""
    by_text: Mapping[str, Row] = rows  # type: ignore[assignment]
    if text in by_text:
        return by_text[text]
    if text in ids:
        return rows[ids[text]]
    found = [key for key in rows if text and key.startswith(text)]
    if len(found) > 1:
        raise Invalid(f"{noun} {text} is ambiguous ({len(found)} matches found)")
    if not found:
        raise NotFound(f"{noun} {text[:200]} not found")
    return rows[found[0]]
