"""Note in the journal whether entries are missing, so that a restarted manager knows it too."""

import asyncio
import logging

from meshswarm.cluster.journal.journal import Journal

log = logging.getLogger("meshswarm.raft")

INCOMPLETE = "entries that the others hold are missing here"
"""The journal's note while a leader restores missing entries."""


class LossNotes:
    """Writes and removes the note as the core begins and ends to recover.

    Each write of a recovering core carries the note too. So the note must be removed after every
    recovery, even if it was too short for `run` to see.
    """

    def __init__(self, journal: Journal) -> None:
        self._journal = journal
        self._lost = asyncio.Event()
        self._repaired = asyncio.Event()

    def look(self, *, is_recovering: bool) -> None:
        """Take the present state of the core."""
        if is_recovering:
            self._repaired.clear()
            self._lost.set()
        else:
            self._repaired.set()
            if self._journal.is_marked_damaged:  # also by a write that had waited since the loss
                self._lost.set()

    async def run(self) -> None:
        """Write the notes until cancelled."""
        while True:
            await self._lost.wait()
            if not self._repaired.is_set():
                log.warning("the log is not complete: not voting until a leader has completed it")
                await self._journal.mark_damaged(INCOMPLETE)
                while not self._repaired.is_set():
                    await self._repaired.wait()
                log.warning("the log is complete: voting again")
            self._lost.clear()  # entries may be lost again while the journal is marked
            if self._journal.is_marked_damaged:
                await self._journal.mark_healed()
