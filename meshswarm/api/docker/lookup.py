"""Find an object as Docker does: by its id, by its name, or by the beginning of its id."""

from collections.abc import Mapping

from meshswarm.errors import Invalid, NotFound
from meshswarm.store.lookups.names import may_be_chance, too_short


def find[Id: str, Row](
    noun: str, text: str, rows: Mapping[Id, Row], ids: Mapping[str, Id], *, to_act: bool = False
) -> Row:
    """Return the row that the text names. `rows` are by id, and `ids` by name.

    With `to_act`, no match counts that `may_be_chance`. Inspections need it too: a client such as
    `docker service scale` inspects an object, and then changes it by its whole id.
    """
    by_text: Mapping[str, Row] = rows  # type: ignore[assignment]
    if text in by_text:
        return by_text[text]
    if text in ids:
        return rows[ids[text]]
    found = [key for key in rows if text and key.startswith(text)]
    if to_act and found and may_be_chance(text, found[0]):
        raise NotFound(f"{noun} {text} not found; {too_short(text)}")
    if len(found) > 1:
        raise Invalid(f"{noun} {text} is ambiguous ({len(found)} matches found)")
    if not found:
        raise NotFound(f"{noun} {text[:200]} not found")
    return rows[found[0]]
