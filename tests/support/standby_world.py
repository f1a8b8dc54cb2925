"""A `ModelWorld` whose nodes have volume pools, and whose agents report on volume groups."""

from collections.abc import Container, Iterator, Sequence
from typing import Any

from attrs import evolve

from meshswarm.ids import NodeId
from meshswarm.model.network import DEFAULT_POOL, Wire
from meshswarm.model.node import Node
from meshswarm.model.node_condition import ConditionKind, NodeCondition, Symptoms
from meshswarm.model.service import RuntimeKind, ServiceSpec
from meshswarm.model.task import Task, TaskState
from meshswarm.model.volume import Mount, MountKind
from meshswarm.model.volume_group import CopyState, PoolFacts, StandbyPolicy, VolumeGroup
from meshswarm.store.commands import Command, PutService
from meshswarm.store.lookups.mirrors import refuses_epoch
from meshswarm.store.lookups.volume_groups import sorted_groups, volume_group_of
from meshswarm.store.lookups.volume_transfers import tasks_using
from meshswarm.store.topics.nodes import ReportSymptoms
from meshswarm.store.topics.volume_groups import (
    GroupReport,
    ReportDropped,
    ReportMirror,
    ReportPrimary,
    ReportStandby,
    ReportStartCheck,
)
from meshswarm.store.view import View
from tests.support.builders import node, service_spec
from tests.support.model_world import ModelWorld

ONE_COPY, TWO_COPIES = StandbyPolicy(), StandbyPolicy(copies=2)
WITH_LOSS = StandbyPolicy(allows_loss=True)


def mirroring(node: Node, number: int, obstacle: str = "") -> Node:
    """Return the node in the overlay, with a release that has the mirror."""
    wire = Wire(address=f"10.0.0.{number}", pool=DEFAULT_POOL, mtu=1390)
    pool = PoolFacts(obstacle=obstacle, mirror_obstacle=obstacle)
    facts = evolve(node.description, wire=wire, volume_pool=pool)
    return evolve(node, number=number, description=facts)


def pooled(name: str, obstacle: str = "", **fields: Any) -> Node:
    """Return a node that can mirror; `fields` are those of `builders.node`."""
    return mirroring(node(name, **fields), 1 + (ord(name[-1]) - ord("a")) % 128, obstacle)


def stateful(
    name: str, *volumes: str, standby: StandbyPolicy | None = ONE_COPY, **fields: Any
) -> ServiceSpec:
    """Return a service of containers with these volumes; `fields` are those of `service_spec`."""
    mounts = tuple(
        Mount(kind=MountKind.VOLUME, source=volume, target=f"/{at}")
        for at, volume in enumerate(volumes)
    )
    spec = service_spec(name, runtime=RuntimeKind.DOCKER, image=name, mounts=mounts, **fields)
    return evolve(spec, standby=standby)


A, B, C = (pooled(name) for name in "abc")


def unconverted(view: View) -> View:
    """Return the view with its mirrored groups as release 0.6 has left them after an upgrade."""
    groups = view.volume_sets
    for row in (group for group in groups.values() if group.mirror is not None):
        standbys = tuple(evolve(standby, state=CopyState.BEHIND) for standby in row.standbys)
        groups = groups.set(row.id, evolve(row, mirror=None, standbys=standbys))
    return evolve(view, volume_sets=groups)


class StandbyWorld(ModelWorld):
    """Agents do all their work on groups at once. Only a test makes offers and last snapshots."""

    def __init__(self, *nodes: Node) -> None:
        super().__init__(*(nodes or (A, B, C)))
        self.slow: set[NodeId] = set()
        """The nodes that do no work on volume groups."""
        self.lagging: set[NodeId] = set()
        """The nodes whose mirrored copies do not get in sync."""

    @classmethod
    def with_db(cls, policy: StandbyPolicy = ONE_COPY, nodes: Sequence[Node] = ()) -> StandbyWorld:
        """Return a world at rest, in which `db` runs on `a`, and `b` is the first standby."""
        world = cls(*nodes)
        world.deploy(stateful("db", "data", standby=policy))
        assert (A.id, B.id) == (world.row.primary, world.row.standbys[0].node_id)
        return world

    @classmethod
    def losing_writes(cls, alone_ms: int = 6_000) -> StandbyWorld:
        """Return a world whose primary dies `alone_ms` after the withdrawal of its standby.

        The standby may lack 8.56 s more than that, and takes over if that is within a minute.
        """
        world = cls.with_db(WITH_LOSS)
        world.withdraw(B, alone_ms)
        world.kill(A)
        world.lagging.clear()
        return world

    @property
    def row(self) -> VolumeGroup:
        """The only volume group."""
        (row,) = self.view.volume_sets.values()
        return row

    def do(self, command: Command) -> None:
        """Commit a command that must not be refused, and let everybody react."""
        assert self.propose(command).error is None
        self.work()

    def deploy(self, *specs: ServiceSpec) -> None:
        """Put all services at once, and let everybody react."""
        for spec in specs:
            assert self.propose(PutService(spec=spec)).error is None
        self.work()

    def make_unhealthy(self, one: Node, *kinds: ConditionKind) -> None:
        """Let the node report these conditions, and no others."""
        self.do(symptoms_report(one, *kinds))

    def withdraw(self, node: Node, duration_ms: int = 0) -> None:
        """Let the node's mirrored copy fall out of sync, and let `duration_ms` pass."""
        self.lagging.add(node.id)
        self.wait(duration_ms)
        assert node.id not in self.row.synchronous

    def check(self, node: Node, obstacle: str = "db: there is no /etc/site.conf") -> None:
        """Let the node report the result of its check whether it could start the only group."""
        self.do(ReportStartCheck(id=self.row.id, node_id=node.id, obstacle=obstacle))

    def wait(self, duration_ms: int) -> None:
        """Let time pass. The leader wakes up only when it has asked for that."""
        until_ms = self.now_ms + duration_ms
        self.work()
        while self.wake_at_ms is not None and self.wake_at_ms <= until_ms:
            self.now_ms = max(self.now_ms + 1, self.wake_at_ms)
            self.work()
        self.now_ms = until_ms

    def work(self) -> None:
        """Let the leader and the agents work until nothing is left to do at this instant."""
        for _ in range(100):
            self.control()
            tasks, reports = self.movable(), self._reports()
            for task in tasks:
                self.step(task)
            for report in reports:
                self.propose(report)
            if not tasks and not reports:
                return
        raise AssertionError("the cluster does not settle")

    def movable(self) -> list[Task]:
        """Return the tasks with work to do. As on real nodes, they wait for their volume groups."""
        return [task for task in super().movable() if not self._waits(task)]

    def _waits(self, task: Task) -> bool:
        row = volume_group_of(self.view, task)
        return task.is_live and row is not None and (not row.is_ready or bool(row.takeover))

    def _reports(self) -> list[GroupReport]:
        found: list[GroupReport] = []
        for row in sorted_groups(self.view):
            found += [ReportDropped(id=row.id, node_id=node_id) for node_id in row.dropped]
            users = tasks_using(self.view, row.primary, row.changes)
            is_used = any(task.status.state is TaskState.RUNNING for task in users)
            is_due = not row.is_ready or not all(snapshot.is_taken for snapshot in row.kept)
            if is_due and not is_used and not row.is_ended:
                found.append(
                    primary_report(row, kept=tuple(snapshot.name for snapshot in row.kept))
                )
            if row.is_ready and row.primary not in self.dead_since:
                copying = (
                    standby for standby in row.standbys if standby.state is CopyState.COPYING
                )
                found += [standby_report(row, standby.node_id) for standby in copying]
            found += mirror_reports(row, {*self.lagging, *self.dead_since})
        return [report for report in found if report.node_id not in {*self.slow, *self.dead_since}]

    def offer(self, by: Node, number: int = 7) -> None:
        """Offer the node's copy in the present takeover."""
        row = self.row
        assert row.takeover is not None
        silent_ms = self.now_ms - self.dead_since.get(row.primary, self.now_ms)
        report = standby_report(
            row,
            by.id,
            takeover=row.takeover.number,
            snapshot=f"{row.revision}-{number}-0",
            silent_ms=silent_ms,
        )
        self.do(report)

    def take_last_snapshot(self, number: int = 7) -> None:
        """Report the primary's last snapshot in a planned takeover."""
        row = self.row
        assert row.takeover is not None
        name = f"{row.revision}-{number}-0"
        self.do(primary_report(row, takeover=row.takeover.number, snapshot=name))

    def running(self) -> dict[str, str]:
        """Return the name of the node of each running task, by its service and slot."""
        return {
            f"{task.service_name}.{task.slot}": self.view.nodes[task.node_id].name
            for task in self.view.tasks.values()
            if task.status.state is TaskState.RUNNING and task.node_id is not None
        }

    def standbys(self) -> str:
        """Return the names of the only volume group's standbys, as one word."""
        return "".join(self.view.nodes[standby.node_id].name for standby in self.row.standbys)


def mirror_reports(row: VolumeGroup, late: Container[NodeId]) -> Iterator[ReportMirror]:
    """Yield the primary's report, unless the complete copies that are not `late` are in sync."""
    complete = (copy.node_id for copy in row.standbys if copy.state is not CopyState.COPYING)
    named = tuple(sorted(node_id for node_id in complete if node_id not in late))
    if row.mirror and named != row.synchronous and not refuses_epoch(row):
        yield ReportMirror(
            id=row.id, node_id=row.primary, round=row.mirror.round, synchronous=named
        )


def primary_report(row: VolumeGroup, **fields: Any) -> ReportPrimary:
    """Return the primary's report on the row's revision."""
    return ReportPrimary(id=row.id, node_id=row.primary, revision=row.revision, **fields)


def standby_report(
    row: VolumeGroup, node_id: NodeId, state: CopyState = CopyState.WHOLE, **fields: Any
) -> ReportStandby:
    """Return a standby's report on the row's revision."""
    return ReportStandby(id=row.id, node_id=node_id, revision=row.revision, state=state, **fields)


def symptoms_report(node: Node, *kinds: ConditionKind) -> ReportSymptoms:
    """Return a node's report that it has these conditions."""
    symptoms = Symptoms(
        conditions=tuple(NodeCondition(kind, f"its {kind.value} fails") for kind in kinds)
    )
    return ReportSymptoms(node_id=node.id, incarnation=node.incarnation, symptoms=symptoms)
