"""What an app has confirmed, and the verdict on what it still has. Nothing here does I/O."""

import hashlib
from collections import Counter
from collections.abc import Mapping, Sequence
from enum import StrEnum
from itertools import pairwise

from attrs import frozen


class Kind(StrEnum):
    """The kinds of writes."""

    TEXT = "text"
    """A post or an issue, which lives in the database alone."""
    FILE = "file"
    """An upload: a row in the database, and a file."""
    COMMIT = "commit"


@frozen(order=True)
class Item:
    """One write. No name is used twice."""

    kind: Kind
    name: str

    @property
    def content(self) -> bytes:
        """Return what is written. It follows from the name, so any item found can be checked."""
        size = 15_000 if self.kind is Kind.FILE else 100
        return hashlib.shake_256(f"{self.kind} {self.name}".encode()).hexdigest(size).encode()


Found = Mapping[Item, bytes | None]
"""All that an app lists, with the content that it serves; None if it serves none."""


@frozen(kw_only=True)
class Verdict:
    """The difference between a ledger and an app."""

    lost: Mapping[Item, float]
    """Confirmed writes that are missing or damaged, each with the time of its confirmation."""
    given_up: frozenset[Item]
    """The same for writes that a restore was meant to undo."""
    without_file: frozenset[Item]
    """Uploads, confirmed or not, that the app lists although their file is missing or damaged."""

    @property
    def lost_rows(self) -> dict[Item, float]:
        """Return the lost writes that a database had synced. The apps sync no upload or commit."""
        return {
            item: at_s
            for item, at_s in self.lost.items()
            if item.kind is not Kind.COMMIT and item not in self.without_file
        }


class Ledger:
    """The confirmed writes of one app. Each loss is part of one verdict only."""

    def __init__(self) -> None:
        self.confirmed: dict[Item, float] = {}
        """The writes that the app must have, each with the time of its confirmation."""
        self._without_file: frozenset[Item] = frozenset()

    def judge(self, found: Found, undone: tuple[float, float] | None = None) -> Verdict:
        """Return what has gone since the last verdict, and strike it from the ledger.

        `undone` is the period whose writes a restore may give up.
        """
        intact = {item for item, content in found.items() if content == item.content}
        gone = {item: at_s for item, at_s in self.confirmed.items() if item not in intact}
        given_up = {
            item for item, at_s in gone.items() if undone and undone[0] <= at_s <= undone[1]
        }
        without_file = frozenset(item for item in found.keys() - intact if item.kind is Kind.FILE)
        verdict = Verdict(
            lost={item: at_s for item, at_s in gone.items() if item not in given_up},
            given_up=frozenset(given_up),
            without_file=without_file - self._without_file,
        )
        self._without_file = without_file
        for item in gone:
            del self.confirmed[item]
        return verdict


@frozen(kw_only=True)
class Visit:
    """A series of writes, which ends at its first failed request."""

    name: str
    began_s: float
    ended_s: float
    failure: str = ""


def failures(visits: Sequence[Visit]) -> dict[str, int]:
    """Return the number of failed requests for each cause."""
    return dict(Counter(visit.failure for visit in visits if visit.failure).most_common())


def since_last_failure(visits: Sequence[Visit]) -> list[Visit]:
    """Return the visits that began later than any failed one. Visits overlap while some hang."""
    last_s = max((visit.began_s for visit in visits if visit.failure), default=float("-inf"))
    return [visit for visit in visits if visit.began_s > last_s]


def outage_s(visits: Sequence[Visit]) -> float | None:
    """Return the seconds until the app worked again; None if no visit has succeeded since.

    That is the time from the first failed visit to the first success after the last failed one. If
    requests waited in place of failing, it is the longest time without a success. So an app that
    was never away has about the time between two visits.
    """
    if not (recovered := since_last_failure(visits)):
        return None
    back_s = min(visit.ended_s for visit in recovered)
    failed_s = min((visit.began_s for visit in visits if visit.failure), default=back_s)
    successes = sorted(visit.ended_s for visit in visits if not visit.failure)
    marks = [min(visit.began_s for visit in visits), *successes]
    return max(back_s - failed_s, *(later - earlier for earlier, later in pairwise(marks)))
