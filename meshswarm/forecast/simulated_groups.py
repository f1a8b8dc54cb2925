"""Stand in for the primaries and standbys of volume groups, and say what became of each group.

No data is copied. A node that reports an obstacle keeps it, also one to the start of the services.
"""

from collections.abc import Container, Iterator, Sequence

from attrs import evolve

from meshswarm.features.standby.agent.promises import binding_of
from meshswarm.features.standby.agent.streams.primaries import STALL_MS
from meshswarm.forecast.ideal import IdealManagers
from meshswarm.forecast.outage_log import Meter, OutageLog
from meshswarm.formats.wording import seconds, span
from meshswarm.ids import NodeId
from meshswarm.model.task import TaskState
from meshswarm.model.volume_group import (
    Conversion,
    Copying,
    CopyState,
    Standby,
    TakeoverKind,
    VolumeGroup,
    snapshot_name,
)
from meshswarm.reports.explain.group_words import switched
from meshswarm.reports.feature_events import group_changes
from meshswarm.reports.problems.volume_groups import under_way
from meshswarm.store.apply import Applied
from meshswarm.store.assignments import GroupAssignment
from meshswarm.store.commands import Command
from meshswarm.store.lookups.mirrors import refuses_epoch
from meshswarm.store.lookups.volume_groups import sorted_groups, volume_groups_of, why_cannot_start
from meshswarm.store.lookups.volume_transfers import name_of, tasks_using
from meshswarm.store.topics.volume_groups import (
    GroupReport,
    ReportConversion,
    ReportDropped,
    ReportFenced,
    ReportMirror,
    ReportPrimary,
    ReportStandby,
    ReportSync,
)
from meshswarm.store.view import View

COPY_MS = 30_000
"""How long a copy is assumed to take until it is in sync."""

STEP_MS = 500
"""The time between two reports of a node."""

PAUSE_MS = {Copying.MIRROR: 3_000, Copying.STREAM: STALL_MS}
"""How long commits wait for a synchronous standby that has died, until the log has withdrawn it."""


class SimulatedGroups:
    """The work of all running hosts on their groups. It is also each agent's `VolumeGroups`."""

    def __init__(
        self, ideal: IdealManagers, outages: OutageLog, up: Container[NodeId], now_ms: int
    ) -> None:
        self._ideal, self._outages, self._up = ideal, outages, up
        self._before, self._began_ms = ideal.view, now_ms
        self._is_looking = False
        ideal.observers.append(self._entry)
        self._look_soon()

    def take(self, groups: Sequence[GroupAssignment]) -> None:
        """Do nothing, since the rows are read from the view."""

    def why_wait(self, group_id: str) -> str:
        """Return why no task may start with the group's volumes now; "" if tasks may start."""
        row = self._ideal.view.volume_sets.get(group_id)
        if row is not None and row.is_ready and row.takeover is None:
            return why_cannot_start(self._ideal.view, row, row.primary)
        return (row.obstacle if row else "") or "its volumes are being set up"

    def alone_ms(self, group_id: str) -> None:
        """Return None, since no lease ends in a forecast."""

    def is_given_up(self, group_id: str) -> bool:
        """Return False, for the same reason."""
        return False

    def has_any(self) -> bool:
        """Return whether the cluster has a volume group."""
        return bool(self._ideal.view.volume_sets)

    def _entry(self, before: View, _: Command, applied: Applied) -> None:
        if (view := applied.view).volume_sets is not before.volume_sets:
            for row in sorted_groups(view):
                for _at, _event, text in group_changes(before, view, row):
                    self._outages.add("volume", text, service=min(row.services, default=None))
        self._look_soon()

    def _look_soon(self) -> None:
        if self._ideal.view.volume_sets and not self._is_looking:
            self._is_looking = True
            self._ideal.clock.after(STEP_MS, self._look)

    def _look(self) -> None:
        self._is_looking = False
        for row in sorted_groups(self._ideal.view):
            for report in self._reports(row):
                if report.node_id in self._up and self._ideal.has_leader:
                    self._ideal.submit(report)
            copies = () if row.is_unconverted else row.standbys
            if (
                row.takeover
                or row.conversion
                or any(x.state is not CopyState.WHOLE for x in copies)
            ):
                self._look_soon()  # only these wait for time to pass

    def _reports(self, row: VolumeGroup) -> Iterator[GroupReport]:
        yield from (ReportDropped(id=row.id, node_id=node_id) for node_id in row.dropped)
        takeover, last = row.takeover, snapshot_name(row.revision, 1, 0)
        users = tasks_using(self._ideal.view, row.primary, row.changes) if row.changes else ()
        is_free = not row.obstacle and all(t.status.state is not TaskState.RUNNING for t in users)
        kept = tuple(snapshot.name for snapshot in row.kept)
        report = ReportPrimary(id=row.id, node_id=row.primary, revision=row.revision, kept=kept)
        if takeover and row.is_seized:
            if not takeover.is_stopped:
                yield ReportFenced(id=row.id, node_id=row.primary, takeover=takeover.number)
        elif (
            row.conversion
            and row.is_ready
            and (not takeover or takeover.kind is TakeoverKind.CONVERSION)
        ):
            yield from self._of_conversion(row, row.conversion)
        elif is_free and takeover and takeover.is_stopped and not takeover.snapshot:
            yield evolve(report, takeover=takeover.number, snapshot=last)
        elif is_free and not row.is_ready and not row.is_ended:
            yield report
        for standby in row.standbys:
            yield from self._of_standby(row, standby, last)
        if row.policy.streams and row.is_ready and not takeover:
            yield from self._of_stream(row)
        if row.mirror is not None and not refuses_epoch(row):
            yield from self._of_mirror(row, row.mirror.round)

    def _of_conversion(self, row: VolumeGroup, work: Conversion) -> Iterator[ReportConversion]:
        """Finish a conversion, which takes as long as a copy. Its last difference takes no time."""
        positions = {snapshot.name: number for number, snapshot in enumerate(row.kept, 1)}
        report = ReportConversion(id=row.id, node_id=row.primary, began_ms=work.began_ms)
        report = evolve(report, positions=positions, is_copied=True)
        if row.takeover and row.takeover.is_stopped:
            yield evolve(report, takeover=row.takeover.number)
        elif not row.takeover and self._ideal.log_time_ms() >= self._began_ms + COPY_MS:
            yield report

    def _of_mirror(self, row: VolumeGroup, number: int) -> Iterator[ReportMirror]:
        """Name the synchronous standbys. A catch-up that is under way takes as long as a copy."""
        can_catch_up = not row.obstacle and self._ideal.log_time_ms() >= self._began_ms + COPY_MS
        fit = (x for x in row.standbys if x.state is not CopyState.COPYING and not x.obstacle)
        able = {*row.synchronous, *(standby.node_id for standby in fit if can_catch_up)}
        named = tuple(sorted(node_id for node_id in able if node_id in self._up))
        if named != row.synchronous:
            yield ReportMirror(id=row.id, node_id=row.primary, round=number, synchronous=named)

    def _of_stream(self, row: VolumeGroup) -> Iterator[ReportSync]:
        """Name the synchronous standby. A complete copy is assumed to catch up at once."""
        stream = row.stream
        fit = (x for x in row.standbys if x.state is not CopyState.COPYING and not x.obstacle)
        able = [standby.node_id for standby in fit if not row.obstacle] + [stream.sync]
        best = (node_id for node_id in (stream.candidate, stream.sync, *able) if node_id in able)
        if (
            sync := next((node_id for node_id in best if node_id and node_id in self._up), None)
        ) != stream.sync:
            yield ReportSync(id=row.id, node_id=row.primary, round=stream.round, sync=sync)

    def _of_standby(self, row: VolumeGroup, standby: Standby, last: str) -> Iterator[ReportStandby]:
        takeover, now_ms = row.takeover, self._ideal.log_time_ms()
        whole_ms = max(standby.since_ms, self._began_ms) + COPY_MS
        report = ReportStandby(
            id=row.id, node_id=standby.node_id, revision=row.revision, state=standby.state
        )
        if (
            takeover
            and row.is_lost
            and standby.offer is None
            and standby.state is not CopyState.COPYING
        ):
            if (silent_ms := now_ms - takeover.last_seen_ms) >= binding_of(row):
                report = evolve(report, silent_ms=silent_ms, obstacle=standby.obstacle)
                yield evolve(report, takeover=takeover.number, snapshot=last)
        elif (
            standby.obstacle
            or row.primary not in self._up
            or not row.is_ready
            or row.is_unconverted
        ):
            return
        elif (
            takeover
            and takeover.target == standby.node_id
            and takeover.snapshot
            and not standby.offer
        ):
            yield evolve(report, takeover=takeover.number, snapshot=takeover.snapshot)
        elif standby.state is CopyState.COPYING and now_ms >= whole_ms:
            yield evolve(report, state=CopyState.WHOLE)

    def outcomes(self, service: str, meter: Meter) -> Iterator[str]:
        """Yield a sentence for each group of the service that has lost its primary or its lease."""
        view, has_leader = self._ideal.view, self._ideal.has_leader
        for row in volume_groups_of(view, service):
            known, switch = self._before.volume_sets.get(row.id), row.last_switch
            dead = [standby.node_id for standby in row.standbys if standby.node_id not in self._up]
            if not has_leader and row.primary not in self._up:
                yield f"no standby takes {row.title} over without a majority of the managers"
            elif not has_leader and dead:
                lease = seconds(row.lease_s)
                yield (
                    f"the tasks with {row.title} stop after {lease}, which the table "
                    f"does not show: they need a leader, or their standby {name_of(view, dead[0])}"
                )
            elif row.takeover is not None:
                yield str(under_way(view, row, row.takeover))
            elif switch and (known is None or switch != known.last_switch):
                is_back = meter.short.since_ms is None and meter.short.longest_ms > 0
                back = f"; the service is back after about {span(meter.short.longest_ms)}"
                yield switched(view, row, switch) + (back if is_back else "")
                if against := why_cannot_start(view, row, row.primary):
                    yield f"the service stays down, since {against}"
            elif known and not all(node_id in self._up for node_id in known.synchronous):
                yield self._pause_of(known)

    def _pause_of(self, row: VolumeGroup) -> str:
        """Return what the loss of a synchronous standby does to the group."""
        said = f"commits to {row.title} pause for about {span(PAUSE_MS[row.copying])}"
        if any(node_id in self._up for node_id in row.synchronous):
            return said
        goal = "in sync" if row.mirror else "synchronous"
        return f"{said}; then only one disk has them, until a new copy is {goal}"
