"""Call the address command whenever the clients must be led to another node.

As with pools, a move is in the log before the command is called. So a new leader repeats a call
that may have begun.
"""

import asyncio
import json
import logging

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.cluster.outbound import command
from meshswarm.errors import MeshswarmError
from meshswarm.features.entry.decide.address import after_call, next_move
from meshswarm.model.entry import ENTRY, EntrySettings
from meshswarm.model.node import Node
from meshswarm.store.lookups.backups import is_held
from meshswarm.store.topics.entry import PutAddressMove
from meshswarm.store.view import Table

log = logging.getLogger("meshswarm.address")

CONTRACT = 1
"""The version of the requests."""

LOOK_S = 0.25

CALL_S = 60.0
"""How long a call may take. Then its process group is killed."""


class AddressMover:
    """A part of each manager. It sleeps while the cluster has no address command."""

    def __init__(self, manager: ManagerNode) -> None:
        self._driver, self._proposals = manager.driver, manager.proposals
        self._cluster_id = manager.identity.cluster_id

    async def run(self) -> None:
        """Work until cancelled."""
        with self._driver.feed.watching(frozenset({Table.HTTP_ENTRIES})) as watch:
            while True:
                entry = watch.take()[0].http_entries.get(ENTRY)
                if entry is None or not entry.settings.address_command:
                    await watch.wait()
                    continue
                try:
                    if self._driver.core.leads:
                        await self._step()
                except MeshswarmError as error:  # the next look tries again
                    log.info("the move of the address was not stored: %s", error.message)
                except Exception:  # a manager is worth more than its address
                    log.exception("cannot move the address")
                    await asyncio.sleep(CALL_S)
                await asyncio.sleep(LOOK_S)

    async def _step(self) -> None:
        view, clock = self._driver.feed.view, self._proposals.log_time_ms
        entry = view.http_entries[ENTRY]
        if is_held(view) or (move := next_move(view, entry)) is None:
            return
        if move == entry.move:
            if move.is_done or move.next_try_ms > clock() or move.target not in view.nodes:
                return
            await self._proposals.read()  # a deposed leader must not call
            node = view.nodes[move.target]
            if (error := await self._call(entry.settings, node, entry.version)) is None:
                return
            level = logging.WARNING if error else logging.INFO
            log.log(level, "moving the address to node=%s: %s", node.name, error or "done")
            move = after_call(move, error, clock())
        await self._proposals.propose(PutAddressMove(move=move, version=entry.version))

    async def _call(self, settings: EntrySettings, node: Node, version: int) -> str | None:
        """Return why the command failed; empty if it succeeded. If the entry's row changes or this
        manager stops leading, kill the command and return None."""
        request = {
            "contract": CONTRACT,
            "cluster": self._cluster_id,
            "address": settings.address or None,
            "node": node.name,
            "hostname": node.description.hostname,
            "node_address": node.description.wire.address,
            "labels": dict(node.labels),
        }
        words, body = [settings.address_command, "assign"], json.dumps(request).encode() + b"\n"

        def is_wanted() -> bool:
            row = self._driver.feed.view.http_entries[ENTRY]
            return self._driver.core.leads and row.version == version

        if not is_wanted():
            return None
        try:
            async with asyncio.timeout(CALL_S), asyncio.TaskGroup() as group:
                call = group.create_task(command.run(words, body, hidden=()), name="address")
                while not call.done() and is_wanted():
                    await asyncio.wait([call], timeout=LOOK_S)
                call.cancel()
        except TimeoutError:
            return f"the command took longer than {CALL_S:g} s, and was killed"
        return None if call.cancelled() else call.result()
