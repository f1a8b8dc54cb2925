"""Define `Map`, an immutable mapping whose changed copies share most of their memory.

A map spreads its keys by their hashes over a list of dicts. A change copies the list and one dict,
and both have about the square root of the map's size. So a lookup is one lookup in a dict, and
iteration runs at the speed of dicts. The order of iteration differs from process to process.
"""

from collections.abc import (
    Hashable,
    ItemsView,
    Iterable,
    Iterator,
    Mapping,
    MutableMapping,
    ValuesView,
)
from itertools import chain
from math import isqrt
from typing import TYPE_CHECKING, Any, Self

_NO_PARTS: list[dict[Any, Any]] = [{}, {}, {}]
"""Small maps have several parts too, so that tests notice code that depends on the order."""

_SMALL = 48
"""Up to this size, a map needs no further parts."""


class Map[K: Hashable, V](Mapping[K, V]):
    """A persistent map. It is created like a dict, and hashable if its values are."""

    __slots__ = ("_parts", "_size")
    _parts: list[dict[K, V]]
    _size: int

    def __init__(self, rows: Mapping[K, V] | Iterable[tuple[K, V]] = (), /, **named: V) -> None:
        whole: dict[Any, V] = dict(rows.items() if isinstance(rows, Map) else rows, **named)
        self._parts, self._size = _spread([whole], len(whole)), len(whole)

    def __getitem__(self, key: K) -> V:
        return self._parts[hash(key) % len(self._parts)][key]

    def __contains__(self, key: object) -> bool:
        return key in self._parts[hash(key) % len(self._parts)]

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self._parts)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Map) and len(self._parts) == len(other._parts):
            return self._parts == other._parts  # skips the parts that both maps share
        return super().__eq__(other)

    def __hash__(self) -> int:
        return hash(frozenset(self.items()))

    def __reduce__(self) -> tuple[type[Self], tuple[dict[K, V]]]:
        return type(self), (dict(self.items()),)  # another process has other hashes

    def __repr__(self) -> str:
        return f"Map({dict(self.items())!r})"

    def values(self) -> ValuesView[V]:
        """Return the values, in the order of the keys' iteration."""
        return _Values(self)

    def items(self) -> ItemsView[K, V]:
        """Return the pairs of key and value, in the order of the keys' iteration."""
        return _Items(self)

    if not TYPE_CHECKING:  # type checkers keep the overloads of `Mapping.get`

        def get(self, key, default=None):
            """Return the key's value, or the default."""
            return self._parts[hash(key) % len(self._parts)].get(key, default)

    def set(self, key: K, value: V) -> Map[K, V]:
        """Return a map in which the key has this value."""
        parts = self._parts.copy()
        at = hash(key) % len(parts)
        size = self._size + (key not in parts[at])
        parts[at] = part = parts[at].copy()
        part[key] = value
        return _map_of(parts, size)

    def delete(self, key: K) -> Map[K, V]:
        """Return a map without the key. Raises `KeyError` if the key is missing."""
        parts = self._parts.copy()
        at = hash(key) % len(parts)
        parts[at] = part = parts[at].copy()
        del part[key]
        return _map_of(parts, self._size - 1)

    def update(
        self, rows: Mapping[K, V] | Iterable[tuple[K, V]] = (), /, **named: Any
    ) -> Map[K, V]:
        """Return a map with these further or changed rows."""
        mutation = self.mutate()
        mutation.update(rows, **named)
        return mutation.finish()

    def differing(self, other: Map[K, Any]) -> Iterator[K]:
        """Yield the keys that only one map has, or whose values are not the same object.

        That is fast if one map was made from the other by a few changes.
        """
        is_alike = len(self._parts) == len(other._parts)
        pairs = zip(self._parts, other._parts, strict=True) if is_alike else [(self, other)]
        for own, its in pairs:
            if own is not its:
                yield from [key for key, value in own.items() if its.get(key, own) is not value]
                yield from its.keys() - own.keys()

    def mutate(self) -> MapMutation[K, V]:
        """Return a draft for many changes, which copies each part at most once."""
        return MapMutation(self)


class MapMutation[K: Hashable, V](MutableMapping[K, V]):
    """A mutable draft of a map. The map that it began with stays as it is."""

    def __init__(self, base: Map[K, V]) -> None:
        self._shared, self._parts, self._size = base._parts, base._parts.copy(), base._size

    def __getitem__(self, key: K) -> V:
        return self._parts[hash(key) % len(self._parts)][key]

    def __setitem__(self, key: K, value: V) -> None:
        part = self._own_part(key)
        self._size += key not in part
        part[key] = value

    def __delitem__(self, key: K) -> None:
        del self._own_part(key)[key]
        self._size -= 1

    def __len__(self) -> int:
        return self._size

    def __iter__(self) -> Iterator[K]:
        return chain.from_iterable(self._parts)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        return None

    set = __setitem__

    def finish(self) -> Map[K, V]:
        """Return the map with all changes. Later changes of the draft do not reach it."""
        self._shared, self._parts = self._parts, self._parts.copy()
        return _map_of(self._shared, self._size)

    def _own_part(self, key: K) -> dict[K, V]:
        at = hash(key) % len(self._parts)
        if self._parts[at] is self._shared[at]:
            self._parts[at] = self._shared[at].copy()
        return self._parts[at]


class _Values[V](ValuesView[V]):
    __slots__ = ()
    _mapping: Map[Any, V]

    def __iter__(self) -> Iterator[V]:
        return chain.from_iterable(map(dict.values, self._mapping._parts))


class _Items[K: Hashable, V](ItemsView[K, V]):
    __slots__ = ()
    _mapping: Map[K, V]

    def __iter__(self) -> Iterator[tuple[K, V]]:
        return chain.from_iterable(map(dict.items, self._mapping._parts))


def _map_of[K: Hashable, V](parts: list[dict[K, V]], size: int) -> Map[K, V]:
    """Return the map of these parts. It gets new parts once its size has changed fourfold."""
    made: Map[K, V] = object.__new__(Map)
    fits = 4 * (size - _SMALL) <= len(parts) ** 2 <= 64 * size + len(_NO_PARTS) ** 2
    made._parts, made._size = parts if fits else _spread(parts, size), size
    return made


def _spread[K: Hashable, V](old: list[dict[K, V]], size: int) -> list[dict[K, V]]:
    """Return the `size` rows of these dicts in as many parts as suit that size."""
    if not size:
        return _NO_PARTS
    # The count is odd: otherwise the keys of a part share low bits, and collide in its dict.
    count = len(_NO_PARTS) if size <= _SMALL else 4 * isqrt(size) + 1
    parts: list[dict[K, V]] = [{} for _ in range(count)]
    for part in old:
        for key, value in part.items():
            parts[hash(key) % count][key] = value
    return parts
