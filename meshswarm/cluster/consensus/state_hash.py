"""Compare the managers' states by fingerprints at equal log indexes.

Equal logs must give equal states. A bug, a flipped bit in memory, or two versions that read a
command differently can break this unnoticed. There are two fingerprints:

- One of the *entries* in each window of the log: the effects of all entries, and the rows that
  every 64th one wrote. It is cheap and finds differences soon. Windows begin at the same indexes on
  all managers. After a restart or a snapshot, a manager takes part again from the next window on.
- One of the whole *state*, after the first entry of each minute of log time. It finds every
  difference. Large states are compared less often, to limit the processor time it takes.

The majority is assumed to be right. Without a majority, nobody can say which state is wrong. Apart
from hashing, this module is pure.
"""

import hashlib
import struct
from collections import OrderedDict
from collections.abc import Callable, Collection, Iterator, Mapping
from enum import Enum
from heapq import nsmallest

from attrs import evolve, frozen

from meshswarm.formats import codec
from meshswarm.ids import Index, NodeId
from meshswarm.store.feed import row_of
from meshswarm.store.outcome import Outcome, Refusal
from meshswarm.store.view import Key, View
from meshswarm.store.view_encoding import view_slices

SAMPLED_EVERY = 64
"""The rows of every 64th entry are compared, not those of all entries: to encode a row costs more
than to apply a small command."""

SAMPLED_ROWS = 4
"""How many rows and outcomes of a sampled entry are compared, beginning with the smallest keys."""

KEPT = 64
"""How many fingerprints wait for those of the other managers. Beyond that, the oldest are
dropped."""

TASKS_PER_EXTRA_MINUTE = 10_000
"""For each further 10,000 tasks, comparisons of whole states are one more minute apart."""

DIGEST_BYTES = 16

_pack = struct.Struct(">QQqIB").pack
"""Packs the values that are compared for each entry: index, term, log time, number of changed rows,
and whether the entry was refused."""


class Kind(Enum):
    """The kinds of fingerprints."""

    ENTRIES = "entries"
    STATE = "state"


@frozen
class Fingerprint:
    """A fingerprint that is equal on all managers with equal states at `index`."""

    kind: Kind
    index: Index
    digest: bytes


def state_fingerprint(
    view: View, paced: Callable[[Iterator[bytes]], Iterator[bytes]] = iter
) -> Fingerprint:
    """Return the fingerprint of all tables of a view. This takes as long as encoding the view.

    `paced` passes on the encoded parts, and may pause between them. Of a refusal only the code
    counts: clients' sessions outlive an upgrade, and each release may word a refusal differently.
    """
    for session in view.clients.values():
        if any(answer.refusal or answer.parts for answer in session.answers.values()):
            answers = {number: _without_words(answer) for number, answer in session.answers.items()}
            view = evolve(
                view, clients=view.clients.set(session.id, evolve(session, answers=answers))
            )
    digest = hashlib.blake2b(digest_size=DIGEST_BYTES)
    for part in paced(view_slices(view)):
        digest.update(part)
    return Fingerprint(Kind.STATE, view.index, digest.digest())


def _without_words(outcome: Outcome) -> Outcome:
    refusal = outcome.refusal and Refusal(code=outcome.refusal.code, message="")
    return evolve(outcome, refusal=refusal, parts=tuple(map(_without_words, outcome.parts)))


class RollingHash:
    """Follows the applied entries of one manager, and reports when a comparison is due.

    `tell` gets the fingerprint of each complete window, and `due` gets each view that needs a
    fingerprint of its whole state. The user of this class sets both.
    """

    def __init__(self, view: View, *, window: int, state_every_ms: int) -> None:
        self.tell: Callable[[Fingerprint], None] = _ignore
        self.due: Callable[[View], None] = _ignore
        self._window = window
        self._state_every_ms = state_every_ms
        self._noted = bytearray()
        self._is_whole = False
        self._next_ms = 0
        self.restart(view)

    def restart(self, view: View) -> None:
        """Continue from another view, for example that of a snapshot."""
        self._noted.clear()
        self._is_whole = view.index % self._window == 0
        self._next_ms = self._after(view.clock_ms)

    def note(self, view: View, outcome: Outcome, changed: Collection[Key]) -> None:
        """Add the outcome of the entry that led to `view`."""
        index = view.index
        refused = outcome.refusal is not None
        self._noted += _pack(index, view.term, view.clock_ms, len(changed), refused)
        if not index % SAMPLED_EVERY:
            self._sample(view, outcome, changed)
        if not index % self._window:
            self._end_window(index)
        if not 0 < self._next_ms - view.clock_ms <= self._state_every_ms:  # also if it was set back
            self._end_minute(view)

    def _end_minute(self, view: View) -> None:
        """Report the view if its entry is the first of a period. The period's length depends on the
        view alone, so all managers choose the same entries."""
        period_ms = self._state_every_ms * (1 + len(view.tasks) // TASKS_PER_EXTRA_MINUTE)
        before_ms, self._next_ms = self._next_ms - 1, self._after(view.clock_ms)
        if view.clock_ms // period_ms > before_ms // period_ms:
            self.due(view)

    def _sample(self, view: View, outcome: Outcome, changed: Collection[Key]) -> None:
        some = evolve(
            outcome, parts=outcome.parts[:SAMPLED_ROWS], effects=outcome.effects[:SAMPLED_ROWS]
        )
        self._noted += codec.encode(some)
        for table, key in nsmallest(SAMPLED_ROWS, changed, key=_order):
            # Not as one list, whose items would not use the code that `codec` keeps for a class.
            items = map(codec.encode, (table.value, key, row_of(view, table, key)))
            self._noted += b"".join((codec.array_head(3), *items))

    def _end_window(self, index: Index) -> None:
        if self._is_whole:
            digest = hashlib.blake2b(self._noted, digest_size=DIGEST_BYTES).digest()
            self.tell(Fingerprint(Kind.ENTRIES, index, digest))
        self._noted.clear()
        self._is_whole = True

    def _after(self, clock_ms: int) -> int:
        return (clock_ms // self._state_every_ms + 1) * self._state_every_ms


def _ignore(_: object) -> None:
    """Do nothing, while no function is set."""


def _order(key: Key) -> tuple[str, str]:
    return key[0].value, key[1]


# --- comparison -----------------------------------------------------------------------------------


@frozen(kw_only=True)
class Agreement:
    """The result of comparing fingerprints of one kind at one index, as far as they have
    arrived."""

    index: Index
    differing: frozenset[NodeId]
    """The other managers whose state differs from this one's."""
    agreeing: frozenset[NodeId]
    is_decided: bool
    """Whether a majority of the voters agrees. Otherwise nobody can say which state is wrong."""
    is_mine_wrong: bool
    """Whether a majority agrees on another state than this manager's."""


class Comparison:
    """Collects the fingerprints of all managers."""

    def __init__(self, me: NodeId) -> None:
        self._me = me
        self._known: OrderedDict[tuple[Kind, Index], dict[NodeId, bytes]] = OrderedDict()

    def add(
        self, node: NodeId, fingerprint: Fingerprint, voters: Collection[NodeId]
    ) -> Agreement | None:
        """Add a fingerprint. Returns a verdict if this manager's own fingerprint can be
        compared."""
        place = fingerprint.kind, fingerprint.index
        digests = self._known.setdefault(place, {})
        digests[node] = fingerprint.digest
        while len(self._known) > KEPT:
            self._known.popitem(last=False)
        mine = digests.get(self._me)
        if mine is None or len(digests) == 1:
            return None
        return _judged(self._me, fingerprint.index, digests, voters)


def _judged(
    me: NodeId, index: Index, digests: Mapping[NodeId, bytes], voters: Collection[NodeId]
) -> Agreement:
    majority = len(voters) // 2 + 1
    votes = [digests[voter] for voter in voters if voter in digests]
    won = next((digest for digest in votes if votes.count(digest) >= majority), None)
    others = digests.keys() - {me}
    return Agreement(
        index=index,
        differing=frozenset(node for node in others if digests[node] != digests[me]),
        agreeing=frozenset(node for node in others if digests[node] == digests[me]),
        is_decided=won is not None,
        is_mine_wrong=won is not None and won != digests[me],
    )
