"""Give the fence the deadline of each task with a lease.

*Invariant:* a container starts only after the fence has its deadline, and a process registers only
after the fence has forgotten the time that was agreed for a restart.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Iterable

from attrs import evolve

from meshswarm.agent.fence.interface import Fence, Leased
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.task_record import HeldState, Records, TaskRecord
from meshswarm.ids import TaskId
from meshswarm.model.host_data import writes_through_host
from meshswarm.model.task import Reason, TaskState
from meshswarm.pacing.waiting import wait_at_most

log = logging.getLogger(__name__)

ROUND_S, HURRY_S = 1.0, 0.1
"""The longest and the shortest time between two rounds. They get shorter as a deadline nears."""

HELD_MS = 3_000
"""How long a hold lasts unless a later round renews it."""

RELEASE_MS = 1_000
"""How long after the end of its cause a hold may still be felt."""


def leased_of(record: TaskRecord, renewed_ms: int) -> Leased | None:
    """Return what the fence must know of a task whose lease began at `renewed_ms`.

    Return None if the task has no lease, or nothing that runs or may be starting.
    """
    held, status, assignment = record.held, record.status, record.assignment
    spec = assignment.spec if assignment else None
    if (after_s := record.stop_after_s) is None:
        return None
    if held is not None:
        is_starting = held.state is HeldState.CREATED and bool(
            held.step_id or not held.before_start
        )
        if not (record.runs or (is_starting and status.state >= TaskState.STARTING)):
            return None
        runtime, runtime_id, signal = (
            held.runtime,
            held.step_id or held.runtime_id,
            held.stop_signal,
        )
        grace_s = spec.stop_grace_period_s if spec else held.grace_s
    elif spec is not None and not record.looked and status.state is TaskState.RUNNING:
        runtime, runtime_id, signal = spec.runtime, status.runtime_id, "SIGTERM"
        is_starting, grace_s = False, spec.stop_grace_period_s
    else:
        return None
    if assignment and assignment.volume_group and writes_through_host(assignment.spec):
        grace_s = 0  # the fence cannot cut the host's mounts, and the successor does not wait
    return Leased(
        task_id=record.task_id,
        until_ms=renewed_ms + round(1_000 * after_s),
        lease_ms=round(1_000 * after_s),
        runtime=runtime,
        runtime_id=runtime_id,
        grace_s=grace_s,
        stop_signal="" if record.stopping else (spec and spec.stop_signal) or signal,
        is_starting=is_starting,
        addresses=tuple(sorted(assignment.task.addresses.values())) if assignment else (),
        must_be_cut=bool(assignment and assignment.volume_group),
    )


class Renewals:
    """The agent's side of the fence.

    `renewed_ms` returns when a task's lease last began, by `boot_ms`. `warn` adds a sentence to the
    status of a running task, `nudge` lets a task decide again, and `save` notes the node's lease
    for the agent's next process.
    """

    def __init__(
        self,
        fence: Fence,
        records: Records,
        boot_ms: Callable[[], int],
        renewed_ms: Callable[[TaskRecord], int],
        warn: Callable[[TaskRecord, str], None],
        nudge: Callable[[TaskId], None],
        save: Callable[[], Awaitable[None]],
    ) -> None:
        self._fence, self._records, self._boot_ms = fence, records, boot_ms
        self._renewed_ms, self._warn, self._nudge, self._save = renewed_ms, warn, nudge, save
        self._known = {key for key, record in records.items() if record.stop_after_s is not None}
        """The tasks that have a lease, or that the fence has yet to release."""
        self._inherited = frozenset(self._known)
        self.knows_runtimes: Callable[[], bool] = lambda: True
        """Until this is true, a task of an earlier process may run although it has no record."""
        self._is_due, self._turn = asyncio.Event(), asyncio.Lock()
        self._pause_s, self._failure = ROUND_S, ""
        self._held_ms: dict[str, float] = {}
        """When the last hold of each volume group ended; infinite while it lasts."""

    def look(self, record: TaskRecord) -> None:
        """Note a changed record of a task."""
        if record.stop_after_s is not None and not _is_over(record):
            self._known.add(record.task_id)
        if record.task_id in self._known:
            self._is_due.set()

    def hold_traffic(self, group_id: str, is_held: bool) -> None:
        """Note whether the tasks of a volume group may send nothing for now."""
        if is_held != (self._held_ms.get(group_id) == math.inf):
            self._held_ms[group_id] = math.inf if is_held else self._boot_ms()
            self._is_due.set()

    def was_held(self, record: TaskRecord, within_s: float) -> bool:
        """Return whether the task's traffic was held at some time in the last `within_s`."""
        ended_ms = self._held_ms.get(_group_of(record), -math.inf)
        return ended_ms + RELEASE_MS + 1_000 * within_s > self._boot_ms()

    def is_cut(self, record: TaskRecord) -> bool:
        """Return whether the fence has cut the task off."""
        return record.task_id in self._known and self._fence.has_cut(record.task_id)

    def why_wait(self, record: TaskRecord) -> str:
        """Return why a task of a volume group may not start on this host; "" if it may."""
        assignment = record.assignment
        why = assignment and assignment.volume_group and self._fence.obstacle(assignment.spec)
        return f"its volumes have a standby, but it cannot be fenced: {why}" if why else ""

    async def before_start(self, record: TaskRecord) -> None:
        """Give the fence a task that is about to start. Raises `RuntimeFailure`."""
        async with self._turn:
            await self._fence.prepare()
        await self._save()
        if not await self.renew() and record.assignment and record.assignment.volume_group:
            raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, self._failure)

    async def before_step(self, task_id: TaskId) -> None:
        """Give the fence a `pre_start` container that is about to start, if it has a lease."""
        if task_id in self._known:
            await self.before_start(self._records[task_id])

    def of_volume_groups(self) -> dict[str, list[Leased]]:
        """Return the running tasks with their present deadlines, by their volume group or ""."""
        found: dict[str, list[Leased]] = {}
        for record in filter(None, map(self._records.get, sorted(self._known))):
            if record.is_wanted and (task := leased_of(record, self._renewed_ms(record))):
                found.setdefault(_group_of(record), []).append(
                    evolve(task, can_be_cut=not self._obstacle(record))
                )
        return found

    async def run(self) -> None:
        """Renew the deadlines until cancelled. The fence then keeps the last ones."""
        while True:
            self._is_due.clear()
            if self._known:
                await self.renew()
                await asyncio.sleep(HURRY_S)
            await wait_at_most(
                self._pause_s - HURRY_S if self._known else None, self._is_due.wait()
            )

    async def renew(self) -> bool:
        """Put the present deadlines in force, and return whether that has succeeded."""
        async with self._turn:
            records = [self._records[key] for key in sorted(self._known) if key in self._records]
            obstacles = {
                task_record.task_id: self._obstacle(task_record) for task_record in records
            }
            tasks = [
                evolve(task, can_be_cut=False) if obstacles[task.task_id] else task
                for task_record in records
                if (task := leased_of(task_record, self._renewed_ms(task_record))) is not None
            ]
            released = self._known - {
                task_record.task_id for task_record in records if self._is_kept(task_record)
            }
            if not self.knows_runtimes():
                released -= self._inherited
            self._pause_s = _pause_s(task.until_ms - self._boot_ms() for task in tasks)
            try:
                obstacles |= await self._fence.hold(self._with_holds(tasks), sorted(released))
            except OSError as error:
                if not self._failure:
                    log.warning("%s", error)
                self._failure = str(error)
            else:
                self._known -= released
                for key in sorted(released & self._records.keys()):  # it may have a lease again
                    self.look(self._records[key])
                self._failure = ""
            for record in records:
                self._tell(record.task_id, obstacles[record.task_id])
            return not self._failure

    def _with_holds(self, tasks: list[Leased]) -> list[Leased]:
        """Return the tasks, with a renewed hold for those of the held volume groups."""
        groups = {task.task_id: _group_of(self._records[task.task_id]) for task in tasks}
        held = {key: list[str]() for key, end_ms in self._held_ms.items() if end_ms == math.inf}
        for task in (task for task in tasks if groups[task.task_id] in held):
            held[groups[task.task_id]] += task.addresses
        until_ms = self._boot_ms() + HELD_MS
        return [
            evolve(task, held_until_ms=until_ms, companions=tuple(held[group_id]))
            if (group_id := groups[task.task_id]) in held
            else task
            for task in tasks
        ]

    def _obstacle(self, record: TaskRecord) -> str:
        return self._fence.obstacle(record.assignment.spec) if record.assignment else ""

    def _is_kept(self, record: TaskRecord) -> bool:
        return not _is_over(record) and (record.stop_after_s is not None or self.is_cut(record))

    def _tell(self, task_id: TaskId, obstacle: str) -> None:
        record = self._records.get(task_id)
        if record is not None and record.is_wanted:
            if self.is_cut(record):
                self._nudge(task_id)
            elif obstacle and record.runs:
                self._warn(record, f"`stop_after` ends it, but cannot cut its traffic: {obstacle}")


def _group_of(record: TaskRecord) -> str:
    return record.assignment.volume_group if record.assignment else ""


def _is_over(record: TaskRecord) -> bool:
    """Return whether the task's end is reported, and nothing of it can run any more."""
    is_gone = record.looked and (record.held is None or record.held.state is HeldState.EXITED)
    return is_gone and record.status.state.is_terminal


def _pause_s(left_ms: Iterable[int]) -> float:
    """Return the time until the next round, so that a last-minute renewal reaches the fence."""
    nearest_ms = min((span_ms for span_ms in left_ms if span_ms > 0), default=math.inf)
    return max(HURRY_S, min(ROUND_S, nearest_ms / 4_000))
