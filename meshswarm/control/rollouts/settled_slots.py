"""Count the slots of a rollout that need no look one by one.

Most slots of a large service either have the old revision and wait for their turn, or have had the
new one for so long that the rollout no longer watches them. Slots that have completed with the
new revision need no look either.
"""

from collections.abc import Collection, Iterable, Sequence
from itertools import chain, islice

from attrs import frozen

from meshswarm.control.ordered_set import Ordered
from meshswarm.control.services.idle_slots import ServiceSlots
from meshswarm.control.services.slots import Slot


@frozen
class SettledSlots:
    """The slots that are only counted. `known` is None if there are none."""

    known: ServiceSlots | None = None
    on_dead_nodes: frozenset[int] = frozenset()
    """Settled slots whose nodes are down. They are examined one by one, so `well` leaves them
    out."""

    @property
    def well(self) -> int:
        """Return how many of these slots have the current revision and are well."""
        if self.known is None:
            return 0
        return len(self.known.settled) + len(self.known.finished.well) - len(self.on_dead_nodes)

    @property
    def outdated(self) -> int:
        """Return how many of these slots wait for their turn."""
        return sum(map(len, self._outdated_groups()))

    def __contains__(self, key: str) -> bool:
        """Return whether the slot with this name is only counted."""
        if self.known is None or not key.isdecimal():
            return False
        known, number = self.known, int(key)
        is_well = number in known.settled or number in known.finished.well
        return is_well or any(number in group for group in self._outdated_groups())

    def next_outdated(self, failed: Collection[str], most: int) -> Sequence[Slot]:
        """Return the first slots to renew, `most` at most; those that `failed` come last."""
        if self.known is None:
            return ()
        numbers = iter(self._outdated())
        if failed:
            fresh = (number for number in self._outdated() if str(number) not in failed)
            again = (number for number in self._outdated() if str(number) in failed)
            numbers = chain(fresh, again)
        return self.known.numbered(islice(numbers, most))

    def _outdated(self) -> Iterable[int]:
        return chain.from_iterable(self._outdated_groups())

    def _outdated_groups(self) -> tuple[Ordered[int], ...]:
        """Return the outdated slots. Those in which nothing runs come first: renewing them
        interrupts nothing."""
        known = self.known
        return (known.finished.outdated, known.never_begun, known.outdated) if known else ()


NOTHING = SettledSlots()
