"""Production's Raft core, which here reports to the checkers."""

import random
from collections.abc import Iterable, Sequence
from typing import Any

from attrs import evolve, frozen

from meshswarm.forecast.clock import EventLoop
from meshswarm.forecast.disk import Disk
from meshswarm.forecast.hosts import Shape
from meshswarm.ids import Index, Term
from meshswarm.raft.config import RaftConfig
from meshswarm.raft.core import RaftCore
from meshswarm.raft.messages import AppendReply, Message
from meshswarm.raft.ready import Ready
from meshswarm.raft.types import Entry
from tools.sim.checkers import limits as limit_checker
from tools.sim.checkers.state import Checkers

LOG_WEIGHT = 50
"""The log counts as this much larger, so that even a short one leads to snapshots."""


@frozen(kw_only=True)
class Witness:
    """The process, the disk and the checkers that belong to a watched core."""

    loop: EventLoop
    checkers: Checkers
    disk: Disk
    rng: random.Random
    shape: Shape


class WatchedCore(RaftCore):
    """Tells the checkers what goes in and what comes out. It decides nothing itself."""

    def __init__(self, witness: Witness, config: RaftConfig, _: object, **stored: Any) -> None:
        self._witness = witness
        self.due: dict[Index, Entry] = {}
        """Entries that were handed out as committed, until they are applied."""
        shape = witness.shape
        config = evolve(
            config,
            max_append_entries=shape.max_append_entries,
            max_pending_reads=shape.max_pending_reads,
        )
        super().__init__(config, random.Random(witness.rng.getrandbits(64)), **stored)

    def ready(self) -> Ready:
        """Return the work that is to be done."""
        ready, checkers = super().ready(), self._witness.checkers
        if self._witness.loop.is_over:
            return ready
        if ready.entries or ready.committed or ready.snapshot:
            checkers.ready(self.status(), ready)
        for state in (
            ready.read_states
        ):  # before a membership change is applied: reads were confirmed by the old voters
            checkers.confirms(self, state)
        for entry in ready.committed:
            self.due[entry.index] = entry
        self._look_at(ready.messages)
        return ready

    def persisted(self, token: int) -> tuple[Message, ...]:
        """Return the messages that may be sent now that a write is durable."""
        messages = super().persisted(token)
        self._look_at(messages)
        return messages

    def _look_at(self, messages: Iterable[Message]) -> None:
        for message in messages:
            self._witness.checkers.sent(message, self._witness.disk)
            limit_checker.check_message(message, self)

    def step(self, message: Message) -> None:
        """Process a message."""
        super().step(message)
        if isinstance(message, AppendReply):
            self._witness.checkers.heard(self, message.from_)

    def propose(self, datas: Sequence[bytes]) -> tuple[Term, Index]:
        """Append commands to the log."""
        position = super().propose(datas)
        limit_checker.check_proposals(self)
        return position

    def read_index(self, context: object) -> None:
        """Start to confirm a read."""
        super().read_index(context)
        limit_checker.check_reads(self)
        self._witness.checkers.asked(self, context)

    def bytes_since(self, index: Index) -> int:
        """Return the size of the log after this entry."""
        return LOG_WEIGHT * super().bytes_since(index)
