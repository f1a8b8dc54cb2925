"""Apply an entry early, while the leader waits for the others to write it.

Applying has no side effects, so its result can be computed in advance.
"""

from collections.abc import Sequence

from meshswarm.raft.types import Entry, EntryKind
from meshswarm.store.apply import Applied, advance, apply
from meshswarm.store.outcome import Outcome
from meshswarm.store.view import View


class EarlyApply:
    """Computes the effect of the next entry before it is committed."""

    def __init__(self) -> None:
        self._foreseen: tuple[View, Entry, Applied] | None = None

    def look(self, view: View, entries: Sequence[Entry]) -> None:
        """Compute the effect of the entry that was just appended to the log after `view`.

        Do nothing if there are several entries: the first of them will be committed before its
        effect is computed.
        """
        if len(entries) == 1:
            (entry,) = entries
            if entry.index == view.index + 1 and entry.kind is EntryKind.NORMAL:
                self._foreseen = view, entry, _applied(view, entry)

    def apply_all(self, view: View, entries: Sequence[Entry]) -> list[Applied]:
        """Return the effect of each of these entries, which follow `view` in the log."""
        results: list[Applied] = []
        for entry in entries:
            assert entry.index == view.index + 1, f"applying {entry.index} after {view.index}"
            results.append(self.apply(view, entry))
            view = results[-1].view
        return results

    def apply(self, view: View, entry: Entry) -> Applied:
        """Return the effect of this entry on `view`."""
        if (foreseen := self._foreseen) is not None:
            self._foreseen = None
            if foreseen[0] is view and foreseen[1] is entry:
                return foreseen[2]
        return _applied(view, entry)


def _applied(view: View, entry: Entry) -> Applied:
    if entry.kind is not EntryKind.NORMAL:
        after = advance(view, index=entry.index, term=entry.term)
        return Applied(view=after, outcome=Outcome(index=entry.index), changed=frozenset())
    return apply(view, index=entry.index, term=entry.term, data=entry.data)
