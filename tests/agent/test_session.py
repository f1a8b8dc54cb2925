"""The session and the whole agent against toy managers, over real sockets on the loopback."""

import asyncio
import socket
import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.agent import manager_choice
from meshswarm.agent.agent import Agent
from meshswarm.agent.runtimes.fake import FakeRuntime
from meshswarm.agent.runtimes.log_line import LogLine
from meshswarm.agent.session import KEY_REFUSED
from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.control.nodes.liveness import LivenessPolicy
from meshswarm.errors import Conflict, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import ClusterId, Index, NodeId, TaskId
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import NODES, Lane, Peer, PeerRole
from meshswarm.mesh.requests import Chunk, Reply, Request
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import Roster
from meshswarm.model.service import RuntimeKind
from meshswarm.model.task import TaskState, TaskStatus
from meshswarm.store.assignments import AssignmentChange, SessionHello
from meshswarm.store.commands import RegisterNode, ReportTasks, decode_command
from meshswarm.store.outcome import Outcome
from tests.agent.assignments import assignment, full, upsert
from tests.mesh.meeting import peer_of
from tests.support.patience import PATIENCE_S

T1 = TaskId("t1")
SETTINGS = AgentSettings(runtimes=(), beat_ms=100)


async def until(is_so: Callable[[], object]) -> None:
    async with asyncio.timeout(PATIENCE_S):
        while not is_so():  # noqa: ASYNC110 -- what is awaited comes over a socket
            await asyncio.sleep(0.005)


class Manager:
    """Serves sessions with the changes put into `changes`; keeps what agents say."""

    def __init__(self, name: str) -> None:
        self.keys = keys.generate()
        self.name = name
        self.first: AssignmentChange = full()
        self.changes: asyncio.Queue[AssignmentChange] = asyncio.Queue()
        self.registered: list[RegisterNode] = []
        self.statuses: dict[TaskId, list[TaskStatus]] = {}
        self.heartbeats = 0
        self.answers_heartbeats = True
        self.answers_proposals = True
        self.refusal: Conflict | Unavailable | None = None
        self.epoch: int | None = None
        self.endpoint: Endpoint

    @property
    def peer(self) -> Peer:
        return Peer(
            name=self.name,
            role=PeerRole.MANAGER,
            public_key=self.keys.public,
            address=self.endpoint.address,
        )

    @asynccontextmanager
    async def opened(self, peers: list[Peer]) -> AsyncIterator[Manager]:
        self.endpoint = Endpoint(
            self.keys, name=self.name, incarnation=1, listen="127.0.0.1:0", peers=peers
        )
        self.endpoint.on_stream("session.open", self._open, roles=NODES)
        self.endpoint.on_notify("session.beat", self._heartbeat)
        self.endpoint.on_call("propose", self._propose, roles=NODES)
        async with self.endpoint.opened():
            yield self

    async def _open(self, request: Request) -> AsyncIterator[Chunk]:
        hello: SessionHello = codec.structure(request.body, SessionHello)
        if self.refusal is not None:
            raise self.refusal
        self.registered.append(hello.registration)
        yield Chunk(self.epoch, (codec.encode(self.first),))
        while True:
            yield Chunk(None, (codec.encode(await self.changes.get()),))

    def _heartbeat(self, peer: Peer, body: object, payloads: tuple[bytes, ...]) -> None:
        assert isinstance(body, list)
        self.heartbeats += 1
        link = self.endpoint.accepted(peer.id)
        if self.answers_heartbeats and link is not None:
            link.notify(Lane.CONTROL, "session.beat_ack", [body[1], body[1]], (codec.dumps(0),))

    async def _propose(self, request: Request) -> Reply:
        assert isinstance(request.body, list)
        if not self.answers_proposals:
            raise Unavailable("no leader")
        command = decode_command(request.body[0])
        if isinstance(command, ReportTasks):
            for report in command.reports:
                self.statuses.setdefault(report.task_id, []).append(report.status)
        return Reply(Outcome(index=Index(1)).to_plain())


class World:
    """Some managers and one worker's agent; `fake` is what it runs tasks with."""

    def __init__(self, managers: list[Manager], agent: Agent, fake: FakeRuntime) -> None:
        self.managers = managers
        self.agent = agent
        self.fake = fake
        self.node: Peer

    def serving(self) -> Manager | None:
        peer = self.agent.manager
        return next((m for m in self.managers if peer and m.keys.id == peer.id), None)


@asynccontextmanager
async def world(
    path: Path,
    *names: str,
    first: AssignmentChange | None = None,
    epoch: int | None = None,
    settings: AgentSettings = SETTINGS,
    on_roster: Callable[[Roster], None] | None = None,
    lost: tuple[Peer, ...] = (),
) -> AsyncIterator[World]:
    mine = keys.generate()
    node = Peer(name="worker", role=PeerRole.WORKER, public_key=mine.public)
    async with AsyncExitStack() as stack:
        managers = []
        for name in names:
            manager = Manager(name)
            manager.first, manager.epoch = first or full(), epoch
            managers.append(await stack.enter_async_context(manager.opened([node])))
        endpoint = Endpoint(mine, name="worker", incarnation=7)
        fake = FakeRuntime(lambda: 1_000)
        identity = AgentIdentity(
            node_id=mine.id,
            name="worker",
            role=NodeRole.WORKER,
            cluster_id=ClusterId("cluster"),
            incarnation=7,
        )
        peers = [*(manager.peer for manager in managers), *lost]
        agent = Agent(
            endpoint, settings, identity, peers, path, runtimes=[fake], on_roster=on_roster
        )
        made = World(managers, agent, fake)
        made.node = node
        await stack.enter_async_context(endpoint.opened())
        group = await stack.enter_async_context(asyncio.TaskGroup())
        running = group.create_task(agent.run(), name="agent")
        stack.callback(running.cancel)
        yield made


async def test_assignments_come_in_and_statuses_go_out(tmp_path: Path) -> None:
    async with world(tmp_path, "m1", first=full(assignment())) as here:
        (manager,) = here.managers
        await until(lambda: T1 in manager.statuses)
        await until(lambda: manager.statuses[T1][-1].state is TaskState.RUNNING)
        (registered,) = manager.registered
        assert (here.node.id, "worker", 7) == (
            registered.node_id,
            registered.name,
            registered.incarnation,
        )
        assert (here.fake.kind,) == registered.description.runtimes
        assert registered.description.resources.memory_bytes > 0
        manager.changes.put_nowait(upsert(assignment("t2", slot=2)))
        await until(lambda: TaskId("t2") in manager.statuses)


async def test_a_removed_node_sweeps_its_networks_after_its_last_task(tmp_path: Path) -> None:
    async with world(tmp_path, "m1", first=full(assignment())) as here:
        await until(lambda: T1 in here.managers[0].statuses)
        left = []

        class Engine:
            async def sweep_networks(self):
                left.append(here.fake.board.all())

        here.agent.runtimes = {**here.agent.runtimes, RuntimeKind.DOCKER: Engine()}
        await here.agent.stop_tasks(PATIENCE_S)
        assert [()] == left


async def test_steps_on_the_way_are_mostly_spared(tmp_path: Path) -> None:
    async with world(tmp_path, "m1", first=full(assignment())) as here:
        (manager,) = here.managers
        await until(lambda: T1 in manager.statuses)
        assert [TaskState.RUNNING] == [status.state for status in manager.statuses[T1]]


async def test_a_silent_manager_is_left_for_the_next_and_no_task_is_touched(tmp_path: Path) -> None:
    async with world(tmp_path, "m1", "m2", first=full(assignment())) as here:
        await until(lambda: here.serving())
        left = here.serving()
        assert left is not None
        await until(lambda: left.heartbeats > 1 and T1 in left.statuses)
        left.answers_heartbeats = False
        await until(lambda: here.serving() not in (left, None))
        found = here.serving()
        assert found is not None
        await until(lambda: T1 in found.statuses)
        assert TaskState.RUNNING is found.statuses[T1][-1].state
        verbs = [verb for verb, _ in here.fake.calls]
        assert 1 == verbs.count("start")
        assert 0 == verbs.count("stop")


async def test_a_silent_manager_is_tried_last_wherever_it_stands_in_the_order(
    tmp_path: Path,
) -> None:
    async with world(tmp_path, "m1", "m2", "m3") as here:
        for _ in range(3):
            await until(lambda: (now := here.serving()) and now.answers_heartbeats)
            for manager in here.managers:
                manager.answers_heartbeats = manager is not here.serving()
        await until(lambda: (now := here.serving()) and now.answers_heartbeats)
        assert 4 == sum(len(manager.registered) for manager in here.managers)


async def test_an_agent_that_is_asked_for_sends_a_heartbeat_at_once(tmp_path: Path) -> None:
    rarely = AgentSettings(runtimes=(), beat_ms=60_000)
    async with world(tmp_path, "m1", settings=rarely) as here:
        await until(lambda: here.serving())
        manager = here.managers[0]
        before = manager.heartbeats
        link = manager.endpoint.accepted(here.node.id)
        assert link is not None
        link.notify(Lane.CONTROL, "session.probe")
        await until(lambda: manager.heartbeats > before)


async def test_a_lost_manager_is_left_for_the_next(tmp_path: Path) -> None:
    async with world(tmp_path, "m1", "m2") as here:
        await until(lambda: here.serving())
        left = here.serving()
        assert left is not None
        left.endpoint.set_peers([])  # it cuts us off
        await until(lambda: here.serving() not in (left, None))


async def test_a_status_is_repeated_until_it_arrives(tmp_path: Path) -> None:
    async with world(tmp_path, "m1") as here:
        (manager,) = here.managers
        manager.answers_proposals = False
        await until(lambda: manager.registered)
        manager.changes.put_nowait(upsert(assignment()))
        await until(lambda: here.agent.records.get(T1))
        await until(lambda: here.agent.records[T1].status.state is TaskState.RUNNING)
        assert {} == manager.statuses
        manager.answers_proposals = True
        await until(lambda: T1 in manager.statuses)
        assert TaskState.RUNNING is manager.statuses[T1][-1].state


async def test_a_restart_is_announced_to_another_manager_if_the_own_one_hears_no_leader(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with world(tmp_path, "m1", "m2") as here:
        await until(lambda: here.serving())
        serving = here.serving()
        assert serving is not None
        serving.answers_proposals = False
        with caplog.at_level("INFO", "meshswarm.agent"):
            await here.agent.announce_restart(60_000, PATIENCE_S)
        assert "announced a restart within=60s" in caplog.messages


async def test_a_node_whose_key_no_manager_knows_says_once_what_to_do(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meshswarm.agent.session.REFUSED_S", 0.5)
    async with world(tmp_path, "m1", "m2") as here:
        for manager in here.managers:
            manager.endpoint.set_peers([])
        await until(lambda: KEY_REFUSED in caplog.messages)
        caplog.set_level("DEBUG", "meshswarm.agent.session")
        before = len(caplog.messages)
        await until(lambda: len(caplog.messages) > before + 4)
        assert 1 == caplog.messages.count(KEY_REFUSED)
    assert "cluster unlock" in KEY_REFUSED, "locked managers do not know the workers that joined"


@pytest.mark.slow
async def test_a_worker_finds_the_last_manager_before_it_counts_as_down(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """As after `cluster recover`: the other managers never answer."""
    caplog.set_level("DEBUG", "meshswarm.agent.session")
    refusal = "session manager=m1 over: no leader"
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{closed.getsockname()[1]}"
        lost = tuple(peer_of(keys.generate(), name, address=address) for name in ("m2", "m3"))
        async with world(tmp_path, "m1", lost=lost) as here:
            (survivor,) = here.managers
            survivor.refusal = Unavailable("no leader")
            await until(lambda: caplog.messages.count(refusal) >= 2)
            survivor.refusal, since_s = None, time.monotonic()
            await until(here.serving)
            assert time.monotonic() - since_s < LivenessPolicy().down_ms / 1_000
    levels = [record.levelname for record in caplog.records if record.message == refusal]
    assert levels.count("WARNING") == 1


async def refused(path: Path) -> None:
    """Live as a node until the cluster refuses it."""
    async with world(path, "m1") as here:
        (manager,) = here.managers
        manager.refusal = Conflict("a node named worker exists already")
        manager.endpoint.set_peers([])  # so that it comes again
        manager.endpoint.set_peers([here.node])
        await asyncio.Event().wait()


async def test_a_node_that_the_cluster_refuses_ends(tmp_path: Path) -> None:
    with pytest.raises(ExceptionGroup) as caught:
        await refused(tmp_path)
    assert caught.group_contains(Conflict, match="exists already")


async def test_a_managers_agent_speaks_to_its_own_node(tmp_path: Path) -> None:
    manager = Manager("m1")
    manager.first = full(assignment())
    async with manager.opened([]):
        identity = AgentIdentity(
            node_id=manager.keys.id,
            name="m1",
            role=NodeRole.MANAGER,
            cluster_id=ClusterId("cluster"),
            incarnation=1,
        )
        fake = FakeRuntime(lambda: 1_000)
        agent = Agent(
            manager.endpoint, SETTINGS, identity, [manager.peer], tmp_path, runtimes=[fake]
        )
        async with asyncio.TaskGroup() as group:
            running = group.create_task(agent.run(), name="agent")
            await until(lambda: T1 in manager.statuses and manager.heartbeats >= 6)
            assert 1 == len(manager.registered), "the session outlives several heartbeats"
            running.cancel()


async def test_a_manager_reads_a_tasks_output(tmp_path: Path) -> None:
    async with world(tmp_path, "m1", first=full(assignment())) as here:
        (manager,) = here.managers
        await until(lambda: T1 in manager.statuses)
        here.fake.written[T1] += [
            LogLine(stream="stdout", text="one", at_ms=1),
            LogLine(stream="stdout", text="two", at_ms=2),
            LogLine(stream="stderr", text="oops", at_ms=3),
        ]
        link = manager.endpoint.accepted(here.node.id)
        assert link is not None
        request = {"task": "t1", "follow": False, "tail": None, "since_ms": 0}
        async with link.stream(Lane.BULK, "task.logs", request) as chunks:
            bodies = [chunk.body async for chunk in chunks]
        assert [
            {"stream": "stdout", "lines": ["one", "two"], "at_ms": 1, "times": [1, 2]},
            {"stream": "stderr", "lines": ["oops"], "at_ms": 3, "times": [3]},
        ] == bodies
        for bad, word in (
            ({"task": "t9"}, "t9"),
            ({}, "names a task"),
            ({"task": "t1", "tail": -1}, "-1"),
        ):
            with pytest.raises(Exception, match=word):
                async with link.stream(Lane.BULK, "task.logs", bad) as chunks:
                    await anext(chunks)


# --- which manager, and when to leave it ----------------------------------------------------------


def test_a_manager_tries_itself_first_and_workers_spread() -> None:
    peers = [
        Peer(name=f"m{n}", role=PeerRole.MANAGER, public_key=keys.generate().public)
        for n in range(3)
    ]
    for own in peers:
        assert own is manager_choice.in_order(peers, own.id)[0]
    firsts = {manager_choice.in_order(peers, NodeId(f"worker{n}"))[0].name for n in range(50)}
    assert {"m0", "m1", "m2"} == firsts


def test_a_whole_round_of_failures_is_followed_by_a_growing_pause() -> None:
    pauses = [manager_choice.pause_s(failures, 3, 0.0) for failures in range(1, 22)]
    assert [0, 0, 0.1, 0, 0, 0.2, 0, 0, 0.4] == pauses[:9]
    assert 2.0 == pauses[-1]
    assert 1.0 < manager_choice.pause_s(21, 3, 0.99)
    assert 2.0 == manager_choice.pause_s(3_000, 3, 0.0)


def test_a_session_is_dead_after_two_unanswered_heartbeats_and_some_slack() -> None:
    heartbeats = manager_choice.ManagerChoice(beat_s=1.0, answered_s=10.0)
    assert 12.5 == heartbeats.dead_s
    assert 13.5 == evolve(heartbeats, answered_s=11.0).dead_s


def test_an_agent_that_was_not_awake_itself_looks_for_acknowledgements_first() -> None:
    heartbeats = manager_choice.ManagerChoice(beat_s=1.0, answered_s=10.0)
    assert heartbeats == heartbeats.awake_until(12.6), "silent, and we were awake all the time"
    late = heartbeats.awake_until(20.0)
    assert 20.0 + manager_choice.LATE_S == late.dead_s
    assert late == late.awake_until(20.0 + manager_choice.LATE_S)


async def test_a_change_that_takes_long_to_read_is_not_lost(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A change of thousands of tasks is read in a thread, maybe for longer than a session lives
    without an acknowledged heartbeat."""
    monkeypatch.setattr("meshswarm.agent.session.DECODE_AT_ONCE", 0)
    decode, heartbeats = codec.decode, [0]
    async with world(tmp_path, "m1") as at:
        (manager,) = at.managers

        def slowly(data: bytes, kind: type, **more: bool) -> object:
            while kind is AssignmentChange and manager.heartbeats < heartbeats[0]:
                time.sleep(0.005)
            return decode(data, kind, **more)

        await until(at.serving)
        monkeypatch.setattr(codec, "decode", slowly)
        heartbeats[0] = manager.heartbeats + 15
        await manager.changes.put(upsert(assignment()))
        await until(lambda: T1 in manager.statuses)
        assert 1 == len(manager.registered), "the session went on"


async def test_a_manager_from_before_a_recovery_is_never_obeyed_again(tmp_path: Path) -> None:
    async with world(tmp_path, "m1", epoch=7, first=full(assignment())) as here:
        await until(lambda: T1 in here.agent.records and here.serving())
    async with world(tmp_path, "m2", first=full(assignment("t2"))) as here:
        (outdated,) = here.managers
        await until(lambda: len(outdated.registered) > 1)
        assert here.serving() is None
        assert TaskId("t2") not in here.agent.records
    async with world(tmp_path, "m3", epoch=8, first=full(assignment("t3"))) as here:
        await until(lambda: TaskId("t3") in here.agent.records and here.serving())


@pytest.mark.parametrize(("epoch", "is_removed"), [(6, False), (7, True), (None, False)])
async def test_a_node_is_removed_only_if_a_present_manager_confirms_it(
    tmp_path: Path, epoch: int | None, is_removed: bool
) -> None:
    """Not if a manager does not know its key, nor if one from before a recovery confirms it."""
    rosters: list[Roster] = []
    asked = 0

    async def confirm(_: Request) -> Reply:
        nonlocal asked
        asked += 1
        if epoch is None:
            raise Unavailable("this manager does not know of the removal")
        return Reply(epoch)

    async with world(tmp_path, "m1", epoch=7, on_roster=rosters.append) as here:
        (manager,) = here.managers
        manager.endpoint.on_call("session.removal", confirm, roles={PeerRole.REMOVED})
        await until(here.serving)
        manager.endpoint.set_peers([])
        await until(lambda: not here.serving())
        manager.endpoint.set_peers([], [here.node.id], [here.node.id])
        await until(lambda: asked > 1)
        assert is_removed is any(roster.is_removed for roster in rosters)
