"""Report this host's conditions. The leader's verdict is in `control.nodes.conditions`."""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from attrs import evolve

from meshswarm.agent.settings import AgentIdentity
from meshswarm.errors import MeshswarmError
from meshswarm.model.node_condition import NodeCondition, Symptoms
from meshswarm.store.commands import Command
from meshswarm.store.topics.nodes import ReportSymptoms

log = logging.getLogger(__name__)

LOOK_S = 1.0


class SymptomReporter:
    """Asks its sources every second, and proposes each change.

    No source may block: the report must get out while the engine or a disk hangs.
    """

    def __init__(self, me: AgentIdentity, propose: Callable[[Command], Awaitable[None]]) -> None:
        self.sources: list[Callable[[], NodeCondition | None]] = []
        self.of_links: Callable[[], Symptoms] = Symptoms
        self.on_change: Callable[[], None] = lambda: None
        self._me, self._propose = me, propose
        self._reported: Symptoms | None = Symptoms()
        """None if the last report may or may not be in the log."""
        self._turn = asyncio.Lock()

    async def run(self) -> None:
        """Keep the cluster informed until cancelled."""
        while True:
            await asyncio.sleep(LOOK_S)
            try:
                await self.report()
            except MeshswarmError as error:  # the next round repeats it
                log.debug("cannot report this host's symptoms: %s", error.message)

    async def report(self) -> None:
        """Propose the present symptoms, unless the cluster has them. Raises `MeshswarmError`."""
        async with self._turn:
            conditions = tuple(filter(None, (source() for source in self.sources)))
            symptoms, me = evolve(self.of_links(), conditions=conditions), self._me
            if symptoms == self._reported:
                return
            for condition in conditions if self._reported is not None else ():
                log.warning("this node cannot serve its tasks: %s", condition.message)
            self.on_change()
            self._reported = None
            await self._propose(
                ReportSymptoms(node_id=me.node_id, incarnation=me.incarnation, symptoms=symptoms)
            )
            self._reported = symptoms
