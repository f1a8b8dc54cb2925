"""Read the parameter `filters` of a list.

A row must match each key. It must match one of the key's values, but all values of a label.
"""

import json
from collections.abc import Collection, Mapping

from attrs import frozen
from starlette.requests import HTTPConnection

from meshswarm.api.exchange import Unclassified
from meshswarm.errors import Invalid

MAX_VALUES = 2_000
"""The most values in the filters of one request."""


@frozen
class Filters:
    """The values of each key. A key that is not given lets all rows pass."""

    given: Mapping[str, tuple[str, ...]]

    def __contains__(self, key: str) -> bool:
        return key in self.given

    def __getitem__(self, key: str) -> tuple[str, ...]:
        return self.given.get(key, ())

    def equals(self, key: str, value: str) -> bool:
        """Return whether the value is among those of the key."""
        return key not in self.given or value in self.given[key]

    def begins(self, key: str, value: str) -> bool:
        """Return whether the value begins with one of those of the key."""
        return key not in self.given or value.startswith(self.given[key])

    def labelled(self, labels: Mapping[str, str], key: str = "label") -> bool:
        """Return whether the labels have each `NAME` and `NAME=VALUE` of the key."""
        for wanted in self[key]:
            name, has_value, value = wanted.partition("=")
            if name not in labels or (has_value and labels[name] != value):
                return False
        return True

    def with_words(self, key: str, known: Collection[str]) -> Filters:
        """Return the filters with the key's values in lower case, and without empty ones.

        Raises `Unclassified` for an unknown value, as Swarm does for roles and states.
        """
        words = tuple(value.lower() for value in self[key] if value)
        others = {name: values for name, values in self.given.items() if name != key}
        filters = Filters(others | ({key: words} if words else {}))
        filters.check_values(key, known, Unclassified)
        return filters

    def check_values(
        self, key: str, known: Collection[str], error: type[Invalid] = Invalid
    ) -> None:
        """Raise the error if the key has a value that is not known."""
        for value in self[key]:
            if value not in known:
                raise error(f"invalid {key} filter: {value[:80]!r}", hint=f"use {', '.join(known)}")


def filters_of(request: HTTPConnection, known: Collection[str]) -> Filters:
    """Return the request's filters. Raises `Invalid` if one has a key that is not known."""
    return parse_filters(request.query_params.get("filters", ""), known)


def parse_filters(text: str, known: Collection[str]) -> Filters:
    """Read both shapes: `{"k": {"v": true}}` of Go's client, and `{"k": ["v"]}` of docker-py."""
    malformed = Invalid("invalid filter", hint='write filters as JSON: {"name": ["web"]}')
    try:
        plain = json.loads(text or "null")
    except ValueError, RecursionError:
        raise malformed from None
    if not isinstance(plain, dict | None):
        raise malformed
    given = {}
    for key, values in (plain or {}).items():
        if not isinstance(values, dict | list | None):
            raise malformed
        if not all(isinstance(value, str) for value in values or ()):
            raise malformed
        if key not in known:
            raise Invalid(f"invalid filter {key[:80]!r}", hint=f"use {', '.join(sorted(known))}")
        if values:
            given[key] = tuple(values)
    if sum(map(len, given.values())) > MAX_VALUES:
        raise Invalid(f"filters may have {MAX_VALUES:,} values at most")
    return Filters(given)
