"""Define `News`."""

from collections.abc import Mapping
from enum import Enum
from typing import Any

from attrs import Factory, frozen

from meshswarm.store.view import Table


@frozen(kw_only=True)
class News:
    """The additions of one release to the content of logs and snapshots."""

    classes: frozenset[type] = frozenset()
    """Commands, rows, and classes that occur only in new attributes."""
    attributes: Mapping[type, frozenset[str]] = Factory(dict)
    members: Mapping[type[Enum], frozenset[str]] = Factory(dict)
    """New members by name. For older managers, the enumeration's first member takes their place."""
    tables: frozenset[Table] = frozenset()

    def __or__(self, other: News) -> News:
        return News(
            classes=self.classes | other.classes,
            attributes=_merged(self.attributes, other.attributes),
            members=_merged(self.members, other.members),
            tables=self.tables | other.tables,
        )


def _merged(*names: Mapping[Any, frozenset[str]]) -> dict[Any, frozenset[str]]:
    merged: dict[Any, frozenset[str]] = {}
    for some in names:
        for kind, added in some.items():
            merged[kind] = merged.get(kind, frozenset()) | added
    return merged
