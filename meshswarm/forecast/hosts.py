"""The shape of a simulated cluster, and its hosts: everything that outlives a node's process."""

import random
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from attrs import define, evolve, field, frozen

from meshswarm import __version__
from meshswarm.agent.runtimes.fake import FakeRuntime
from meshswarm.agent.task_record import Exit, HeldState
from meshswarm.control.nodes.liveness import FENCE_SLACK_MS, LivenessPolicy
from meshswarm.forecast.clock import Clock, EventLoop
from meshswarm.forecast.disk import Disk
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.node import NodeDescription, NodeRole
from meshswarm.model.resources import Resources
from meshswarm.model.service import RuntimeKind, TaskSpec
from meshswarm.model.task import TaskStatus
from meshswarm.store.assignments import Assignment

TICK_MS = 50
ELECTION_TICKS = 20
"""The shortest election timeout, as in a manager's default settings: 1 s."""

ELECTION_MS = 2 * ELECTION_TICKS * TICK_MS
"""The longest election timeout."""

HEARTBEAT_MS = 1_000
PROPOSAL_MS = 5_000
"""How long one attempt of a proposal or read may take."""

EPOCH_MS = 1_700_000_000_000
"""The wall clock's time when a world begins."""


@frozen(kw_only=True)
class Shape:
    """The size, limits and timing of a simulated cluster."""

    is_bare: bool = False
    """Whether there are only managers with a simple register: no agents, control loop or tasks."""
    managers: int = 3
    """The number of managers that vote from the beginning."""
    spares: int = 0
    """The number of managers that may join and leave later."""
    workers: int = 2
    clients: int = 2
    snapshot_entries: int = 10_000
    trailing_entries: int = 10_000
    max_append_entries: int = 4_096
    """Raft's limit for one message. A small one splits entries that would otherwise travel
    together."""
    max_inflight: int = 16
    max_uncommitted_bytes: int = 64 << 20
    max_pending_reads: int = 10_000
    max_tasks_on_loop: int = 300
    skew_ms: int = 0
    """The largest error of a wall clock."""
    drift_ms: int = 0
    """The largest error of a node's tick length."""
    think_ms: int = 4_000
    """The longest pause between two requests of a user."""
    has_jobs: bool = False
    """Whether users also send commands about jobs and services with `depends_on`."""
    policy: LivenessPolicy = LivenessPolicy(
        storm_after_ms=15_000,
        storm_pause_ms=2_000,
        flap_window_ms=60_000,
        flap_first_ms=2_000,
        flap_max_ms=16_000,
        fence_ms=ELECTION_MS + FENCE_SLACK_MS,
    )
    """Production's limits for silent nodes. Only the memory for earlier faults is shorter, so that
    all of it shows within a minute."""

    @property
    def founder_ids(self) -> tuple[str, ...]:
        """The ids of the managers that vote from the beginning."""
        return self.manager_ids[: self.managers]

    @property
    def manager_ids(self) -> tuple[str, ...]:
        """The ids of all managers, founders first."""
        return tuple(f"m{number}" for number in range(1, self.managers + self.spares + 1))

    @property
    def node_ids(self) -> tuple[str, ...]:
        """The ids of all nodes, managers first."""
        workers = (f"w{number}" for number in range(1, self.workers + 1))
        return (*self.manager_ids, *workers)

    @property
    def client_ids(self) -> tuple[str, ...]:
        """The ids of the users."""
        return tuple(f"c{number}" for number in range(1, self.clients + 1))


def random_shape(rng: random.Random, managers: int, *, is_bare: bool) -> Shape:
    """Draw a shape. Most have short logs and small windows, because that is where bugs show."""
    shape = Shape(
        is_bare=is_bare,
        managers=managers,
        spares=rng.choice((0, 0, 1, 2)),
        workers=0 if is_bare else rng.randrange(3),
        clients=rng.randrange(2, 5) if is_bare else rng.randrange(1, 4),
        snapshot_entries=rng.choice((15, 40, 200)),
        trailing_entries=rng.choice((1, 10, 50)),
        max_append_entries=rng.choice((1, 2, 8, 4_096)),
        max_inflight=rng.choice((1, 3, 16)),
        skew_ms=rng.choice((0, 50, 1_000, 3_600_000)),
        drift_ms=rng.choice((0, 1, 5)),
        think_ms=rng.choice((50, 300, 2_000)) if is_bare else 4_000,
        has_jobs=not is_bare and rng.random() < 0.5,
    )
    if (shape.trailing_entries, shape.max_inflight) == (1, 1):
        return evolve(shape, max_uncommitted_bytes=400, max_pending_reads=1)
    if shape.max_inflight == 3:  # a thread applies all entries, or those beyond a few tasks
        return evolve(shape, max_tasks_on_loop=-1 if is_bare else 3)
    return shape


DISTURBED_MS = 8_000
"""After a disturbance, an agent gets this long to stop the tasks that it should have stopped.

That is enough for a grace period, two operations of the runtime and some failed attempts.
"""

WORK = "work"
"""The command of a plain process that ends by itself. An image may mean anything by it."""

WORK_MS = (200, 3_000)
"""The shortest and longest time until such a task ends."""

FAILING_SHARE = 0.25
"""The share of such tasks that fail, with exit code 1."""


@define(eq=False)
class Host:
    """One machine of the cluster.

    `loop` is the event loop of its node's process; None while it is down.
    """

    id: NodeId
    role: NodeRole
    clock: Clock
    rng: random.Random
    disk: Disk
    skew_ms: int = 0
    """The error of its wall clock in ms, apart from the error that `clock_rate` causes."""
    clock_rate: float = 1.0
    """The speed of its wall clock; 1.0 is right."""
    tick_ms: int = TICK_MS
    """The length of a Raft tick on this host."""
    incarnation: int = 0
    memory: dict[TaskId, tuple[Assignment, TaskStatus]] = field(factory=dict)
    """The tasks saved by an agent that has no data directory."""
    loop: EventLoop | None = None
    disturbed_ms: int = -DISTURBED_MS
    """When the host last had a fault that its agent can't make up for."""
    verb_ms: tuple[int, int] = (5, 300)
    """The shortest and longest duration of a runtime's operation, which takes effect halfway."""
    returns_at_once: bool = False
    """Whether an operation returns as soon as it has taken effect."""
    is_linked: bool = True
    """Whether the agent and the managers reach each other. Used in ideal worlds, which have no
    network."""
    specs: dict[TaskId, TaskSpec] = field(factory=dict)
    """The specs of all tasks that were prepared here."""
    runtime: FakeRuntime = field(init=False)
    _rate_set_ms: int = 0

    def __attrs_post_init__(self) -> None:
        self.runtime = FakeRuntime(self.wall_ms)

    @property
    def is_up(self) -> bool:
        """Whether the node's process exists, running or paused."""
        return self.loop is not None

    def wall_ms(self) -> int:
        """Return the time of this host's wall clock."""
        now_ms = self.clock.now_ms
        gained_ms = int((now_ms - self._rate_set_ms) * (self.clock_rate - 1.0))
        return EPOCH_MS + now_ms + self.skew_ms + gained_ms

    @property
    def data_dir(self) -> Path:
        """The data directory of its agent."""
        assert self.disk.directory is not None, "this host has no files"
        return self.disk.directory / "agent"

    @property
    def description(self) -> NodeDescription:
        """The resources that the host offers."""
        return NodeDescription(
            hostname=self.id,
            resources=Resources(nano_cpus=4 * 10**9, memory_bytes=8 << 30),
            runtimes=tuple(RuntimeKind),
            meshswarm_version=__version__,
        )

    @contextmanager
    def keeping_files(self) -> Iterator[None]:
        """Undo all changes that the block makes to the agent's files: a killed process writes
        nothing."""
        paths = [self.data_dir / name for name in ("state.cbor", "contact")]
        kept = {path: path.read_bytes() for path in paths if path.exists()}
        yield
        for path in paths:
            if path in kept:
                path.write_bytes(kept[path])
            else:
                path.unlink(missing_ok=True)

    def set_clock_rate(self, clock_rate: float) -> None:
        """Change the speed of the wall clock from now on."""
        self.skew_ms = self.wall_ms() - EPOCH_MS - self.clock.now_ms
        self.clock_rate, self._rate_set_ms = clock_rate, self.clock.now_ms
        self.disturb()

    def disturb(self) -> None:
        """Note a fault after which the agent can't keep its deadlines for a while."""
        self.disturbed_ms = self.clock.now_ms

    @property
    def is_steady(self) -> bool:
        """Whether the agent has worked long enough without a disturbance to be held to its
        deadlines."""
        loop = self.loop
        if loop is None or loop.is_paused or self.clock_rate != 1.0 or self.runtime.refuses("stop"):
            return False
        since_ms = max(self.disturbed_ms, loop.resumed_ms)
        return self.clock.now_ms - since_ms >= DISTURBED_MS

    def running(self) -> list[TaskId]:
        """Return the tasks that run here."""
        held = self.runtime.board.all()
        return [task.task_id for task in held if task.state is HeldState.RUNNING]

    def work(self, task_id: TaskId) -> None:
        """Let a task that has just started end by itself later, if it has the command `WORK`."""
        spec = self.specs[task_id]
        if spec.image or not spec.command or spec.command[0] != WORK:
            return
        code = 1 if self.rng.random() < FAILING_SHARE else 0
        self.clock.after(self.rng.randrange(*WORK_MS), lambda: self._end(task_id, code))

    def _end(self, task_id: TaskId, code: int) -> None:
        if task_id in self.running():
            self.runtime.end(task_id, Exit(code=code))

    def lose_power(self) -> None:
        """End all tasks on this host."""
        for task_id in self.running():
            self.runtime.end(task_id, Exit(code=None))
