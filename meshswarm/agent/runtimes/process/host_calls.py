"""Start, inspect and stop plain processes: the blocking calls of `runtime`, for threads.

*Invariant:* everything about a task is written to its directory (`task_dir`) before it can happen.
A process is only signalled by its mark (id and start time), never by its id alone.
"""

import contextlib
import errno
import logging
import os
import random
import signal
import socket
import threading
import time
from collections.abc import Collection, Iterator, Mapping, Sequence
from pathlib import Path

from attrs import evolve, frozen

from meshswarm.agent import host_claims
from meshswarm.agent.files.files_dir import FilesRoot
from meshswarm.agent.filled_placeholders import filled
from meshswarm.agent.network.netserver import sockets
from meshswarm.agent.runtimes import procfs
from meshswarm.agent.runtimes.interface import RuntimeFailure, Stats
from meshswarm.agent.runtimes.log_line import STREAMS
from meshswarm.agent.runtimes.process import cgroup, launch_spec
from meshswarm.agent.runtimes.process.fork_client import Spawner
from meshswarm.agent.runtimes.process.launch_spec import Launch
from meshswarm.agent.runtimes.process.task_dir import Record, TaskDir, exit_of, held_of, settled
from meshswarm.agent.saved.state_keys import StateKeys
from meshswarm.agent.task_record import Held, HeldState
from meshswarm.ids import ClusterId, NodeId, TaskId
from meshswarm.model.network import Protocol
from meshswarm.model.pipe import PipeRequest
from meshswarm.model.resources import Resources
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.task import Reason
from meshswarm.pacing import wall_clock
from meshswarm.store.assignments import Assignment

log = logging.getLogger(__name__)

LEFT_BEHIND_S = 0.2
"""How long to wait, before an end is reported, for leftover processes that were killed: a successor
may need the same port. A killed process is usually gone within a millisecond."""

SESSIONS_S = 0.5
"""Measurements of several tasks share a list of all processes for this long."""


@frozen
class ProcessState:
    """The state of a task's process."""

    held: Held
    keeper: procfs.Mark | None = None
    """The process whose end to watch for; None before the task's start and after its end."""
    failure: tuple[Reason, str] | None = None
    """Why the command could not be executed."""


@frozen
class ProcessOwner:
    """The cluster and the node that the processes belong to."""

    cluster_id: ClusterId
    node_id: NodeId
    node_name: str


class ProcessHost:
    """Runs processes, with their directories under `root`. Methods may block for milliseconds."""

    def __init__(self, root: Path, owner: ProcessOwner, files: FilesRoot, keys: StateKeys) -> None:
        self.spawner = Spawner()
        self.free_ports = FreePorts()
        self._root = root
        self._owner = owner
        self._files = files
        self._keys = keys
        self._records: dict[TaskId, Record] = {}
        """Records that were read or written. They never change."""
        self._keepers: dict[TaskId, procfs.Mark] = {}
        """Keepers that were found alive."""
        self._cgroups_lock = threading.Lock()
        self._sessions: dict[int, list[int]] = {}
        self._sessions_at_s = 0.0
        self._sessions_lock = threading.Lock()

    def dir(self, task_id: TaskId) -> TaskDir:
        """Return the directory of a task."""
        return TaskDir(self._root, task_id)

    def record(self, task_id: TaskId) -> Record | None:
        """Return the task's record, if it is readable and ours."""
        known = self._records.get(task_id)
        if known is not None:
            return known
        record = self.dir(task_id).record(self._keys)
        ours = (self._owner.cluster_id, self._owner.node_id)
        if record is None or (record.cluster_id, record.node_id) != ours:
            return None
        self._records[task_id] = record
        return record

    # --- a task's life ----------------------------------------------------------------------------

    def prepare(self, assignment: Assignment) -> Held:
        """Check that the task can run here, and create its directory."""
        assignment = filled(assignment, self._owner.node_id, self._owner.node_name)
        launch_spec.check(assignment.spec)
        task_dir = self.dir(assignment.task.id)
        with disk_failures(Reason.CREATE_FAILED):
            if task_dir.record(self._keys) is None:
                owner = self._owner
                record = Record(
                    cluster_id=owner.cluster_id, node_id=owner.node_id, assignment=assignment
                )
                task_dir.create(record, self._keys)
                self._records[assignment.task.id] = record
        return held_of(task_dir, task_dir.life(), self.record(assignment.task.id))

    def start(self, task_id: TaskId) -> ProcessState:
        """Start the command, unless it was started before. Return once it is executed or could not
        be."""
        task_dir, record = self.dir(task_id), self.record(task_id)
        if record is None:
            raise RuntimeFailure(Reason.START_FAILED, f"{task_dir.path} has no readable record")
        if task_dir.life().boot_id is None:
            free_ports = self.free_ports.choose(task_id, record.assignment.spec)
            launch_spec.check_ports(record.assignment.spec, free_ports)
            with disk_failures(Reason.START_FAILED):
                self._spawn(task_dir, record.assignment, free_ports)
        return self.look(task_id)

    def look(self, task_id: TaskId) -> ProcessState:
        """Find out whether a task runs, or how it ended."""
        task_dir, record = self.dir(task_id), self.record(task_id)
        life = settled(task_dir)
        held = held_of(task_dir, life, record)
        if life.boot_id is None:
            return ProcessState(held)
        if life.keeper is not None and life.boot_id == procfs.boot_id() and life.keeper.is_alive:
            self._keepers[task_id] = life.keeper
            return ProcessState(held, life.keeper, life.failure)
        (ended,) = self.ended((task_id,))
        return ProcessState(ended, None, life.failure)

    def ended(self, task_ids: Sequence[TaskId]) -> list[Held]:
        """Return how these tasks ended.

        Their keepers are gone, so their remaining processes are killed first.
        """
        lives = {task_id: self.dir(task_id).life() for task_id in task_ids}
        boot_id = procfs.boot_id()
        keepers = [x.keeper for x in lives.values() if x.keeper and x.boot_id == boot_id]
        if keepers:
            procfs.await_end(procfs.kill_sessions(keepers), LEFT_BEHIND_S)
        for each in keepers:
            with contextlib.suppress(
                ChildProcessError
            ):  # they are our children only if this process has the id 1
                os.waitpid(each.pid, os.WNOHANG)
        return [self._ended(task_id) for task_id in task_ids]

    def _ended(self, task_id: TaskId) -> Held:
        self.free_ports.release(task_id)
        task_dir = self.dir(task_id)
        life = task_dir.life()
        record = self.record(task_id)
        spec = record.assignment.spec if record else TaskSpec()
        held = held_of(task_dir, life, record)
        ended = exit_of(life, task_dir.cgroups(), spec)
        return evolve(held, state=HeldState.EXITED, exit=ended)

    def stop(self, task_id: TaskId, *, kill: bool) -> None:
        """Send a signal to the command. Once it has ended, all that it left behind is killed."""
        life, record = self.dir(task_id).life(), self.record(task_id)
        target = life.task or life.keeper
        if target is not None:
            spec = record.assignment.spec if record else TaskSpec()
            procfs.send(target, signal.SIGKILL if kill else launch_spec.stop_signal(spec))

    def signal(self, task_id: TaskId, name: str) -> None:
        """Send a signal to the command alone."""
        life = self.dir(task_id).life()
        if life.task is not None:
            procfs.send(life.task, launch_spec.signal_of(name))

    def remove(self, task_id: TaskId) -> None:
        """Delete the directory and the cgroups."""
        task_dir = self.dir(task_id)
        life = task_dir.life()
        if life.keeper is not None and life.keeper.is_alive:
            raise RuntimeFailure(Reason.STOP_FAILED, f"task {task_id} still runs")
        with disk_failures(Reason.STOP_FAILED):
            cgroup.remove(task_dir.cgroups())
            task_dir.remove()
        self.free_ports.release(task_id)
        self._records.pop(task_id, None)
        self._keepers.pop(task_id, None)

    def _spawn(
        self, task_dir: TaskDir, assignment: Assignment, free_ports: Mapping[int, int]
    ) -> None:
        launch = launch_spec.launch(
            assignment,
            node_name=self._owner.node_name,
            files=self._files.files(RuntimeKind.PROCESS, task_dir.task_id),
            cgroups=self._make_cgroups(assignment),
            free_ports=free_ports,
        )
        for target, free in free_ports.items():
            task_dir.note(f"port {target} {free}")
        task_dir.note_cgroups(launch.cgroup_files)
        task_dir.note(f"starting {procfs.boot_id()} {wall_clock.now_ms()}")
        with contextlib.ExitStack() as stack:

            def opened(path: Path, flags: int) -> int:
                descriptor = os.open(path, flags | os.O_CLOEXEC, 0o600)
                stack.callback(os.close, descriptor)
                return descriptor

            append = os.O_WRONLY | os.O_APPEND | os.O_CREAT
            stdout, stderr = (opened(task_dir.log(stream), append) for stream in STREAMS)
            self.spawner.spawn(
                assignment.task.name,
                launch=stack.enter_context(launch.in_memory()),
                life=opened(task_dir.life_file, append),
                outputs=(stdout, stderr),
            )

    def _make_cgroups(self, assignment: Assignment) -> tuple[Path, ...]:
        limits = assignment.spec.limits
        if limits == Resources():
            return ()
        try:
            cgroups = cgroup.Cgroups.detect(scope=self.spawner.scope())
            with self._cgroups_lock:  # two tasks may turn on controllers
                return tuple(cgroups.create(assignment.task.id, limits))
        except OSError as error:
            message = f"its limits need a cgroup, which this node's agent cannot make: {error}"
            raise RuntimeFailure(Reason.START_FAILED, message) from error

    # --- beside a task ----------------------------------------------------------------------------

    def launch_beside(
        self, task_id: TaskId, argv: Sequence[str], *, is_limited: bool = False
    ) -> Launch:
        """Return a command with the task's environment, user and directory; with `is_limited`, also
        its limits."""
        record = self.record(task_id)
        if record is None:
            raise RuntimeFailure(Reason.START_FAILED, f"task {task_id} is not here")
        launch = launch_spec.launch(
            record.assignment,
            node_name=self._owner.node_name,
            files=self._files.files(RuntimeKind.PROCESS, task_id),
            cgroups=tuple(self.dir(task_id).cgroups()) if is_limited else (),
            free_ports=self.dir(task_id).life().free_ports,
        )
        return evolve(launch, argv=tuple(argv))

    def launch_for(self, task_id: TaskId, request: PipeRequest) -> Launch:
        """Return the command at the end of a pipe, within the task's limits."""
        launch = self.launch_beside(task_id, request.argv, is_limited=True)
        if (record := self.record(task_id)) is None:
            raise RuntimeFailure(Reason.START_FAILED, f"task {task_id} is not here")
        return launch_spec.as_requested(launch, record.assignment.spec, request)

    def stats(self, task_id: TaskId) -> Stats:
        """Return the usage of the task's cgroup; without limits, that of the processes in its
        session."""
        keeper, record = self._keepers.get(task_id), self.record(task_id)
        if keeper is None or not keeper.is_alive:
            raise RuntimeFailure(Reason.START_FAILED, f"task {task_id} does not run")
        cpu_ns, memory_bytes, pids = procfs.session_stats(keeper, self._recent_sessions())
        seen = Stats(cpu_ns=cpu_ns, memory_bytes=memory_bytes, pids=pids)
        if record is None or record.assignment.spec.limits == Resources():
            return seen
        return evolve(seen, **cgroup.usage(self.dir(task_id).cgroups()))

    def _recent_sessions(self) -> dict[int, list[int]]:
        with self._sessions_lock:
            if time.monotonic() - self._sessions_at_s > SESSIONS_S:
                self._sessions, self._sessions_at_s = procfs.sessions(), time.monotonic()
            return self._sessions


def kill_all(root: Path, timeout_s: float) -> int:
    """Kill every process whose directory is under `root`; return how many there were."""
    lives = [TaskDir(root, task_id).life() for task_id in task_ids(root)]
    boot_id = procfs.boot_id()
    killed = procfs.kill_sessions([x.keeper for x in lives if x.keeper and x.boot_id == boot_id])
    procfs.await_end(killed, timeout_s)
    return len(killed)


def task_ids(root: Path) -> Collection[TaskId]:
    """Return the tasks that have a directory under `root`, sorted."""
    if not root.is_dir():
        return ()
    with os.scandir(root) as entries:
        return sorted(TaskId(entry.name) for entry in entries if entry.is_dir())


@contextlib.contextmanager
def disk_failures(reason: Reason) -> Iterator[None]:
    """Turn errors of the file system into `RuntimeFailure`."""
    try:
        yield
    except OSError as error:
        raise RuntimeFailure(reason, f"cannot use its directory: {error}") from error


# --- choosing the ports for `port_variables` ------------------------------------------------------
# Time passes between the choice and the moment when the process listens. So the ports come from a
# range that Linux does not use for outgoing connections, and each is claimed against the other
# nodes of this host.

PORTS = range(61_000, 65_536)
"""The ports above the default of `net.ipv4.ip_local_port_range`."""


class FreePorts:
    """The claims of one node's tasks. Threads may call it for different tasks at once."""

    def __init__(self) -> None:
        self._claims: dict[TaskId, contextlib.ExitStack] = {}

    def choose(self, task_id: TaskId, spec: TaskSpec) -> Mapping[int, int]:
        """Return a free port for each target that has a variable, unless `mode: host` fixes it."""
        self.release(task_id)
        fixed = {port.target for port in spec.ports if spec.host_port(port)}
        targets = sorted(set(spec.port_variables.values()) - fixed)
        if not targets:
            return {}
        with contextlib.ExitStack() as claims:
            chosen = {target: _claim_any(claims) for target in targets}
            self._claims[task_id] = claims.pop_all()
        return chosen

    def release(self, task_id: TaskId) -> None:
        """Give up the claims of a task."""
        if claims := self._claims.pop(task_id, None):
            claims.close()

    def close(self) -> None:
        """Give up all claims."""
        for task_id in list(self._claims):
            self.release(task_id)


def _claim_any(claims: contextlib.ExitStack) -> int:
    first = random.randrange(len(PORTS))
    for offset in range(len(PORTS)):
        port = PORTS[first - offset]
        try:
            if claim := host_claims.hold(f"free port {port}"):
                claims.enter_context(claim)
                if _is_free(port):
                    return port
                claim.close()
        except OSError as error:
            message = f"cannot find a free port: {error.strerror}"
            raise RuntimeFailure(Reason.START_FAILED, message) from error
    message = f"all ports from {PORTS[0]} to {PORTS[-1]} are taken on this node"
    raise RuntimeFailure(Reason.PORT_IN_USE, f"{message}: `ss -tuanp` there shows by what")


def _is_free(port: int) -> bool:
    try:
        for protocol in (Protocol.TCP, Protocol.UDP):
            sockets.listen(port, protocol).close()
        with socket.socket() as trial:  # fails while connections of an ended task linger
            trial.bind(("", port))
    except OSError as error:
        if error.errno != errno.EADDRINUSE:
            raise
        return False
    return True
