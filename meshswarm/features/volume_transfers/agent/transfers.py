"""Take this node's steps of volume transfers: claim each in the log, do it, and report.

The agent remembers nothing. After a restart the leader reminds it, and it makes a new attempt.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import count

from attrs import evolve

from meshswarm.agent.volumes.data import VolumeData
from meshswarm.agent.volumes.group_gate import CheckStart
from meshswarm.errors import Denied, MeshswarmError, Unavailable
from meshswarm.features.volume_transfers.agent.steps import (
    Fetch,
    Reach,
    Require,
    TransferStep,
    serve_volumes,
)
from meshswarm.formats import codec
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import serve_call
from meshswarm.mesh.requests import Reply, Request
from meshswarm.model.registry import NeededImage
from meshswarm.model.service import TaskSpec
from meshswarm.model.volume_transfer import WORK, VolumeTransfer
from meshswarm.store.commands import Command
from meshswarm.store.topics.volumes import ClaimTransfer, ReportTransfer

log = logging.getLogger(__name__)

REPORT_S = 1.0
"""The time between two reports of progress. Each is an entry of the log."""

FETCH_REPORTS = 10
"""While images are fetched, only every tenth report is made. It keeps the move from counting as
stalled, and its refusal ends the fetch of a move that was cancelled."""

LONGEST_PAUSE_S = 60
"""The pause after a failed attempt doubles up to this time."""


class Transfers:
    """The agent's part in transfers. It makes one attempt at a time for each transfer."""

    def __init__(
        self,
        endpoint: Endpoint,
        data: VolumeData,
        propose: Callable[[Command], Awaitable[None]],
        reach: Reach,
        require: Require,
        fetch: Fetch | None = None,
        check_start: CheckStart | None = None,
    ) -> None:
        self.data = data
        self._endpoint = endpoint
        self._propose, self._reach, self._require = propose, reach, require
        self._fetch, self._check_start = fetch, check_start
        self._images: dict[str, list[NeededImage]] = {}
        """The images that the latest reminder of each transfer has named."""
        self._specs: dict[str, dict[str, TaskSpec]] = {}
        """The services that it has named, which must be able to start here."""
        self._rows: dict[str, VolumeTransfer] = {}
        """The newest known row of each transfer that is being worked on."""
        self._new: asyncio.Queue[str] = asyncio.Queue()
        serve_call(endpoint, WORK, self._reminded)
        serve_volumes(endpoint, data)

    async def run(self) -> None:
        """Work until cancelled."""
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    transfer_id = await self._new.get()
                    group.create_task(self._work(transfer_id), name="volume transfer")
        finally:
            self._rows, self._images, self._specs, self._new = {}, {}, {}, asyncio.Queue()
            self.data.close()

    async def _reminded(self, request: Request) -> Reply:
        row: VolumeTransfer = codec.structure(request.body, VolumeTransfer, lenient=True)
        images, specs, *_ = (*map(bytes, request.payloads), b"", b"")
        if images:
            self._images[row.id] = codec.decode(images, list[NeededImage], lenient=True)
        if specs:
            self._specs[row.id] = codec.decode(specs, dict[str, TaskSpec], lenient=True)
        known = self._rows.get(row.id)
        if known is None:
            self._new.put_nowait(row.id)
        if known is None or known.version < row.version:
            self._rows[row.id] = row
        return Reply()

    async def _work(self, transfer_id: str) -> None:
        """Make one attempt, and one more for each later phase that becomes known meanwhile."""
        phase = None
        while (row := self._rows[transfer_id]).phase is not phase:
            phase = row.phase
            try:
                await self._attempt(row)
            except* MeshswarmError as errors:  # the leader reminds us if work is left
                log.info("transfer=%s: %s", row.id, errors.exceptions[0])
        del self._rows[transfer_id]
        self._images.pop(transfer_id, None)
        self._specs.pop(transfer_id, None)

    async def _attempt(self, row: VolumeTransfer) -> None:
        node_id, attempt = self._endpoint.id, row.attempt + 1
        await self._propose(
            ClaimTransfer(id=row.id, node_id=node_id, phase=row.phase, attempt=attempt)
        )
        report = ReportTransfer(id=row.id, node_id=node_id, phase=row.phase, attempt=attempt)
        images = self._images.get(row.id, ())
        step = TransferStep(row, self.data, self._reach, self._require, self._fetch, images)
        if self._check_start is not None and row.id in self._specs:
            step.find_obstacle = partial(self._check_start, self._specs[row.id], row.names)
        async with asyncio.TaskGroup() as group:
            progress = group.create_task(self._tell_progress(report, step), name="progress")
            result = await _result(report, step)
            progress.cancel()
        await self._deliver(result)
        for _ in range(min(2 ** min(attempt, 10), LONGEST_PAUSE_S) if result.obstacle else 0):
            if self._rows[row.id].phase is row.phase:
                await asyncio.sleep(1)

    async def _tell_progress(self, report: ReportTransfer, step: TransferStep) -> None:
        """Report until the cluster refuses a report, which ends the attempt."""
        for turn in count(1):
            await asyncio.sleep(REPORT_S)
            is_due = step.is_fetching and turn % FETCH_REPORTS == 0
            has_passed = self._rows[report.id].phase is not report.phase
            if has_passed or is_due or step.size_bytes != report.size_bytes:
                report = evolve(report, size_bytes=step.size_bytes)
                with suppress(Unavailable):  # the copy goes on during an election
                    await self._propose(report)

    async def _deliver(self, result: ReportTransfer) -> None:
        while True:
            try:
                return await self._propose(result)
            except Unavailable:
                await asyncio.sleep(REPORT_S)


async def _result(report: ReportTransfer, step: TransferStep) -> ReportTransfer:
    try:
        await step.take()
    except MeshswarmError as error:
        log.warning("transfer=%s %s: %s", report.id, report.phase.value, error.message)
        # A manager that lags behind the log denies the call.
        if isinstance(error, Unavailable | Denied):
            return evolve(report, obstacle=error.message)
        return evolve(report, obstacle=error.sentence, is_lasting=True)
    report = evolve(report, keeps_running=step.keeps_running)
    return evolve(report, is_done=True, size_bytes=step.size_bytes, warning=step.warning)
