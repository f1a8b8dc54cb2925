"""Provide a set that is kept in order, so that its first and last members are found at once."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Any


class Ordered[T: Any]:
    """Distinct values in ascending order. Adding the greatest value is cheapest."""

    def __init__(self) -> None:
        self._values: list[T] = []

    def __len__(self) -> int:
        return len(self._values)

    def __iter__(self) -> Iterator[T]:
        return iter(self._values)

    def __contains__(self, value: object) -> bool:
        place = bisect_left(self._values, value)
        return place < len(self._values) and bool(self._values[place] == value)

    def add(self, value: T) -> None:
        """Add the value, unless it is there."""
        values = self._values
        if not values or values[-1] < value:
            values.append(value)
            return
        place = bisect_left(values, value)
        if values[place] != value:
            values.insert(place, value)

    def discard(self, value: T) -> None:
        """Remove the value, if it is there."""
        values = self._values
        if values and value <= values[-1]:
            place = bisect_left(values, value)
            if values[place] == value:
                del values[place]

    def count_from(self, least: T) -> int:
        """Return how many values are not smaller than this one."""
        return len(self._values) - bisect_left(self._values, least)

    def first(self, most: int) -> list[T]:
        """Return the smallest values, `most` at most."""
        return self._values[:most]

    def last(self, most: int) -> Iterable[T]:
        """Return the greatest values, `most` at most, the greatest first."""
        return islice(reversed(self._values), most)

    def nth_last(self, number: int) -> T:
        """Return the greatest value (1), the second greatest (2), and so on."""
        return self._values[-number]
