"""Give the HTTP handlers what they need of their manager."""

import os

from meshswarm.client import Client
from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.errors import Unavailable
from meshswarm.ids import ClientId, digest_id
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.settings import Settings
from meshswarm.store.view import View

LOCAL_ADMIN = Peer(name="(socket)", role=PeerRole.CLIENT, public_key=b"0" * 40)
"""The caller on the Unix socket. No client can have this name, and its key opens no connection."""


class Backend:
    """One manager as the HTTP handlers see it."""

    def __init__(self, settings: Settings, manager: ManagerNode, endpoint: Endpoint) -> None:
        self.settings = settings
        self.manager = manager
        self.endpoint = endpoint
        self.feed = manager.driver.feed
        """Wakes watchers of the state. Long work awaits `feed.turns.next()` every few ms."""
        self._clients: dict[Peer, Client] = {}

    @property
    def view(self) -> View:
        """The newest state of this manager, which may be behind that of the leader."""
        return self.feed.view

    @property
    def is_leader(self) -> bool:
        """Whether this manager leads."""
        core = self.manager.driver.core
        return core.leader == core.id

    async def read(self) -> View:
        """Return a state with all acknowledged changes. Raises `Unavailable` without a quorum."""
        return await self.manager.proposals.read()

    async def newest(self) -> View:
        """Return the state of `read`, or this manager's own if it cannot catch up."""
        if self.manager.driver.fitness.is_stuck:
            return self.view
        try:
            return await self.read()
        except Unavailable:
            return self.view

    def client_of(self, caller: Peer) -> Client:
        """Return a client with the caller's rights. The log shows its changes under that name."""
        if caller not in self._clients:
            me = self.settings.me
            own = Peer(
                name=me.name,
                role=PeerRole.MANAGER,
                public_key=me.public_key,
                address=me.address or None,
            )
            client_id = ClientId(digest_id("client", caller.public_key, os.urandom(16)))
            link = self.endpoint.link_for(caller, own)
            self._clients[caller] = Client([link], client_id, self.endpoint.start)
        return self._clients[caller]

    def forget(self, caller: Peer) -> None:
        """End the open calls and streams of a caller whose rights have ended or changed."""
        client = self._clients.pop(caller, None)
        for link in client.links if client else ():
            link.close()

    def close(self) -> None:
        """End the calls and streams of all callers."""
        for caller in list(self._clients):
            self.forget(caller)
