"""Tell keepers of new duties, and start the tasks whose image is back, while this manager leads.

Both only save time: agents ask for their duties each minute, and restart delays end by themselves.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from meshswarm.cluster.consensus.driver import Driver
from meshswarm.errors import MeshswarmError
from meshswarm.features.images.holders import ANSWER_S, Reach, find_holders
from meshswarm.features.images.leader import needed_by_keeper
from meshswarm.formats.text_codes import ON_NO_NODE
from meshswarm.ids import NodeId, ServiceId
from meshswarm.model.image import KEEP
from meshswarm.store.commands import RetryService
from meshswarm.store.lookups.images import engine_nodes
from meshswarm.store.view import View

log = logging.getLogger(__name__)

ROUND_S = 2.0


def awaited_images(view: View) -> dict[ServiceId, set[str]]:
    """Return the services that wait after no node could send an image, with their digests."""
    awaited: dict[ServiceId, set[str]] = {}
    for service_id, revisions in view.revisions.items():
        if not any(
            x in view.images for revision in revisions.values() for x in revision.task.digests
        ):
            continue
        tasks = view.tasks_of(service_id)
        failed = {task.revision for task in tasks if ON_NO_NODE in task.status.message}
        for task in tasks if failed else ():
            if task.is_live and task.not_before_ms > view.clock_ms and task.revision in failed:
                rows = map(view.images.get, view.spec_of(task).task.digests)
                digests = (image.digest for image in rows if image and not image.is_discarded)
                awaited.setdefault(service_id, set()).update(digests)
    return awaited


class ImageReminders:
    """A part of each manager."""

    def __init__(self, propose: Callable[[RetryService], Awaitable[object]], reach: Reach) -> None:
        self._propose, self._reach = propose, reach
        self._index = -1
        self._awaited: dict[ServiceId, set[str]] = {}
        self._duties: dict[NodeId, object] = {}
        self._reminded: dict[NodeId, object] = {}
        self._retried: dict[ServiceId, object] = {}
        """The holders at each service's last retry. Only other holders are worth a further one."""

    async def run(self, driver: Driver) -> None:
        """Work until cancelled."""
        while True:
            await asyncio.sleep(ROUND_S)
            if driver.core.leads and driver.feed.view.images:
                await self.round(driver.feed.view)

    async def round(self, view: View) -> None:
        """Do what is due. The next round repeats what fails."""
        if view.index != self._index:
            self._take(view)
        if self._awaited:
            await self._retry(view)
        async with asyncio.TaskGroup() as group:
            for node_id, duties in self._duties.items():
                if self._reminded.get(node_id) != duties:
                    group.create_task(self._remind(node_id, view.index), name="image reminder")

    def _take(self, view: View) -> None:
        self._index, self._awaited = view.index, awaited_images(view)
        # A fetch that failed may succeed once a node is back, or a disk has space again.
        nodes = {
            (node.id, node.state, bool(node.description.low_disk)) for node in engine_nodes(view)
        }
        self._duties = {node_id: (kept, nodes) for node_id, kept in needed_by_keeper(view).items()}
        self._reminded = {key: seen for key, seen in self._reminded.items() if key in self._duties}
        self._retried = {key: seen for key, seen in self._retried.items() if key in view.services}

    async def _remind(self, node_id: NodeId, index: int) -> None:
        try:
            await (await self._reach(node_id)).call(KEEP, index, timeout_s=ANSWER_S)
        except MeshswarmError as error:
            log.debug("cannot remind node=%s of its images: %s", node_id, error.message)
        else:
            self._reminded[node_id] = self._duties[node_id]

    async def _retry(self, view: View) -> None:
        found = await find_holders(view, self._reach)
        for service_id, digests in self._awaited.items():
            holders = {digest: found.names[digest] for digest in digests}
            if all(holders.values()) and self._retried.get(service_id) != holders:
                try:
                    await self._propose(RetryService(service_id=service_id))
                except MeshswarmError as error:
                    log.debug("cannot retry service=%s: %s", service_id, error.message)
                    continue
                self._reminded.clear()
            self._retried[service_id] = holders
