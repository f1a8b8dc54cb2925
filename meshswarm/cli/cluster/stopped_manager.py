"""Open the data of this host's manager while its node is stopped."""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

from attrs import frozen

from meshswarm.answers import Answer
from meshswarm.cli.terminal.pasted_argument import payload_of
from meshswarm.client import connected
from meshswarm.cluster.manager_node import Identity, Restored
from meshswarm.cluster.members.membership import Membership
from meshswarm.errors import Denied, Invalid
from meshswarm.formats.pasted_line import UNLOCK_KEY
from meshswarm.mesh.keys import KeyPair
from meshswarm.model.node import NodeRole
from meshswarm.node import lifecycle as node
from meshswarm.node import part_settings as node_settings
from meshswarm.node.datadir import DataDir
from meshswarm.node.roster_file import RosterFile
from meshswarm.node.start import start_of
from meshswarm.settings import load_settings


@frozen
class StoppedManager:
    """A manager whose node does not run, with its open data."""

    identity: Identity
    membership: Membership
    restored: Restored
    keys: KeyPair
    address: str
    """Where the other nodes reach the manager, by its settings."""

    async def others(self) -> list[Answer]:
        """Ask the other managers for their status, in this manager's name."""
        managers = [
            manager for manager in self.membership.managers if manager.id != self.identity.node_id
        ]
        async with connected(self.keys, name=self.identity.name, managers=managers) as client:
            return await client.statuses()


@asynccontextmanager
async def stopped_manager(config: Path) -> AsyncIterator[StoppedManager]:
    """Yield the manager with these settings, and keep its node from starting meanwhile.

    :raises Conflict: if the node runs, or the data is that of another node.
    :raises Invalid: if it is a worker.
    :raises Denied: if it is locked, and the unlock key on standard input is wrong.
    """
    settings = load_settings(config, os.environ)
    keys, name = node_settings.own_keys(settings), settings.node.name
    with DataDir.claim(settings.node.data_dir, settings.cluster.id, settings.me.id) as data_dir:
        start = start_of(settings, RosterFile(data_dir.path).load())
        restored = node.stored_state(settings, data_dir, start, keys)
        if restored is None and start.role is NodeRole.MANAGER:
            unlock_key = payload_of("-", UNLOCK_KEY)
            restored = node.stored_state(settings, data_dir, start, keys, unlock_key)
            if restored is None:
                raise Denied(f"{name} was locked with another unlock key")
        if restored is None:
            raise Invalid(
                f"{name} is a worker, and has no state of the cluster",
                hint="recover a manager: `meshswarm cluster status` lists them",
            )
        try:
            yield StoppedManager(
                node_settings.identity_of(settings),
                node_settings.membership_of(start),
                restored,
                keys,
                settings.me.address,
            )
        finally:
            await restored.journal.close()
