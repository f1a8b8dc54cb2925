"""Add to a simulated host what volume groups need: storage, a boot clock, a fence and datagrams."""

from collections.abc import Callable, Collection, Mapping, Sequence

from attrs import Factory, define, evolve

from meshswarm.agent.fence.interface import Leased
from meshswarm.agent.runtimes.fake import SIGKILL, SIGTERM
from meshswarm.agent.runtimes.interface import RuntimeFailure, killed_by
from meshswarm.agent.task_record import Held
from meshswarm.forecast.clock import EventLoop
from meshswarm.forecast.hosts import Host
from meshswarm.forecast.ideal_agent import SimRuntime
from meshswarm.ids import NodeId, TaskId
from meshswarm.model.network import Wire
from meshswarm.model.node import NodeDescription
from meshswarm.model.node_condition import ConditionKind, NodeCondition
from meshswarm.model.service import TaskSpec
from meshswarm.model.task import Reason
from tools.sim.network import Network
from tools.sim.standby.storage import Storage

HOLD_MS = 5
"""How long the fence takes to answer its agent."""


@define(eq=False)
class StandbyHost(Host):
    """A host with a volume pool and a fence."""

    storage: Storage = Factory(Storage)
    wire: Wire = Wire()
    boot_rate: float = 1.0
    """The speed of the clock by which it counts leases; 1.0 is right."""
    leases: dict[TaskId, Leased] = Factory(dict)
    """The deadlines that its fence has."""
    fence_fails_until_ms: int = 0
    conditions: set[ConditionKind] = Factory(set)
    """What its node finds wrong with it."""
    sees_tasks: bool = True
    """Whether its node can stop tasks while the engine is unhealthy."""
    deputy: EventLoop | None = None
    _booted_ms: int = 0

    def boot_ms(self) -> int:
        """Return the time since the last power cut, as this host measures it."""
        return int((self.clock.now_ms - self._booted_ms) * self.boot_rate)

    @property
    def description(self) -> NodeDescription:
        """The resources that the host offers, with its pool."""
        return evolve(super().description, volume_pool=self.storage.facts, wire=self.wire)

    def volumes_of(self, task_id: TaskId) -> list[str]:
        """Return the volumes that a task of this host mounts."""
        return [str(mount.source) for mount in self.specs[task_id].mounts]

    def condition(self, kind: ConditionKind) -> NodeCondition | None:
        """Return the condition of this kind, if the host has it."""
        return NodeCondition(kind, f"its {kind.value} is sick") if kind in self.conditions else None

    def dismiss_deputy(self) -> None:
        """End the process that stands in for its stopped node."""
        if self.deputy is not None:
            self.deputy.end()
            self.deputy = None

    def in_use(self) -> set[str]:
        """Return the volumes that running containers mount."""
        return {name for task_id in self.running() for name in self.volumes_of(task_id)}

    def is_cut(self, task_id: TaskId) -> bool:
        """Return whether the fence stops the task's traffic."""
        return task_id in self.leases and self.leases[task_id].until_ms <= self.boot_ms()

    def answering(self) -> list[TaskId]:
        """Return the tasks that clients can reach."""
        return [task_id for task_id in self.running() if not self.is_cut(task_id)]

    def end_overdue(self) -> None:
        """Do the watchdog's work: signal the tasks that are cut off, and kill them later."""
        for task_id in filter(self.is_cut, self.running()):
            lease = self.leases[task_id]
            if self.boot_ms() >= lease.until_ms + 1_000 * lease.grace_s:
                self.runtime.end(task_id, killed_by(SIGKILL))
            elif task_id not in self.runtime.stubborn:
                self.runtime.end(task_id, killed_by(SIGTERM))

    def lose_power(self) -> None:
        """End all tasks, and lose everything that does not outlive a boot."""
        super().lose_power()
        self.dismiss_deputy()
        self.storage.lose_power(self.rng)
        self.leases.clear()
        self._booted_ms = self.clock.now_ms
        for path in self.data_dir.glob("standby/*.renewed"):  # each has the id of its boot
            path.unlink()


class UnhealthyRuntime(SimRuntime):
    """An engine that starts nothing while it is unhealthy, and may not be able to stop anything."""

    _host: StandbyHost

    def _refuse_if_unhealthy(self) -> None:
        if ConditionKind.ENGINE in self._host.conditions:
            raise RuntimeFailure(Reason.RUNTIME_UNAVAILABLE, "the engine does not answer")

    async def start(self, task_id: TaskId) -> Held:
        """Start the task's container."""
        self._refuse_if_unhealthy()
        return await super().start(task_id)

    async def stop(self, task_id: TaskId, *, kill: bool) -> None:
        """Stop the task."""
        if not self._host.sees_tasks:
            self._refuse_if_unhealthy()
        await super().stop(task_id, kill=kill)


class SimFence:
    """The `Fence` of one process. The deadlines belong to the host."""

    def __init__(self, host: StandbyHost, loop: EventLoop) -> None:
        self._host, self._loop = host, loop

    def obstacle(self, spec: TaskSpec) -> str:
        """Return "": every simulated task can be cut off."""
        return ""

    async def prepare(self) -> None:
        """Do nothing: the simulated watchdog always runs."""

    async def hold(
        self, tasks: Sequence[Leased], released: Collection[TaskId]
    ) -> Mapping[TaskId, str]:
        """Put the deadlines in force, as `Fence.hold` describes it."""
        host = self._host
        await self._loop.sleep(HOLD_MS)
        if host.clock.now_ms < host.fence_fails_until_ms:
            raise OSError("the watchdog does not work")
        for task_id, leased in host.leases.items():
            if leased.until_ms > host.boot_ms() + leased.lease_ms:
                host.leases[task_id] = evolve(leased, until_ms=host.boot_ms() + leased.lease_ms)
        host.leases |= {task.task_id: task for task in tasks if not host.is_cut(task.task_id)}
        for task_id in released:
            host.leases.pop(task_id, None)
        return {}

    def has_cut(self, task_id: TaskId) -> bool:
        """Return whether the task's deadline has passed."""
        return self._host.is_cut(task_id)


@define(eq=False)
class Post:
    """Carries the datagrams of a world. They have the weather of the mesh, and most of its cuts."""

    network: Network
    boxes: dict[NodeId, SimDatagrams] = Factory(dict)
    spared: set[tuple[str, str]] = Factory(set)
    """The paths on which a cut blocks only the mesh, as a firewall's rule for its port does."""

    def send(self, sender: NodeId, to: NodeId, data: bytes) -> None:
        """Send a datagram, which may be lost, late or repeated."""
        network, weather = self.network, self.network.weather
        if network.rng.random() >= weather.loss:
            for _ in range(1 + (network.rng.random() < weather.duplication)):
                delay_ms = network.path_delay_ms(sender, to)
                network.clock.after(delay_ms, self._arrive, None, sender, to, data)

    def _arrive(self, sender: NodeId, to: NodeId, data: bytes) -> None:
        if (sender, to) in self.spared or not self.network.is_cut(sender, to):
            self.network.trace.log_message(sender, to, "datagram")
            box = self.boxes[to]
            box.loop.run(lambda: box.on_message(sender, data))


class SimDatagrams:
    """The `Datagrams` of one process."""

    def __init__(self, post: Post, node_id: NodeId, loop: EventLoop) -> None:
        self.on_message: Callable[[NodeId, bytes], None] = lambda sender, data: None
        self.loop, self._post, self._node_id = loop, post, node_id
        post.boxes[node_id] = self

    def send(self, node_id: NodeId, data: bytes) -> None:
        """Send a message, unless the process is dead."""
        if not self.loop.is_over:
            self._post.send(self._node_id, node_id, data)
