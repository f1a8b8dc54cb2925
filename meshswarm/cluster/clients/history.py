"""Read the replicated log from this manager's journal, in words for `cluster log`."""

from collections.abc import AsyncIterator

from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.journal.journal import Journal
from meshswarm.formats import codec
from meshswarm.ids import Index
from meshswarm.raft.confchange import decode
from meshswarm.raft.types import ConfChangeKind, Entry, EntryKind
from meshswarm.store.command_text import in_words
from meshswarm.store.commands import decode_command
from meshswarm.store.log_entry import LogEntry
from meshswarm.store.view import View

PAGE = 256
"""How many entries are read from the journal at once."""

MAX_BYTES = 4 << 20
"""How many bytes are read from the journal at once."""

Line = list[object]
"""[index, term, at_ms | None, proposer, description]"""


class History:
    """The committed log of this manager, as lines."""

    def __init__(self, driver: Driver, journal: Journal) -> None:
        self._driver = driver
        self._journal = journal

    async def lines(self, first: int | None, tail: int | None, follow: bool) -> AsyncIterator[Line]:
        """Yield applied entries from index `first` on, or the last `tail` entries.

        With `follow`, wait for further entries without end. Compacted entries are left out.
        """
        applied = self._driver.feed.view.index
        start = first if first is not None else applied - (tail if tail is not None else 50) + 1
        next_index = Index(max(1, start))
        while True:
            applied = self._driver.feed.view.index
            while next_index <= applied:
                end = Index(min(applied + 1, next_index + PAGE))
                entries = await self._journal.read(next_index, end, MAX_BYTES)
                for entry in entries:
                    yield line_of(entry, self._driver.feed.view)
                next_index = Index(entries[-1].index + 1) if entries else end
            if not follow:
                return
            await self._driver.applied(next_index)


def line_of(entry: Entry, view: View) -> Line:
    """Describe one entry. An unreadable entry is described as such."""
    head: Line = [entry.index, entry.term]
    match entry.kind:
        case EntryKind.NOOP:
            return [*head, None, "raft", f"a leader begins term {entry.term}"]
        case EntryKind.CONF_CHANGE:
            return [*head, None, "raft", _change_in_words(entry, view)]
        case EntryKind.NORMAL:
            try:
                decoded = LogEntry.decoded(entry.data)
                words = in_words(decode_command(decoded.command), view)
                return [*head, decoded.at_ms, decoded.by, words]
            except codec.Undecodable as error:
                return [*head, None, "?", f"unreadable: {error.message}"]


_CHANGES = {
    ConfChangeKind.ADD_LEARNER: "{} begins to learn the log",
    ConfChangeKind.ADD_VOTER: "{} votes from now on",
    ConfChangeKind.DEMOTE: "{} does not vote any more",
    ConfChangeKind.REMOVE: "{} is no manager any more",
    ConfChangeKind.DISMISS: "{} is no manager any more",
    ConfChangeKind.RECOVER: "{} was recovered, and is the only manager that votes",
}


def _change_in_words(entry: Entry, view: View) -> str:
    change = decode(entry.data)
    row = view.members.get(change.node) or view.nodes.get(change.node)
    return _CHANGES[change.kind].format(row.name if row is not None else change.node)
