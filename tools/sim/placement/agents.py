"""Stand in for the agents: run tasks, copy volume groups, and transfer volumes. No data exists."""

from collections.abc import Hashable, Iterator

from attrs import evolve

from meshswarm.features.standby.agent.promises import binding_of
from meshswarm.ids import NodeId
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import DesiredState, Reason, Task, TaskState, TaskStatus
from meshswarm.model.volume_group import CopyState, Standby, VolumeGroup, snapshot_name
from meshswarm.model.volume_transfer import TransferKind, TransferPhase, VolumeTransfer
from meshswarm.store.commands import Command, ReportTasks, TaskReport
from meshswarm.store.lookups.mirrors import refuses_epoch
from meshswarm.store.lookups.volume_groups import (
    is_candidate,
    members_of,
    sorted_groups,
    volume_group_of,
)
from meshswarm.store.lookups.volume_transfers import specs_moved_by, tasks_using, unfinished
from meshswarm.store.topics.volume_groups import (
    GroupReport,
    ReportDropped,
    ReportMirror,
    ReportPrimary,
    ReportStandby,
    ReportStartCheck,
    ReportSync,
)
from meshswarm.store.topics.volumes import CancelTransfer, ClaimTransfer, ReportTransfer
from tools.sim.placement.cluster import Cluster
from tools.sim.placement.story import HOST_PATH

QUICK_REJECTIONS, SLOW_REJECTION_MS = 3, 600_000
"""After this many rejections in a row, each further one takes this long. The leader tries again
every few seconds for ever, which would take most of a run's processor time."""


class Agents:
    """The agents of all hosts that are on, and the clients that make backups."""

    def __init__(self, cluster: Cluster, copy_s: int) -> None:
        self._cluster, self._copy_ms = cluster, 1_000 * copy_s
        self._ends_ms: dict[Hashable, int] = {}
        self.due_ms: int | None = None
        """When the next piece of slow work ends; None if there is no such work."""

    def reports(self) -> list[Command]:
        """Return what the agents have to report now."""
        view, off = self._cluster.view, self._cluster.off_since
        self.due_ms = None
        found: list[Command] = []
        for node_id in (node_id for node_id in self._cluster.hosts if node_id not in off):
            tasks = sorted(view.tasks_on(node_id), key=lambda task: task.id)
            if reports := tuple(filter(None, map(self._of_task, tasks))):
                found.append(ReportTasks(node_id=node_id, reports=reports))
        for row in sorted_groups(view):
            found += (report for report in self._of_volume_group(row) if report.node_id not in off)
        for transfer in unfinished(view):
            found += self._of_transfer(transfer)
        return found

    def end(self, task: Task, reason: Reason) -> None:
        """Report that the task has failed."""
        assert task.node_id is not None
        report = self._report(task, TaskState.FAILED, reason)
        self._cluster.commit(ReportTasks(node_id=task.node_id, reports=(report,)))

    def _has_taken(self, work: Hashable, duration_ms: int) -> bool:
        """Return whether this work is over. The first call begins it."""
        end_ms = self._ends_ms.setdefault(work, self._cluster.now_ms + duration_ms)
        if end_ms > self._cluster.now_ms:
            self.due_ms = min(end_ms, self.due_ms or end_ms)
        return end_ms <= self._cluster.now_ms

    def _obstacle(self, node_id: NodeId | None, *specs: TaskSpec) -> str:
        """Return why the node cannot start such tasks; "" if it can."""
        assert node_id is not None
        is_needed = any(mount.source == HOST_PATH for spec in specs for mount in spec.mounts)
        is_missing = is_needed and not self._cluster.hosts[node_id].has_path
        return f"there is no {HOST_PATH} on node {node_id}" if is_missing else ""

    # --- tasks ----------------------------------------------------------------------------------

    def _of_task(self, task: Task) -> TaskReport | None:
        view, state = self._cluster.view, task.status.state
        if state.is_terminal or (state is TaskState.RUNNING and task.is_live):
            return None
        spec, row = view.spec_of(task).task, volume_group_of(view, task)
        if not task.is_live:
            stop_ms = round(1_000 * spec.stop_grace_period_s) if state is TaskState.RUNNING else 0
            has_stopped = self._has_taken(task.id, stop_ms)
            return self._report(task, TaskState.SHUTDOWN, Reason.STOPPED) if has_stopped else None
        if not task.is_ahead and row is not None and (row.takeover or not row.is_ready):
            return None
        if not task.is_ahead and (obstacle := self._obstacle(task.node_id, spec)):
            report = self._report(task, TaskState.REJECTED, Reason.MOUNT_FAILED, obstacle)
            slow_ms = SLOW_REJECTION_MS if task.attempt >= QUICK_REJECTIONS else 0
            return report if self._has_taken((task.id, "start"), slow_ms) else None
        main = view.tasks.get(task.network_task) if task.network_task else None
        if not task.is_ahead and main and main.status.state is not TaskState.RUNNING:
            return None
        goal = TaskState.RUNNING if task.desired is DesiredState.RUNNING else TaskState.READY
        return self._report(task, goal) if state < goal else None

    def _report(
        self, task: Task, state: TaskState, reason: Reason = Reason.NONE, message: str = ""
    ) -> TaskReport:
        now_ms = self._cluster.now_ms
        status = TaskStatus(
            state=state,
            reason=reason,
            message=message,
            since_ms=now_ms,
            started_at_ms=now_ms if state is TaskState.RUNNING else task.status.started_at_ms,
        )
        return TaskReport(task_id=task.id, status=status)

    # --- volume groups ----------------------------------------------------------------------------

    def _of_volume_group(self, row: VolumeGroup) -> Iterator[GroupReport]:
        yield from (ReportDropped(id=row.id, node_id=node_id) for node_id in row.dropped)
        yield from self._start_checks(row)
        takeover, last = row.takeover, snapshot_name(row.revision, row.epoch, 0)
        report = ReportPrimary(id=row.id, node_id=row.primary, revision=row.revision)
        is_leaving = takeover and takeover.is_stopped and not takeover.snapshot and not row.is_lost
        if takeover and is_leaving and (row.policy.streams or takeover.target in row.synchronous):
            yield evolve(report, takeover=takeover.number, snapshot=last)
        elif not row.is_ready and not row.is_ended and not self._is_used(row, *row.changes):
            yield report
        for standby in row.standbys:
            yield from self._of_standby(row, standby, last)
        if row.policy.streams and row.is_ready and not takeover and self._is_used(row, *row.names):
            yield from self._of_stream(row)
        is_open = row.is_ready and not refuses_epoch(row)
        if row.mirror and is_open and (able := self._in_sync(row)) != row.synchronous:
            yield ReportMirror(
                id=row.id, node_id=row.primary, round=row.mirror.round, synchronous=able
            )

    def _in_sync(self, row: VolumeGroup) -> tuple[NodeId, ...]:
        """Return the standbys that are on, and have a complete copy."""
        complete = (x.node_id for x in row.standbys if x.state is not CopyState.COPYING)
        return tuple(node_id for node_id in complete if node_id not in self._cluster.off_since)

    def _start_checks(self, row: VolumeGroup) -> Iterator[ReportStartCheck]:
        view = self._cluster.view
        for node_id in (
            node_id for node_id in self._cluster.hosts if is_candidate(view, row, node_id)
        ):
            causes = ((x.name, self._obstacle(node_id, x.task)) for x in members_of(view, row))
            obstacle = next((f"{name}: {cause}" for name, cause in causes if cause), "")
            if obstacle != row.start_obstacles.get(node_id, ""):
                yield ReportStartCheck(id=row.id, node_id=node_id, obstacle=obstacle)

    def _is_used(self, row: VolumeGroup, *names: str) -> bool:
        users = tasks_using(self._cluster.view, row.primary, names)
        return any(task.status.state is TaskState.RUNNING for task in users)

    def _of_standby(self, row: VolumeGroup, standby: Standby, last: str) -> Iterator[ReportStandby]:
        takeover, off = row.takeover, self._cluster.off_since
        report = ReportStandby(
            id=row.id, node_id=standby.node_id, revision=row.revision, state=standby.state
        )
        is_copying = standby.state is CopyState.COPYING
        if takeover and row.is_lost:
            silent_ms = self._cluster.now_ms - takeover.last_seen_ms
            is_free = self._has_taken((row.id, takeover.number), binding_of(row) - silent_ms)
            if is_free and standby.offer is None and not is_copying:
                yield evolve(report, takeover=takeover.number, snapshot=last, silent_ms=silent_ms)
        elif row.primary in off or not row.is_ready:
            return
        elif (
            takeover
            and takeover.target == standby.node_id
            and takeover.snapshot
            and not standby.offer
        ):
            yield evolve(report, takeover=takeover.number, snapshot=takeover.snapshot)
        elif is_copying and (not row.policy.streams or self._is_used(row, *row.names)):
            work = (row.id, standby.node_id, standby.since_ms)
            if self._has_taken(work, self._copy_ms):
                yield evolve(report, state=CopyState.WHOLE)

    def _of_stream(self, row: VolumeGroup) -> Iterator[ReportSync]:
        """Name the synchronous standby: the one that the leader wants, or else any that follows."""
        stream, able = row.stream, self._in_sync(row)
        sync = next(
            (node_id for node_id in (stream.candidate, stream.sync, *able) if node_id in able), None
        )
        if sync != stream.sync:
            yield ReportSync(id=row.id, node_id=row.primary, round=stream.round, sync=sync)

    # --- transfers ------------------------------------------------------------------------------

    def _of_transfer(self, row: VolumeTransfer) -> Iterator[Command]:
        off, is_copying = self._cluster.off_since, row.phase is TransferPhase.COPYING
        if row.worker in off or (row.phase.is_open and row.source in off):
            return
        if is_copying and not self._has_taken(row.id, self._copy_ms):
            return
        if row.kind is TransferKind.BACKUP and is_copying:
            yield CancelTransfer(id=row.id)
        elif (worker := row.worker) is not None:
            attempt = row.attempt + 1
            yield ClaimTransfer(id=row.id, node_id=worker, phase=row.phase, attempt=attempt)
            report = ReportTransfer(id=row.id, node_id=worker, phase=row.phase, attempt=attempt)
            is_checking = row.phase is TransferPhase.CHECKING
            specs = specs_moved_by(self._cluster.view, row) if is_checking else []
            obstacle = self._obstacle(worker, *specs)
            yield evolve(report, is_done=not obstacle, obstacle=obstacle, is_lasting=bool(obstacle))
