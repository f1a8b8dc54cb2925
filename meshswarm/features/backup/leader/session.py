"""Give the leader's work on backups its ways to the log, the nodes and the repository."""

import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path

from attrs import Factory, frozen

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.features.backup.repository import ordered
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.node_links import NodeLink
from meshswarm.model.backup import SEALED_REPOSITORY
from meshswarm.model.backup_messages import Credentials
from meshswarm.store.commands import Command
from meshswarm.store.lookups.backups import find_plan
from meshswarm.store.view import View

LOOK_S = 0.2

LONGEST_S = 24 * 3_600.0
"""How long a backup, or the open phases of a restore, may take under one leader."""


@frozen
class Session:
    """The tools that backups and restores share. `folder` is restic's place on this node."""

    manager: ManagerNode
    reach: Callable[[NodeId], Awaitable[NodeLink]]
    folder: Path
    pruning: asyncio.Lock = Factory(asyncio.Lock)
    """Held while data leaves the repository. Restores read without restic's locks, and wait."""
    shipments: set[object] = Factory(set)
    """The shipments of WAL that are under way. None begins while `pruning` is held."""

    @property
    def view(self) -> View:
        """Return the present state."""
        return self.manager.driver.feed.view

    @property
    def credentials(self) -> Credentials:
        """Return the plan's credentials, decrypted."""
        plan = find_plan(self.view)
        opened = self.manager.encryption.unsealed(SEALED_REPOSITORY, plan.sealed, plan.key_id)
        return codec.decode(opened, Credentials, lenient=True)

    async def propose(self, command: Command) -> None:
        """Carry out a command, and wait until `view` shows its effects."""
        outcome = await self.manager.proposals.propose(command)
        await self.until(lambda view: view.index >= outcome.index)

    async def order(self, node_id: NodeId, method: str, order: object) -> bytes:
        """Let a node's agent carry out an order, and return the encoded result."""
        return await ordered(await self.reach(node_id), method, order)

    async def until[T](self, find: Callable[[View], T | None]) -> T:
        """Return the first result of `find` that is true."""
        while True:
            if found := find(self.view):
                return found
            await asyncio.sleep(LOOK_S)
