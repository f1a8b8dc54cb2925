"""A cluster in memory with the real controllers, whose agents keep volume groups at once."""

import asyncio
import json
from contextlib import asynccontextmanager

from attrs import evolve

from meshswarm.cli.main import main
from meshswarm.control.decide import decide
from meshswarm.control.nodes.liveness import Liveness, LivenessPolicy
from meshswarm.errors import Unavailable
from meshswarm.features.compose_projects.messages import LOOK, Sight
from meshswarm.formats import codec
from meshswarm.ids import Index
from meshswarm.mesh.requests import Chunk, Reply
from meshswarm.model import volume_backup
from meshswarm.model import volume_group_messages as messages
from meshswarm.model.backup_messages import LIST_REPLACED, REMOVE_REPLACED
from meshswarm.model.disk_use import LIST_METHOD, REMOVE_METHOD
from meshswarm.model.kept_logs import LIST_KEPT
from meshswarm.model.node import NodeRole
from meshswarm.model.registry import PrefetchReport
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import DesiredState, TaskState, TaskStatus
from meshswarm.model.volume_group import CopyState, snapshot_name
from meshswarm.network.trial import ROUND_TRIPS
from meshswarm.store.apply import apply_command
from meshswarm.store.commands import Batch, ReportTasks, TaskReport
from meshswarm.store.lookups.volume_groups import volume_group_of
from meshswarm.store.topics.volume_groups import ReportDropped, ReportPrimary, ReportStandby
from meshswarm.store.view import Table, View
from tests.support.fake_cluster import SINCE_MS, FakeClient, cluster_of
from tests.support.standby_world import mirror_reports, mirroring

STANDBY = "x-meshswarm: {volumes: {standby: true}}"
PLAIN = "image: 'db:1', volumes: ['data:/data']"
DB = f"{PLAIN}, {STANDBY}"


class Cluster(FakeClient):
    """The workers n1, n2 and n3. The first task runs on n1, and n2 is its standby."""

    def __init__(self, folder, capsys):
        super().__init__(evolve(cluster_of("n1", "n2", "n3"), clock_ms=SINCE_MS))
        self.folder, self.capsys, self.links, self.on_change = folder, capsys, [self], self._second
        self.down, self.hanging, self.retained_data = set(), set(), {}
        self.replaced = {}
        """The data that restores have replaced outside the pools, for each node."""
        self.copy_state, self.takes_snapshots = CopyState.WHOLE, True
        self.lagging = set()
        """The nodes whose mirrored copies do not get in sync."""
        self.round_trip_ms = 0.2
        self.started = []
        """The service, the image and the epoch of the first set for each task that has started."""
        self.sights = {}
        """What each node's engine has besides tasks."""
        self.out = self.err = ""
        for number, node in enumerate(self.view.sorted_nodes(), 1):
            nodes = self.view.nodes.set(node.id, mirroring(node, number))
            self.view = evolve(self.view, nodes=nodes)
            self.describe(node.name, runtimes=tuple(RuntimeKind))

    def describe(self, name, **facts):
        node = self.view.find_node(name)
        description = evolve(node.description, **facts)
        node = evolve(node, role=NodeRole.WORKER, description=description)
        self.view = evolve(self.view, nodes=self.view.nodes.set(node.id, node))

    def run(self, line):
        code = main(line.split(), connect=self.connect)
        self.out, self.err = self.capsys.readouterr()
        self.err = " ".join(self.err.split())
        return code

    def rows(self, line):
        assert 0 == self.run(f"{line} -o json"), self.err
        return json.loads(self.out)

    def deploy(self, command="deploy", volumes="data: {}, more: {}", **services):
        lines = [f"  {name}: {{{body}}}" for name, body in services.items()]
        file = self.folder / "compose.yml"
        file.write_text("\n".join(["services:", *lines, f"volumes: {{{volumes}}}"]))
        return self.run(f"{command} -f {file} -p t --resolve-image never")

    def settle(self, seconds=8):
        for _ in range(seconds):
            self.view = self._second(self.view)

    @property
    def group(self):
        (row,) = self.view.volume_sets.values()
        return row

    @property
    def primary(self):
        return self.view.nodes[self.group.primary].name

    # --- the client ---------------------------------------------------------------------------

    async def read(self, *tables):
        is_asked = not tables or Table.VOLUME_SETS in tables
        return self.view if is_asked else evolve(self.view, volume_sets=View().volume_sets)

    @asynccontextmanager
    async def stream(self, lane, method, body):
        yield _chunks(Chunk(codec.unstructure(PrefetchReport(is_done=True))))

    async def reach(self, node_id):
        if node_id[2:] in self.hanging:
            await asyncio.Event().wait()
        if node_id[2:] in self.down:
            raise Unavailable("no session")
        return _Agent(self, node_id[2:])

    # --- the controllers and agents -------------------------------------------------------------

    def _second(self, view):
        self.view = evolve(view, clock_ms=view.clock_ms + 1_000)
        silent_ms = {node.id: 60_000 * (node.name in self.down) for node in view.nodes.values()}
        liveness = Liveness(silent_ms=silent_ms, observing_ms=60_000)
        decision = decide(self.view, None, liveness, LivenessPolicy(), self.view.clock_ms)
        self.apply(Batch(commands=decision.commands))
        for task in list(self.view.tasks.values()):
            if task.node_id and not silent_ms[task.node_id] and not task.status.state.is_terminal:
                self._supervise(task)
        for row in list(self.view.volume_sets.values()):
            for report in self._reports(row):
                if not silent_ms[report.node_id]:
                    self.apply(report)
        return self.view

    def apply(self, command):
        self.view = apply_command(evolve(self.view, index=Index(self.view.index + 1)), command).view

    def _supervise(self, task):
        row, spec = volume_group_of(self.view, task), self.view.spec_of(task).task
        state = TaskState.RUNNING
        if task.desired > DesiredState.RUNNING:
            state = TaskState.SHUTDOWN
        elif task.status.state is TaskState.RUNNING:
            if spec.command != ("finish",) or self.view.clock_ms < task.status.since_ms + 8_000:
                return
            state = TaskState.COMPLETE
        elif task.desired is not DesiredState.RUNNING or (row and (row.takeover or row.changes)):
            state = TaskState.READY
        elif spec.command == ("fail",):
            state = TaskState.FAILED
        else:
            epoch = next((group.epoch for group in self.view.volume_sets.values()), 0)
            self.started.append((task.service_name, spec.image, epoch))
        now_ms = self.view.clock_ms
        began_ms = task.status.started_at_ms or (now_ms if state > TaskState.READY else None)
        status = TaskStatus(
            state=state, since_ms=now_ms, started_at_ms=began_ms, runtime_id=task.id
        )
        report = TaskReport(task_id=task.id, status=status)
        self.apply(ReportTasks(node_id=task.node_id, reports=(report,)))

    def _reports(self, row):
        number = row.takeover.number if row.takeover else 0
        newest = snapshot_name(row.revision, 1, SINCE_MS)
        facts = {"id": row.id, "revision": row.revision, "takeover": number, "snapshot": newest}
        kept = tuple(
            snapshot.name for snapshot in row.kept if snapshot.is_taken or self.takes_snapshots
        )
        yield ReportPrimary(node_id=row.primary, kept=kept, **facts)
        copy = {"state": self.copy_state, "silent_ms": 60_000}
        if self.copy_state is CopyState.COPYING:
            facts["snapshot"] = ""
        yield from (
            ReportStandby(node_id=standby.node_id, **facts, **copy) for standby in row.standbys
        )
        yield from mirror_reports(row, {f"id{name}" for name in self.down | self.lagging})
        yield from (ReportDropped(id=row.id, node_id=node_id) for node_id in row.dropped)


class _Agent:
    def __init__(self, cluster, name):
        self.cluster, self.name = cluster, name

    async def call(self, method, body, *, timeout_s):
        replaced = self.cluster.replaced.get(self.name, [])
        if method == REMOVE_REPLACED:
            replaced[:] = [
                x for x in replaced if (x.name, x.transfer) != (body["name"], body["transfer"])
            ]
        if method in (LIST_REPLACED, REMOVE_REPLACED):
            return Reply(None, (codec.encode(replaced),))
        if method in (LIST_KEPT, volume_backup.LIST):
            return Reply(None, (codec.encode([]),))
        if method == messages.SNAPSHOT_SIZES:
            return Reply({})
        if method == ROUND_TRIPS:
            return Reply(dict.fromkeys(body, self.cluster.round_trip_ms))
        if method == LOOK:
            return Reply(None, (codec.encode(self.cluster.sights.get(self.name, Sight())),))
        if method == messages.STATUS:
            status = codec.unstructure(messages.CopyStatus(snapshot="1-1-0"))
            return Reply(dict.fromkeys(self.cluster.view.volume_sets, status))
        if method == messages.REMOVE_RETAINED:
            del self.cluster.retained_data[self.name]
        else:
            assert method in (messages.LIST_RETAINED, REMOVE_METHOD)
        own = self.cluster.retained_data.get(self.name)
        return Reply([codec.unstructure(own)] if own else [])

    @asynccontextmanager
    async def stream(self, method, body):
        assert method == LIST_METHOD
        yield _chunks()


async def _chunks(*chunks):
    for chunk in chunks:
        yield chunk
