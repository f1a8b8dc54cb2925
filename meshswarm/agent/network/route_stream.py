"""Keep an agent's copy of the routes, and exchange confirmations with its manager."""

import asyncio
import logging
from collections.abc import Callable, Sequence

from meshswarm.entry.traffic import ANSWERING
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.ids import Index, NodeId, ServiceId
from meshswarm.mesh.links import Link
from meshswarm.mesh.node_links import NodeLink
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import whole_of
from meshswarm.network.routes import APPLIED, CONFIRM, CONFIRM_S, STREAM, Routes, decode_changes

log = logging.getLogger(__name__)

AGAIN_S = 1.0
"""The pause before a stream that broke is opened again."""

CONFIRM_ROUNDS = 4
"""How many rounds of `CONFIRM_S` a stopping task waits. A busy host's proxy needs several."""


class RouteStream:
    """Calls `on_change` after each change of `routes`. Without a manager, the routes stay."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self.routes: Routes | None = None
        self.is_offered = True
        """False if the manager runs a release without routes."""
        self._on_change = on_change
        self._link: Link | None = None
        self._reported: Routes | None = None
        self._asking = asyncio.Lock()
        self._confirmed = 0

    async def follow(self, link: Link) -> None:
        """Take routes from this manager until cancelled."""
        self._link, self.is_offered = link, True
        while self.is_offered:
            try:
                await self._read(link)
            except MeshswarmError as error:
                log.info("%s sends no routes: %s", link.peer.name, error.message)
                self.is_offered = not isinstance(error, NotFound)
                self._on_change()
            await asyncio.sleep(AGAIN_S)

    async def _read(self, link: Link) -> None:
        routes = Routes()
        async with link.stream(Lane.DATA, STREAM, None) as chunks:
            async for chunk in chunks:
                index = chunk.body if isinstance(chunk.body, int) else 0
                routes = routes.changed(Index(index), decode_changes(whole_of(chunk)))
                if index:
                    self.routes = routes
                    self._on_change()
                await asyncio.sleep(0)  # many chunks may have arrived together

    def report(self, routes: Routes) -> None:
        """Tell the manager that these routes are in force on this node."""
        link, is_new = self._link, routes is not self._reported
        if is_new and link is not None and link.notify(Lane.DATA, APPLIED, int(routes.index)):
            self._reported = routes

    async def confirm(self, index: int, rounds: int = CONFIRM_ROUNDS) -> None:
        """Wait until all live nodes have the routes of this log index, at most `rounds` times."""
        async with self._asking:
            if index <= self._confirmed or self._link is None or self.routes is None:
                return
            # One question serves all tasks that leave together.
            index = max(index, self.routes.index)
            for _ in range(rounds):
                if await self._is_confirmed(self._link, index):
                    break
            else:
                log.warning("stopping tasks although some nodes may still send them traffic")
            self._confirmed = index

    async def is_answering(self, node_id: NodeId, services: Sequence[ServiceId]) -> bool:
        """Return whether another node says that these services have open requests there."""
        if self._link is None:
            return False
        try:
            link = NodeLink(node_id, self._link)
            return bool((await link.call(ANSWERING, list(services), timeout_s=CONFIRM_S)).body)
        except MeshswarmError as error:
            log.info("node=%s names no open requests: %s", node_id, error.message)
            return False

    async def _is_confirmed(self, link: Link, index: int) -> bool:
        try:
            reply = await link.call(Lane.DATA, CONFIRM, [index, True], timeout_s=CONFIRM_S + 1)
        except MeshswarmError as error:
            log.info("%s confirms no routes: %s", link.peer.name, error.message)
            return False
        return reply.body is True
