"""Replace ext4 by a journal. Each sector of an image names one state of the group's volumes."""

from typing import NamedTuple

from meshswarm.forecast.clock import Violation
from tools.sim.mirror.disk import SimImage
from tools.sim.standby.storage import Data

SECTOR_BYTES = 8

IMAGE_BYTES = SECTOR_BYTES << 16


class JournalEntry(NamedTuple):
    """One state of the volumes. It is valid only after the entry from which it was made."""

    sector: bytes
    offset: int
    parent: bytes
    barrier: int
    """The offset up to which the journal had been flushed when this entry was written."""
    data: Data


EMPTY = JournalEntry(b"", -SECTOR_BYTES, b"", -SECTOR_BYTES, {})


class Journal:
    """All entries that were ever written in one world."""

    def __init__(self) -> None:
        self._entries: dict[bytes, JournalEntry] = {}

    def append(self, last: JournalEntry, barrier: int, data: Data) -> JournalEntry:
        """Return a new entry that follows `last`."""
        sector = (len(self._entries) + 1).to_bytes(SECTOR_BYTES)
        entry = JournalEntry(sector, last.offset + SECTOR_BYTES, last.sector, barrier, dict(data))
        self._entries[sector] = entry
        return entry

    def replay(self, image: SimImage, owner: str) -> JournalEntry:
        """Return an image's last valid entry. Raise `Violation` if no power cut leaves it so."""
        last, entries, sectors = EMPTY, self._entries, image.sectors
        while entry := entries.get(sectors.get(last.offset + SECTOR_BYTES, b"")):
            if entry.parent != last.sector:
                break
            last = entry
        for offset in sectors.keys() - range(0, last.offset + 1, SECTOR_BYTES):
            if (entry := entries.get(sectors[offset])) and entry.barrier > last.offset:
                raise Violation(f"the image on {owner} is a state that never existed")
        return last
