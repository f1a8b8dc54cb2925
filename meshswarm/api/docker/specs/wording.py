"""Keep where a client's spec differs from the translation of ours, so that it gets its own back.

The differences are fields that we lack, defaults that the client left out, and the order and
spelling of lists. Each holds only while our spec still has the value that it was noted for.
"""

import json
from collections.abc import Iterator
from typing import Any

from meshswarm.api.docker.bodies import Json
from meshswarm.api.docker.replies import encoded


def wording_of(posted: Json, translated: Json) -> str:
    """Return the differences as JSON: `[[path, posted value, translated value], ...]`."""
    return encoded(list(_differences([], posted, translated)))


def reworded(translated: Json, wording: str) -> Json:
    """Return the translated spec, or some of its top fields, in the client's wording."""
    for path, posted, noted_for in json.loads(wording or "[]"):
        if path[0] in translated:
            translated = _replaced(translated, path, posted, noted_for)
    return translated


def _differences(path: list[str], posted: Any, translated: Any) -> Iterator[list[object]]:
    if isinstance(posted, dict) and isinstance(translated, dict):
        for key in sorted({*posted, *translated}):
            yield from _differences([*path, key], posted.get(key), translated.get(key))
    elif posted != translated:
        yield [path, posted, translated]


def _replaced(fields: Json, path: list[str], posted: object, noted_for: object) -> Json:
    """Return a copy with the posted value. The original may be part of a row of the state."""
    key, *rest = path
    value = fields.get(key)
    if rest and isinstance(value, dict):
        return fields | {key: _replaced(value, rest, posted, noted_for)}
    if rest or value != noted_for:
        return fields
    if posted is None:
        return {name: field for name, field in fields.items() if name != key}
    return fields | {key: posted}
