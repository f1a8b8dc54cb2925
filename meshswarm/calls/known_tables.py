"""Find out which tables the managers know."""

from collections.abc import Iterable

from meshswarm.errors import Conflict, Invalid
from meshswarm.formats.text_codes import UNKNOWN_TABLE
from meshswarm.store.tables import Table
lazy from meshswarm.store.news import NEWS
lazy from meshswarm.store.versions import UPGRADE_FIRST

MARKS = frozendict(knows_fetched=True, knows_vitals=True, knows_problems=True)
"""Part of each request for rows. Without it, managers take the client for one before 0.6."""


class KnownTables:
    """The tables that a client may request, while some managers may run an earlier release."""

    def __init__(self) -> None:
        self._unknown: set[Table] = set()

    def asked(self, tables: Iterable[Table]) -> dict[str, object]:
        """Return the request for these tables, limited to tables that the managers know. Without
        `tables`, request all."""
        wanted = tuple(tables) or tuple(Table)
        left = [table.value for table in wanted if table not in self._unknown]
        return {"tables": left, **MARKS}

    def forgo_new(self, error: Invalid) -> None:
        """Request only the tables of the release before. Raises `error` again if new tables were
        not its cause, and `Conflict` if the managers lack a table of release 0.6."""
        if NEWS.tables - self._unknown:
            self._unknown |= NEWS.tables
        elif error.message.startswith(UNKNOWN_TABLE):
            raise Conflict(f"the managers run a release before 0.6: {UPGRADE_FIRST}") from error
        else:
            raise error
