"""Make the calls about images to managers and to other agents."""

import asyncio
import logging
from collections.abc import Sequence
from contextlib import suppress

from meshswarm.agent.session import Session
from meshswarm.errors import Denied, MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.node_links import NodeLink
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import whole_of
from meshswarm.model.image import DAMAGED, DUTIES, FIND, Duties, Location
from meshswarm.store.topics.nodes import RecordNodeEvent

log = logging.getLogger(__name__)

ANSWER_S = 10.0

PAUSES_S = (0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 4.0, 8.0)
"""The pauses while no manager serves this node, or its manager lags behind."""


class ClusterCalls:
    """Asks over the agent's session, and never accepts an older state than it has seen."""

    def __init__(self, session: Session, node_id: NodeId) -> None:
        self._session, self._node_id = session, node_id
        self._index = 0

    async def reach(self, node_id: NodeId) -> NodeLink:
        """Return the way to another agent."""
        return await self._session.reach(node_id)

    async def find(self, digest: str, index: int = 0) -> Location:
        """Return where to get an image, from a state that has at least the log entry `index`."""
        for pause_s in PAUSES_S:
            with suppress(Unavailable, Denied):  # the last attempt raises
                return await self._find(digest, index)
            await asyncio.sleep(pause_s)
        return await self._find(digest, index)

    async def _find(self, digest: str, index: int) -> Location:
        least = max(index, self._index)
        reply = await self._session.link.call(Lane.DATA, FIND, digest, timeout_s=ANSWER_S)
        location = codec.decode(whole_of(reply), Location, lenient=True)
        self._note(location.index, least)
        return location

    async def duties(self, held: Sequence[str], index: int = 0) -> Duties:
        """Return what this node keeps, from a state that has at least the log entry `index`."""
        least = max(index, self._index)
        reply = await self._session.link.call(Lane.DATA, DUTIES, list(held), timeout_s=ANSWER_S)
        duties = codec.decode(whole_of(reply), Duties, lenient=True)
        self._note(duties.index, least)
        return duties

    def _note(self, index: int, least: int) -> None:
        if index < least:
            raise Unavailable("the manager of this node lags behind")
        self._index = max(self._index, index)

    async def report_damage(self, message: str) -> None:
        """Log a damaged layer, and record it as an event of this node."""
        log.warning("%s", message)
        event = RecordNodeEvent(node_id=self._node_id, event=DAMAGED, message=message)
        try:
            await self._session.propose(event)
        except MeshswarmError as error:
            log.warning("cannot record the event: %s", error.message)
