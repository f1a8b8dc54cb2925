"""A manager that has got its missing entries back votes after a restart too."""

import asyncio

from meshswarm.cluster.consensus.loss_notes import INCOMPLETE, LossNotes
from tests.support.managers import until


class Journal:
    """Keeps the note. `on_healed` is called while the note is being removed."""

    def __init__(self):
        self.damage = ""
        self.healed = 0
        self.on_healed = lambda: None

    @property
    def is_marked_damaged(self):
        return bool(self.damage)

    async def mark_damaged(self, what):
        self.damage = what

    async def mark_healed(self):
        self.damage = ""
        self.healed += 1
        self.on_healed()
        await asyncio.sleep(0)


async def test_a_short_loss_while_the_journal_is_marked_leaves_no_note():
    journal = Journal()
    notes = LossNotes(journal)

    def lose_again():
        journal.on_healed = lambda: None
        notes.look(is_recovering=True)
        journal.damage = INCOMPLETE  # with a write of that moment
        notes.look(is_recovering=False)

    journal.on_healed = lose_again
    async with asyncio.TaskGroup() as group:
        task = group.create_task(notes.run(), name="losses")
        notes.look(is_recovering=True)
        await until(lambda: journal.damage == INCOMPLETE)
        notes.look(is_recovering=False)
        await until(lambda: journal.healed == 2)
        assert journal.damage == ""
        journal.damage = INCOMPLETE  # with a write that had waited since the loss
        notes.look(is_recovering=False)
        await until(lambda: journal.healed == 3)
        assert journal.damage == ""
        task.cancel()
