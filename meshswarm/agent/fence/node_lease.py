"""Keep the node's lease in step with the file for the agent's next process, and with the fence."""

import asyncio
import logging
from collections.abc import Callable
from pathlib import Path

from attrs import evolve

from meshswarm.agent.fence.interface import Fence
from meshswarm.agent.fence.renewals import Renewals
from meshswarm.agent.lease import Lease
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.interface import Runtime
from meshswarm.agent.saved.state_file import ContactFile
from meshswarm.agent.supervisor import Supervisor
from meshswarm.agent.task_record import TaskRecord
from meshswarm.agent.volumes.group_gate import is_given_up
from meshswarm.errors import Unavailable
from meshswarm.ids import TaskId

log = logging.getLogger(__name__)

NOTE_CONTACT_S = 1.0
"""How often the time of the last contact with a manager is saved. An agent that restarts without a
manager counts `stop_after` from the saved time, so an old one would end tasks too early."""


class NodeLease:
    """The lease of one node, which outlives the agent's process in the file `path`."""

    def __init__(self, path: Path, boot_ms: Callable[[], int], disk: Calls) -> None:
        self._file, self._boot_ms, self._disk = ContactFile(path), boot_ms, disk
        earlier_ms = self._file.load()
        self.lease = Lease(boot_ms() if earlier_ms is None else earlier_ms)
        self._renewals: Renewals | None = None
        self._extended_ms: int | None = self.lease.contact_ms
        """The time from which the fence may count after a restart; None once it was corrected."""

    def renewals(
        self, fence: Fence, supervisor: Supervisor, runtime_of: Callable[[TaskId], Runtime | None]
    ) -> Renewals:
        """Create the part that gives the deadlines of the supervisor's tasks to the fence."""

        def renewed_ms(record: TaskRecord) -> int:
            if is_given_up(supervisor.volume_groups, record):
                return self._boot_ms() - round(1_000 * (record.stop_after_s or 0))
            # The clock is read first, so that a pause in between makes the time earlier.
            return max(self._boot_ms() - supervisor.alone_ms(record), self.lease.contact_ms)

        def warn(record: TaskRecord, warning: str) -> None:
            runtime = runtime_of(record.task_id)
            held = runtime.board.look(record.task_id) if runtime else None
            if runtime and held and warning not in held.warning:
                warnings = filter(None, (held.warning, warning))
                runtime.board.put(evolve(held, warning="; ".join(warnings)))

        self._renewals = Renewals(
            fence, supervisor.records, self._boot_ms, renewed_ms, warn, supervisor.nudge, self._save
        )
        self._renewals.knows_runtimes = supervisor.knows_runtimes
        return self._renewals

    async def keep_saved(self, has_leases: Callable[[], bool]) -> None:
        """Keep noting the last contact for the next process, while a task has a lease."""
        while True:
            if has_leases():
                await self._save()
            await asyncio.sleep(NOTE_CONTACT_S)

    async def extended(self) -> None:
        """Pass on that the cluster has agreed to wait for this node's restart."""
        await self._save()
        if self._renewals is not None:
            await self._renewals.renew()

    async def before_registering(self) -> None:
        """Take the time for a restart away from the fence and from the next process, since the
        cluster stops waiting once a new process has registered. Raises `Unavailable`."""
        if self._extended_ms is None:
            return
        is_extended = self._extended_ms > self._boot_ms()
        if self._renewals is not None and not await self._renewals.renew() and is_extended:
            raise Unavailable("this node registers once its watchdog answers")
        if is_extended:
            await self._save()
        self._extended_ms = None

    async def _save(self) -> None:
        try:
            await self._disk.finish(lambda: self._file.save(self.lease.contact_ms))
        except OSError as error:
            log.warning("cannot note when a manager last knew of this node: %s", error)
