"""Send a client's requests to one manager after the other, until one answers."""

from collections.abc import AsyncGenerator, Callable, Sequence

from meshswarm.calls.attempts import Attempts, Patience
from meshswarm.errors import Unavailable
from meshswarm.ids import NodeId
from meshswarm.mesh.links import Link
from meshswarm.mesh.node_links import NodeLink, reach
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import Chunk, Reply


class ManagerCalls:
    """Calls and streams to any of these managers."""

    def __init__(self, links: Sequence[Link], patience: Patience) -> None:
        self.links = list(links)
        """The managers, the one that is asked first in front."""
        self._patience = patience

    @property
    def asks_first(self) -> str:
        """The name of the manager that is asked first: the leader, as far as this client knows."""
        return self.links[0].peer.name

    def dial(self, lane: Lane) -> None:
        """Connect the lane of a later request now, while the requests before it are under way."""
        self.links[0].open(lane)

    async def call(
        self,
        lane: Lane,
        method: str,
        body: object,
        *,
        payloads: tuple[bytes, ...] = (),
        repeatable: bool = False,
    ) -> Reply:
        """Return the first answer of a manager.

        A request that changes nothing is `repeatable`, and never fails with `OutcomeUnknown`.
        """
        tries = Attempts(self.links, self._patience)
        while (link := await tries.next()) is not None:
            try:
                reply = await link.call(lane, method, body, payloads, timeout_s=tries.try_s(link))
            except Unavailable as error:
                tries.note(link, error)
            else:
                self._prefer(link)
                return reply
        raise tries.error(repeatable=repeatable)

    async def chunks(
        self, lane: Lane, method: str, body: Callable[[], object], *, resume: bool = True
    ) -> AsyncGenerator[Chunk]:
        """Yield the chunks of a stream.

        With `resume` a broken stream continues at another manager, with a new `body()`.
        """
        tries = Attempts(self.links, self._patience)
        while (link := await tries.next()) is not None:
            has_begun = False
            try:
                async with link.stream(lane, method, body()) as chunks:
                    async for chunk in chunks:
                        has_begun = True
                        yield chunk
                self._prefer(link)
                return
            except Unavailable as error:
                if has_begun and not resume:
                    raise
                if has_begun:
                    tries = Attempts(self.links, self._patience)
                tries.note(link, error)
        raise tries.error(repeatable=True)

    async def reach(self, node_id: NodeId) -> NodeLink:
        """Return the way to a node's agent. Raises `Unavailable` if no manager hears the node."""
        return await reach(self.links, node_id)

    def _prefer(self, link: Link) -> None:
        if self.links[0] is not link:
            self.links.remove(link)
            self.links.insert(0, link)

    def _turn_to(self, leader: tuple[bytes, ...]) -> None:
        """Ask the leader first from now on. `leader` is empty if the answer did not name one."""
        for link in self.links if leader else ():
            if (link.peer.id.encode(),) == leader:
                self._prefer(link)
                return
