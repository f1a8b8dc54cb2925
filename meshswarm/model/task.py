"""Define tasks: a task is one attempt to run a replica, in a numbered slot, bound to one node for
life.

States only move forward: a task is replaced, never restarted. Controllers write `desired` and
`node_id`. The task's agent writes `status`; controllers write it only where no agent can: to
explain why a task waits, and to mark the tasks of a dead node as LOST.
"""

from collections.abc import Mapping
from enum import Enum, IntEnum

from attrs import Factory, field, frozen

from meshswarm.ids import Index, NodeId, ServiceId, TaskId, Term, Version
from meshswarm.model.resources import DeviceGrant

SHORT_ID = 12
"""How many characters of a container's id the engine uses as a name."""


class TaskState(IntEnum):
    """The observed state. It only moves forward. The numbers have gaps for new states."""

    NEW = 0
    PENDING = 64
    """The task waits for a node; `reason` and `message` say why."""
    ASSIGNED = 128
    """The task has a node, whose agent has not answered yet."""
    ACCEPTED = 192
    PREPARING = 256
    """The agent pulls the image and creates the container."""
    READY = 320
    """The task has come as far as `desired` allows, and waits until that is RUNNING."""
    STARTING = 384
    RUNNING = 448
    COMPLETE = 512
    """The task ended by itself with exit code 0."""
    SHUTDOWN = 576
    """The task ended because it was asked to."""
    FAILED = 640
    """The task started, and then ended by itself with another exit code, or became unhealthy."""
    REJECTED = 704
    """The task could not be started."""
    LOST = 768
    """The task's node went down. The task may still run there until the node returns."""

    @property
    def label(self) -> str:
        """Return the state as users see it: its name in lower case."""
        return self.name.lower()

    @property
    def is_terminal(self) -> bool:
        """Return whether the task has ended for good."""
        return self >= TaskState.COMPLETE


class DesiredState(IntEnum):
    """How far the agent may take the task. The value only grows."""

    FETCHED = 256
    """Get the image, configs and secrets, and then report READY. The task's predecessor still runs,
    so nothing is created that could touch its volumes or networks."""
    READY = 320
    """Pull the image and create the container, but do not start it yet."""
    RUNNING = 448
    SHUTDOWN = 576
    """Stop the task; its row stays as history."""
    REMOVE = 832
    """Stop the task, then delete its row."""

    @property
    def label(self) -> str:
        """Return the state as users see it: its name in lower case."""
        return self.name.lower()


class Health(Enum):
    """The result of the health check of a running task."""

    NONE = "none"
    """The task has no health check, so it counts as healthy while it runs."""
    STARTING = "starting"
    HEALTHY = "healthy"
    UNHEALTHY = "unhealthy"
    NOT_READY = "not_ready"
    """The task runs but is not ready for work at present. It is not replaced for that."""


class Reason(Enum):
    """Why a task is in its state, for programs; `TaskStatus.message` is for people."""

    NONE = ""
    NO_SUITABLE_NODE = "no_suitable_node"
    BACKOFF = "backoff"
    WAITS_FOR_PREDECESSOR = "waits_for_predecessor"
    WAITS_FOR_DEPENDENCY = "waits_for_dependency"
    WAITS_FOR_ROOM = "waits_for_room"
    """Tasks of smaller priority are being preempted for this one."""
    PREEMPTED = "preempted"
    """The task was preempted by one of greater priority."""
    VOLUME_TRANSFER = "volume_transfer"
    """The task stops or waits because its volume is moved, restored or backed up."""
    PULLING_IMAGE = "pulling_image"
    IMAGE_NOT_FOUND = "image_not_found"
    PULL_FAILED = "pull_failed"
    COMMAND_NOT_FOUND = "command_not_found"
    PORT_IN_USE = "port_in_use"
    MOUNT_FAILED = "mount_failed"
    DISK_FULL = "disk_full"
    NETWORK_FAILED = "network_failed"
    ADDRESS_POOL_EXHAUSTED = "address_pool_exhausted"
    """The node's engine has no address range left for another network."""
    FILES_UNAVAILABLE = "files_unavailable"
    """No manager gave the node the content of a config or secret."""
    CREATE_FAILED = "create_failed"
    START_FAILED = "start_failed"
    STOP_FAILED = "stop_failed"
    RUNTIME_UNAVAILABLE = "runtime_unavailable"
    COMPLETED = "completed"
    EXITED = "exited"
    SIGNALLED = "signalled"
    OUT_OF_MEMORY = "out_of_memory"
    UNHEALTHY = "unhealthy"
    NOT_READY = "not_ready"
    """The task runs, but its readiness probe fails, or it has opened no port of its routes yet."""
    FENCED = "fenced"
    """The agent stops or has stopped the task, since it had no manager for `stop_after`."""
    VANISHED = "vanished"
    """The task's container or process was removed from outside, or its host was restarted."""
    STOPPED = "stopped"
    NODE_DOWN = "node_down"
    NODE_RETURNED = "node_returned"
    """The node returned, and stopped a task that had been replaced meanwhile."""


STOPPED_OUTSIDE = frozenset({Reason.STOPPED, Reason.VANISHED})
"""The reasons of failed tasks that did not end by themselves."""


@frozen(kw_only=True)
class TaskStatus:
    """The observed status of a task; always written as a whole, by one writer."""

    state: TaskState = TaskState.NEW
    reason: Reason = Reason.NONE
    message: str = ""
    """One sentence for people; at most 1,000 characters."""
    since_ms: int = 0
    """When this state began, by the writer's clock."""
    runtime_id: str = ""
    """The container's id, or the process id as text."""
    exit_code: int | None = None
    health: Health = Health.NONE
    started_at_ms: int | None = None
    """When the task began to run; None if it never did."""
    published: tuple[str, ...] = ()
    """The ports as published on the node: `ADDRESS:PUBLISHED->TARGET/PROTOCOL`."""
    has_unnamed_volumes: bool = False
    """Whether the task has unnamed volumes, which exist as long as its slot stays on the node."""
    memory_killed_at_ms: int = 0
    """When the kernel last killed one of the task's processes at the task's memory limit, while the
    task kept running; 0 if it never did."""
    closed_ports: tuple[int, ...] = ()
    """The ports of its routes that a task without a check has yet to open, if it has opened one."""


@frozen(kw_only=True, order=True)
class Fencing:
    """The log position that bound the task to its node. A later binding of the same slot has a
    larger one."""

    term: Term = Term(0)
    index: Index = Index(0)


@frozen(kw_only=True)
class Task:
    """A task in the store."""

    id: TaskId
    service_id: ServiceId
    service_name: str
    stack: str | None = None
    slot: int
    """1, 2, ... in a replicated service; 0 in a global one, where the node is the slot."""
    revision: int
    """The number of the service's `Revision` that the task runs."""
    node_id: NodeId | None = None
    devices: tuple[DeviceGrant, ...] = ()
    """The devices of its node that the task has, from the moment it is placed there."""
    network_task: TaskId | None = None
    """The main container: the task whose network, processes or memory this sidecar shares."""
    hostname: str = ""
    """The container's host name; empty if the spec, the host or the engine provides it."""
    addresses: Mapping[str, str] = field(default=Factory(dict), hash=False)
    """The task's address in each network that spans hosts, from the moment it is placed."""
    desired: DesiredState = DesiredState.RUNNING
    ending: Reason = Reason.NONE
    """Why controllers stop the task, if its service does not make that clear."""
    leaves: bool = False
    """Whether to replace the task on another node, for a better use of the nodes or because its own
    no longer meets the constraints."""
    grace_s: float | None = None
    """The grace period that a user has set with `-t`. It replaces the spec's."""
    grace_until_ms: int = 0
    """A stop that begins after this log time has another cause, and drops `grace_s`."""
    status: TaskStatus = TaskStatus()
    fencing: Fencing = Fencing()
    attempt: int = 0
    """How many replacements in quick succession led to this task; 0 for the first one."""
    not_before_ms: int = 0
    """The task must not start before this instant (backoff), by the leader's clock."""
    created_at_ms: int = 0
    version: Version = field(default=Version(0))

    @property
    def name(self) -> str:
        """Return `STACK_SERVICE.SLOT.TASKID`, which is also the container's name.

        In a global service, SLOT is the node's id.
        """
        slot = self.slot or self.node_id or 0
        return f"{self.service_name}.{slot}.{self.id}"

    def placeholder_values(self, node_id: NodeId, node_name: str) -> dict[str, str]:
        """Return the values of Swarm's placeholders on this node, except those of its platform."""
        return {
            ".Service.ID": self.service_id,
            ".Service.Name": self.service_name,
            ".Node.ID": node_id,
            ".Node.Hostname": node_name,
            ".Task.ID": self.id,
            ".Task.Name": self.name,
            ".Task.Slot": str(self.slot or node_id),
        }

    @property
    def is_live(self) -> bool:
        """Return whether the task is meant to run and has not ended."""
        return self.desired <= DesiredState.RUNNING and self.status.state < TaskState.COMPLETE

    @property
    def is_ahead(self) -> bool:
        """Return whether the task only fetches what it needs, while its predecessor runs on."""
        return self.desired is DesiredState.FETCHED and self.status.state < TaskState.COMPLETE

    @property
    def held_addresses(self) -> Mapping[str, str]:
        """Return the addresses that no other task may get. A lost task may still use its own."""
        return {} if TaskState.COMPLETE <= self.status.state < TaskState.LOST else self.addresses

    @property
    def is_closed(self) -> bool:
        """Return whether the task has no check, and has opened no port of its routes yet."""
        return self.status.health is Health.STARTING and self.status.reason is Reason.NOT_READY

    @property
    def is_healthy(self) -> bool:
        """Return whether the task runs and no health check says otherwise."""
        return self.status.state == TaskState.RUNNING and self.status.health in (
            Health.NONE,
            Health.HEALTHY,
        )
