"""Tell agents of the work that transfers of volumes have for them, while this manager leads.

A reminder may be late or repeated: the agent claims the work in the log before it begins.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from attrs import evolve

from meshswarm.cluster.consensus.driver import Driver
from meshswarm.errors import MeshswarmError
from meshswarm.features.volume_transfers.decide import is_due
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.node_links import NodeLink
from meshswarm.model.registry import images_needed
from meshswarm.model.service import TaskSpec
from meshswarm.model.volume_transfer import WORK, TransferPhase, VolumeTransfer
from meshswarm.pacing.waiting import wait_at_most
from meshswarm.store.lookups.volume_transfers import (
    may_keep_running,
    specs_moved_by,
    tasks_moved_by,
    unfinished,
)
from meshswarm.store.view import Table

log = logging.getLogger("meshswarm.transfers")

REPEAT_S = 1.0
ANSWER_S = 3.0


class TransferReminders:
    """A part of each manager."""

    def __init__(self, driver: Driver, reach: Callable[[NodeId], Awaitable[NodeLink]]) -> None:
        self._driver, self._reach = driver, reach

    async def run(self) -> None:
        """Work until cancelled."""
        with self._driver.feed.watching(frozenset({Table.VOLUME_TRANSFERS})) as watch:
            while True:
                watch.take()
                rows = unfinished(self._driver.feed.view)
                async with asyncio.TaskGroup() as group:
                    for row in rows if self._driver.core.leads else ():
                        if row.worker and is_due(self._driver.feed.view, row):
                            group.create_task(self._remind(row.worker, row), name="reminder")
                await wait_at_most(REPEAT_S if rows else None, watch.wait())

    async def _remind(self, node_id: NodeId, row: VolumeTransfer) -> None:
        view = self._driver.feed.view
        specs = specs_moved_by(view, row)
        images = list(dict.fromkeys(image for spec in specs for image in images_needed(spec)))
        payloads: tuple[bytes, ...] = ()
        if images:
            named = {
                task.service_name: view.spec_of(task).task for task in tasks_moved_by(view, row)
            }
            payloads = (codec.encode(images), codec.encode(named, dict[str, TaskSpec]))
        if row.phase is TransferPhase.CHECKING and may_keep_running(view, row.target, row.paths):
            row = evolve(row, keeps_running=row.paths.keys() == {*row.names})
        try:
            link = await self._reach(node_id)
            await link.call(WORK, codec.unstructure(row), payloads, timeout_s=ANSWER_S)
        except MeshswarmError as error:  # the next round tries again
            log.debug("transfer=%s: %s", row.id, error.message)
