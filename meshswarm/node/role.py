"""Decide when a node has to start again: in another role, or with the key that unlocks it.

The node's newest roster is saved for its next start.
"""

import asyncio
import logging

from attrs import field, frozen

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.errors import Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import Roster
from meshswarm.node.roster_file import RosterFile
from meshswarm.node.start import StoredRoster, managers_in

log = logging.getLogger("meshswarm.node")


@frozen
class Again:
    """The reason why a node has to start again, and the key with which it was unlocked."""

    why: str
    unlock_key: bytes | None = field(repr=False)


class RoleWatch:
    """Follows the rosters that this node's agent gets.

    `addresses` are those in the settings file, which the next start compares. `stop` is set when
    the node has to start again or was removed.
    """

    def __init__(
        self, file: RosterFile, addresses: dict[NodeId, str], role: NodeRole, stop: asyncio.Event
    ) -> None:
        self.is_removed = False
        self.is_asked_to_stop = False
        self.is_shutdown = False
        """Whether the request to stop said that the host shuts down."""
        self.manager: ManagerNode | None = None
        """The manager of this node, if it is one and can read its data."""
        self.worker_endpoint: Endpoint | None = None
        """The endpoint of this node, if it is a worker. Only present managers may connect to it."""
        self._file = file
        self._addresses = addresses
        self._role = role
        self._stop = stop
        self._new_role: NodeRole | None = None
        self._unlock_key: bytes | None = None
        self._newest: StoredRoster | None = None
        self._news = asyncio.Event()

    def take(self, roster: Roster) -> None:
        """Take a roster of the managers."""
        self._newest = StoredRoster(roster=roster, addresses=self._addresses)
        self._news.set()

    async def run(self) -> None:
        """Save and follow each new roster until cancelled. The disk does not hold up the event
        loop."""
        saved: StoredRoster | None = None
        while True:
            await self._news.wait()
            self._news.clear()
            newest = self._newest
            assert newest is not None, "news without a roster"
            if newest != saved:
                try:
                    await asyncio.to_thread(self._file.save, newest)
                except OSError as error:  # the next start will know older managers
                    log.warning("cannot save which managers there are: %s", error)
                else:
                    saved = newest
            self._follow(newest.roster, is_saved=newest == saved)

    def _follow(self, roster: Roster, *, is_saved: bool) -> None:
        """Act on a roster. A new role that could not be saved would be lost at the next start."""
        if roster.is_removed:
            self.is_removed = True
            self._stop.set()
        elif roster.role is self._role:
            if self.manager is not None:
                self.manager.learn_managers(managers_in(roster), roster.as_of)
            elif self.worker_endpoint is not None and roster.managers:
                self.worker_endpoint.set_managers(managers_in(roster))
        elif is_saved:
            self._new_role = roster.role
            self._stop.set()

    async def tell_managers(self, request: Request) -> Reply:
        """Name the managers to a client. The client may know this worker as a former manager."""
        stored = self._file.load()
        if stored is None:
            raise Unavailable("this node does not know the managers yet")
        return Reply(None, (codec.encode(stored.roster),))

    def stop_for_good(self, *, is_shutdown: bool = False) -> None:
        """Stop the node because somebody asks for it, also if it is about to start again."""
        self.is_asked_to_stop = True
        self.is_shutdown |= is_shutdown
        self._stop.set()

    def unlocked(self, unlock_key: bytes) -> None:
        """Start the node again, as a manager that can read its data."""
        self._unlock_key = unlock_key
        self._stop.set()

    def again(self, unlock_key: bytes | None) -> Again | None:
        """Return why the node has to start again; None if it need not. `unlock_key` is the key that
        it has had until now."""
        if self.is_asked_to_stop:
            return None
        if self._unlock_key is not None:
            return Again("with the unlock key", self._unlock_key)
        return Again(f"as a {self._new_role.value}", unlock_key) if self._new_role else None
