"""A node's agent in an ideal world, where agents and managers call each other directly.

Each message takes a short time, and none arrives while the host is cut off. The supervisor and the
reporter are those of production.
"""

import random
from collections.abc import Callable
from functools import partial
from typing import Any

from meshswarm.agent.files.file_store import FileStore
from meshswarm.agent.reporter import Reporter
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.fake import FakeRuntime
from meshswarm.agent.saved.state_file import MemoryFile
from meshswarm.agent.supervisor import Supervisor
from meshswarm.agent.task_record import (
    Held,
    Prepare,
    Probed,
    Records,
    Remove,
    Start,
    Stop,
    TaskRecord,
)
from meshswarm.agent.volumes.group_gate import VolumeGroups
from meshswarm.cluster.change_feed import Watch
from meshswarm.errors import Unavailable
from meshswarm.forecast.clock import EventLoop
from meshswarm.forecast.hosts import Host
from meshswarm.forecast.ideal import IdealManagers
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.service import RuntimeKind
from meshswarm.store.assignments import Assignment, AssignmentChange, SentAssignments
from meshswarm.store.commands import RegisterNode, ReportTasks

UNHEARD_SHARE = 0.1
"""The share of reports sent without a leader that are committed although the agent gets no
answer."""


ANSWERS_MS = 500
"""The longest time that a runtime takes to list its containers."""

Verb = Prepare | Start | Stop | Remove
"""The steps that a runtime carries out."""

Watcher = Callable[[NodeId, TaskId, Verb], None]
"""Called for each step at the moment when it takes effect."""


class SimCalls(Calls):
    """Runs blocking calls in virtual time instead of in threads."""

    def __init__(self, loop: EventLoop, name: str, width: int) -> None:
        self._loop = loop

    async def finish[T](self, work: Callable[..., T], *arguments: Any) -> T:
        """Return the result of `work`."""
        result: T = await self._loop.run_in_executor(None, work, *arguments)
        return result

    run = finish


class SimRuntime(FakeRuntime):
    """The runtime of one agent process. The tasks belong to the host, and outlive this process."""

    def __init__(
        self,
        host: Host,
        loop: EventLoop,
        rng: random.Random,
        watcher: Watcher,
        kind: RuntimeKind = RuntimeKind.PROCESS,
    ) -> None:
        super().__init__(host.wall_ms, kind)
        self._host, self._loop, self._rng, self._watcher = host, loop, rng, watcher
        host.runtime.board.listen(lambda task_id: self._loop.run(partial(self._see, task_id)))

    def _see(self, task_id: TaskId) -> None:
        held = self._host.runtime.board.look(task_id)
        if held is None:
            self.board.drop(task_id)
        elif held.runtime is self.kind:
            self.board.put(held)

    async def refresh(self) -> None:
        """Read which tasks the host has."""
        await self._loop.sleep(self._rng.randrange(ANSWERS_MS))
        for held in self._host.runtime.board.all():
            self._see(held.task_id)

    async def _take_half(self) -> None:
        """Wait for half the duration of an operation. Operations take effect halfway."""
        low, high = self._host.verb_ms
        await self._loop.sleep(self._rng.randrange(low, high + 1) // 2)

    async def _return(self) -> None:
        if not self._host.returns_at_once:
            await self._take_half()

    async def fetch(self, assignment: Assignment) -> None:
        """Get the task's image."""
        await self._take_half()
        await self._host.runtime.fetch(assignment)
        await self._return()

    async def prepare(self, assignment: Assignment) -> Held:
        """Create the task's container."""
        await self._take_half()
        self._watcher(self._host.id, assignment.task.id, Prepare(assignment=assignment))
        self._host.specs[assignment.task.id] = assignment.spec
        held = await self._host.runtime.prepare(assignment)
        await self._return()
        return held

    async def start(self, task_id: TaskId) -> Held:
        """Start the task's container."""
        await self._take_half()
        self._watcher(self._host.id, task_id, Start())
        held = await self._host.runtime.start(task_id)
        self._host.work(task_id)
        await self._return()
        return held

    async def stop(self, task_id: TaskId, *, kill: bool) -> None:
        """Stop the task. A stubborn task stops only with `kill`."""
        await self._take_half()
        self._watcher(self._host.id, task_id, Stop(kill=kill))
        await self._host.runtime.stop(task_id, kill=kill)
        await self._return()

    async def remove(self, task_id: TaskId) -> None:
        """Remove the task's container."""
        await self._take_half()
        self._watcher(self._host.id, task_id, Remove())
        await self._host.runtime.remove(task_id)
        await self._return()


class DirectAgent:
    """One run of an agent."""

    def __init__(
        self,
        host: Host,
        loop: EventLoop,
        ideal: IdealManagers,
        watcher: Watcher,
        delay_ms: tuple[int, int],
        groups: VolumeGroups | None = None,
    ) -> None:
        self._host, self._loop, self._ideal, self._delay_ms = host, loop, ideal, delay_ms
        self._rng = random.Random(host.rng.getrandbits(64))
        self._cuts = 0
        self._watch: Watch | None = None
        runtimes = {
            kind: SimRuntime(host, loop, self._rng, watcher, kind=kind) for kind in RuntimeKind
        }
        reporter = Reporter(host.id, self._send, self._rng)
        self._supervisor = Supervisor(
            runtimes,
            _Memory(host, loop),
            reporter.say,
            _NoFiles(),
            host.wall_ms,
            on_record=self._probe,
            calls=partial(SimCalls, loop),
        )
        self._supervisor.volume_groups = groups
        for part in (self._supervisor.run, reporter.run, self._keep_session):
            loop.spawn(part())

    def _probe(self, record: TaskRecord) -> None:
        """Hand health checks over to the simulated runtime."""
        if record.probed is None and record.runs:
            self._supervisor.probed(record.task_id, Probed())

    def link_changed(self) -> None:
        """Note that the host was cut off, or connected again."""
        if not self._host.is_linked:
            self._cuts += 1
            self._ideal.session_lost(self._host.id)
        if self._watch is not None:
            self._watch.wake()

    # --- the session --------------------------------------------------------------------------

    async def _keep_session(self) -> None:
        while True:
            await self._pause()
            if self._host.is_linked and self._is_registered():
                await self._session()
            else:
                await self._loop.sleep(self._delay_ms[1])

    def _is_registered(self) -> bool:
        """Return whether the cluster knows this run of the agent.

        Register it if there is a leader.
        """
        row = self._ideal.view.nodes.get(self._host.id)
        if row is not None and row.incarnation == self._host.incarnation:
            return True
        if not self._ideal.has_leader:
            return False
        registration = RegisterNode(
            node_id=self._host.id,
            name=self._host.id,
            role=self._host.role,
            address="",
            incarnation=self._host.incarnation,
            labels={},
            description=self._host.description,
        )
        return self._ideal.submit(registration).error is None

    async def _session(self) -> None:
        """Receive assignments until the host is cut off."""
        ideal, me = self._ideal, self._host.id
        ideal.session_opened(me, self._host.incarnation)
        sent, cuts = SentAssignments(me), self._cuts
        with ideal.feed.watching_node(me) as self._watch:
            view, _ = self._watch.take()
            change: AssignmentChange | None = sent.all(view)
            while True:
                if change is not None:
                    await self._pause()
                if self._cuts != cuts:
                    return
                if change is not None:
                    self._supervisor.assign(change)
                    if change.volume_groups is not None:
                        self._supervisor.look_at_leased()
                await self._watch.wait()
                change = sent.next(*self._watch.take())

    async def _send(self, report: ReportTasks) -> None:
        """Send a report to the leader.

        Raise `Unavailable` if the report did not arrive, or if nobody knows whether it did.
        """
        await self._pause()
        if not self._host.is_linked:
            raise Unavailable("no manager can be reached")
        if not self._ideal.has_leader and self._rng.random() < UNHEARD_SHARE:
            self._ideal.commit(report)
            raise Unavailable("nobody said whether it was taken")
        outcome = self._ideal.submit(report)
        if outcome.error is not None:
            raise outcome.error

    async def _pause(self) -> None:
        await self._loop.sleep(self._rng.randint(*self._delay_ms))


class _Memory(MemoryFile):
    """Keeps the agent's tasks on the host object instead of in a file."""

    def __init__(self, host: Host, loop: EventLoop) -> None:
        self._host, self._loop = host, loop

    def load(self) -> dict[TaskId, TaskRecord]:
        """Return the tasks as last saved. None of them is confirmed yet."""
        return {
            task_id: TaskRecord(
                task_id=task_id,
                assignment=assignment,
                told_at_ms=assignment.task.created_at_ms,
                status=status,
            )
            for task_id, (assignment, status) in self._host.memory.items()
        }

    def save(self, records: Records) -> None:
        """Save the tasks that have an assignment, unless the process is dead."""
        if not self._loop.is_over:
            self._host.memory = {
                task_id: (record.assignment, record.status)
                for task_id, record in sorted(records.items())
                if record.assignment is not None
            }


class _NoFiles(FileStore):
    """Takes the place of the store for configs and secrets, which no simulated task reads."""

    def __init__(self) -> None:
        """Create no directory."""

    async def place(self, assignment: Assignment) -> bool:
        """Return False: no file has changed."""
        return False

    def note(self, assignment: Assignment) -> None:
        """Do nothing."""

    async def drop(self, task_id: TaskId) -> None:
        """Do nothing."""

    async def sweep(self, keep: object) -> None:
        """Do nothing."""
