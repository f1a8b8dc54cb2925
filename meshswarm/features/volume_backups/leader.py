"""Let agents carry out the runs of backup jobs while this manager leads.

A run is under way until its end is in the log, so a new leader orders it again. The name of the
backup is that of the run, so the node keeps one file however often it gets the order.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from attrs import evolve

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.formats.text_codes import KEPT_ON
from meshswarm.ids import NodeId, ServiceId
from meshswarm.mesh.node_links import NodeLink
from meshswarm.model.job import Run, RunPhase, RunReason
from meshswarm.model.volume_backup import KEEP, TIMEOUT_S, BackupSpec, KeepOrder, backup_name
from meshswarm.pacing.waiting import wait_at_most
from meshswarm.store.lookups.volume_transfers import NodeDown, keeper_of, name_of, source_of
from meshswarm.store.topics.jobs import SetRun
from meshswarm.store.view import Table, View

log = logging.getLogger("meshswarm.backups")

MAX_AT_ONCE = 4
"""How many scheduled backups are made at a time. Further runs wait."""

PAUSES_S = (1.0, 2.0, 4.0, 8.0, 15.0, 30.0)
"""The pauses between attempts that meet a passing obstacle, such as a node that restarts."""

LOOK_S = 0.5
"""How often a manager checks whether it leads, while a backup is under way."""


class BackupRunner:
    """A part of each manager."""

    def __init__(
        self, manager: ManagerNode, reach: Callable[[NodeId], Awaitable[NodeLink]]
    ) -> None:
        self._driver, self._feed = manager.driver, manager.driver.feed
        self._propose, self._reach = manager.proposals.propose, reach
        self._turns = asyncio.Semaphore(MAX_AT_ONCE)

    async def run(self) -> None:
        """Work until cancelled. The work for a run stops if the run ends or leadership is lost."""
        working: dict[tuple[ServiceId, int], asyncio.Task[None]] = {}
        with self._feed.watching(frozenset({Table.RUNS})) as watch:
            async with asyncio.TaskGroup() as group:
                while True:
                    due = _under_way(watch.take()[0])
                    ours = due if self._driver.core.leader == self._driver.core.id else {}
                    for key in working.keys() - ours.keys():
                        working.pop(key).cancel()
                    for key in ours.keys() - working.keys():
                        working[key] = group.create_task(self._carry_out(*ours[key]), name="backup")
                    await wait_at_most(LOOK_S if due else None, watch.wait())

    async def _carry_out(self, run: Run, spec: BackupSpec, timeout_s: float) -> None:
        try:
            end = _end(run, await self._back_up(run, spec, timeout_s), has_failed=False)
        except MeshswarmError as error:
            log.warning("backup failed volume=%s: %s", spec.volume, error.message)
            end = _end(run, error.message, has_failed=True)
        while True:
            try:
                await self._propose(end)
                return
            except MeshswarmError as error:
                log.warning("cannot record a backup volume=%s: %s", spec.volume, error.message)
                await asyncio.sleep(PAUSES_S[0])

    async def _back_up(self, run: Run, spec: BackupSpec, timeout_s: float) -> str:
        """Return a sentence about the backup once it is kept."""
        for pause_s in PAUSES_S:
            try:
                return await self._attempt(run, spec, timeout_s)
            except (Unavailable, NodeDown) as error:
                log.info("backup is tried again volume=%s: %s", spec.volume, error.message)
                await asyncio.sleep(pause_s)
        return await self._attempt(run, spec, timeout_s)

    async def _attempt(self, run: Run, spec: BackupSpec, timeout_s: float) -> str:
        async with self._turns:
            view = self._feed.view
            source = await asyncio.to_thread(source_of, view, spec, "`node`")
            order = KeepOrder(
                name=backup_name(spec.volume, run.started_at_ms, run.number),
                source=evolve(source, timeout_s=timeout_s),
                keep=spec.keep,
            )
            keeper = keeper_of(view, spec, source.node_id)
            link = await self._reach(keeper)
            async with link.stream(KEEP, codec.unstructure(order)) as chunks:
                async for _ in chunks:
                    return f"{order.name}{KEPT_ON}{name_of(view, keeper)}"
            raise Unavailable(f"{name_of(view, keeper)} did not confirm the backup")


def _under_way(view: View) -> dict[tuple[ServiceId, int], tuple[Run, BackupSpec, float]]:
    """Return each unfinished backup with its time limit, by its run and edition."""
    runs = (run for run in view.runs.values() if run.phase is RunPhase.RUNNING)
    return {
        (run.service_id, run.edition): (run, spec.backup, spec.active_deadline_s or TIMEOUT_S)
        for run in runs
        if (spec := view.services[run.service_id].spec).backup is not None
    }


def _end(run: Run, message: str, *, has_failed: bool) -> SetRun:
    return SetRun(
        service_id=run.service_id,
        edition=run.edition,
        phase=RunPhase.FAILED if has_failed else RunPhase.COMPLETE,
        reason=RunReason.BACKUP_FAILED if has_failed else RunReason.DONE,
        message=message,
        completed=0,
        failed=0,
    )
