"""Define services: what users ask for, and what the store keeps of it."""

from collections.abc import Mapping
from enum import Enum
from typing import Any

from attrs import Factory, evolve, field, frozen
from attrs.validators import and_, ge, gt, le, optional

from meshswarm.formats import placeholders
from meshswarm.ids import ServiceId, Version
from meshswarm.model.autoscale import Autoscale
from meshswarm.model.file import FileUse, Reload
from meshswarm.model.network import EndpointMode, NetworkMode, NetworkUse, Port
from meshswarm.model.placement import Placement
from meshswarm.model.probe import Probes
from meshswarm.model.resources import DeviceRequest, Resources
from meshswarm.model.rollout import UpdatePolicy
from meshswarm.model.volume import LostNode, Mount
from meshswarm.model.volume_backup import BackupSpec
from meshswarm.model.volume_group import StandbyPolicy


class Condition(Enum):
    """The condition that a service must reach for those that depend on it (Compose
    `depends_on`)."""

    STARTED = "service_started"
    HEALTHY = "service_healthy"
    COMPLETED = "service_completed_successfully"


@frozen(kw_only=True)
class Dependency:
    """A service that must reach a condition before this one starts."""

    service: str
    """The other service's full name."""
    condition: Condition = Condition.STARTED
    is_required: bool = True
    """Whether to wait for the other service even if it is missing or fails."""
    restarts: bool = False
    """Whether an update or a restart of the other service restarts this one too."""


class RuntimeKind(Enum):
    """The program that runs a task: a Docker engine, or the agent itself, as a plain process."""

    DOCKER = "docker"
    PROCESS = "process"


class Mode(Enum):
    """How many tasks a service has: a fixed number, or one on every suitable node.

    The tasks of a job run to their end.
    """

    REPLICATED = "replicated"
    GLOBAL = "global"
    REPLICATED_JOB = "replicated-job"
    GLOBAL_JOB = "global-job"

    @property
    def is_job(self) -> bool:
        """Return whether the service's tasks run to their end."""
        return self in (Mode.REPLICATED_JOB, Mode.GLOBAL_JOB)

    @property
    def is_global(self) -> bool:
        """Return whether the service has one slot for each node."""
        return self in (Mode.GLOBAL, Mode.GLOBAL_JOB)


class RestartCondition(Enum):
    """When an ended task is replaced. A task whose node is lost is always replaced, except with
    NONE."""

    ANY = "any"
    ON_FAILURE = "on-failure"
    NONE = "none"


@frozen(kw_only=True)
class RestartPolicy:
    """When and how soon an ended task is replaced.

    The first replacement comes at once; then the delay starts at `delay_s` and doubles up to
    `max_delay_s`, until a task has run for `reset_after_s`.
    """

    condition: RestartCondition = RestartCondition.ANY
    delay_s: float = field(default=0.5, validator=ge(0))
    max_delay_s: float = field(default=300.0, validator=ge(0))
    reset_after_s: float = field(default=600.0, validator=ge(0))
    max_attempts: int = field(default=0, validator=ge(0))
    """How often a slot's task is replaced within `window_s` before giving up; 0 for no limit."""
    window_s: float = field(default=0.0, validator=ge(0))
    """The time within which `max_attempts` counts. With 0, all attempts of the revision count."""


@frozen(kw_only=True)
class HealthCheck:
    """A command that checks whether the task is healthy: exit code 0 (Compose `healthcheck`)."""

    test: tuple[str, ...]
    """`("CMD", arg, ...)` or `("CMD-SHELL", line, ...)`, as in Compose."""
    interval_s: float = field(default=30.0, validator=gt(0))
    timeout_s: float = field(default=30.0, validator=gt(0))
    retries: int = field(default=3, validator=ge(1))
    """After this many failures in a row the task is unhealthy."""
    start_period_s: float = field(default=0.0, validator=ge(0))
    """Failures within this time after the start do not count."""
    start_interval_s: float = field(default=5.0, validator=gt(0))
    """Time between checks within the start period."""
    inherited: tuple[str, ...] = ()
    """Attributes inherited from the image's check, as in Compose: `interval`, `retries`."""


class Comparison(Enum):
    """How a constraint compares its key with its value."""

    EQUAL = "=="
    NOT_EQUAL = "!="


@frozen(kw_only=True)
class Constraint:
    """One condition on a node: `key comparison value`.

    A missing label equals the empty string, and values compare without regard to case. Keys are
    lower case, except for X:

    - node.id, node.role
    - node.hostname: the node's name, or its host's name
    - node.ip: an address of the node, or a network such as 10.0.0.0/8 that contains one
    - node.platform.os, node.platform.arch
    - node.labels.X, engine.labels.X
    """

    key: str
    comparison: Comparison
    value: str

    def __str__(self) -> str:
        return f"{self.key}{self.comparison.value}{self.value}"


@frozen(kw_only=True)
class TaskSpec:
    """What each task of a service runs, and where it may run. A change of it is a new revision."""

    runtime: RuntimeKind = RuntimeKind.DOCKER
    image: str | None = None
    """Required by the Docker runtime, unused by processes."""
    entrypoint: tuple[str, ...] | None = None
    """Replaces the image's entrypoint. None keeps it, and the empty tuple clears it."""
    command: tuple[str, ...] | None = None
    """Replaces the image's command; None keeps it. A process runs `entrypoint + command`."""
    environment: Mapping[str, str] = Factory(dict)
    working_dir: str | None = None
    user: str | None = None
    labels: Mapping[str, str] = Factory(dict)
    """Labels of the container."""
    ports: tuple[Port, ...] = ()
    mounts: tuple[Mount, ...] = ()
    healthcheck: HealthCheck | None = None
    """Replaces the image's health check; None keeps it."""
    healthcheck_disabled: bool = False
    """Whether to ignore the image's health check too."""
    stop_signal: str | None = None
    """Replaces the image's stop signal. None keeps it; the default is SIGTERM."""
    stop_grace_period_s: float = field(default=10.0, validator=ge(0))
    """Time from the stop signal to SIGKILL."""
    limits: Resources = Resources()
    reservations: Resources = Resources()
    restart: RestartPolicy = RestartPolicy()
    constraints: tuple[Constraint, ...] = ()
    platform: str | None = None
    """`OS/ARCH` by Docker's names; None for any node that runs the image."""
    placement: Placement = Placement()
    devices: tuple[DeviceRequest, ...] = ()
    files: tuple[FileUse, ...] = ()
    """Configs and secrets that the task gets as files."""
    reload: Reload | None = None
    """How running tasks get new content of `files`; None if they are replaced instead."""
    probes: Probes = Probes()
    """Probes besides `healthcheck`. The agent runs them, whatever the runtime."""
    networks: tuple[NetworkUse, ...] = ()
    """The container's networks. If this and `network_mode` are empty, the container is in the
    engine's default network, where containers have no names."""
    network_mode: NetworkMode | None = None
    network_service: str | None = None
    """The full name of the service whose network the task shares. The task runs beside that
    service's task in the same slot. `ServiceSpec.depends_on` names the service too."""
    pid_service: str | None = None
    """Like `network_service`, for the processes that the container sees. All three must name the
    same service."""
    ipc_service: str | None = None
    """Like `network_service`, for shared memory."""
    lost_after_s: float | None = field(default=None, validator=optional(ge(0)))
    """How long the task's node may be silent before the task is replaced; None: until the node is
    down."""
    stop_after_s: float | None = field(default=None, validator=optional(gt(0)))
    """How long an agent may be without a manager before it stops the task; None if the task runs
    on. The task is then replaced only once its agent must have stopped it, even if `lost_after_s`
    is less."""
    options: Mapping[str, Any] = Factory(dict)
    """Further options of the container, by their names in Compose (`cap_add`, `shm_size`), as plain
    values. The agent passes them to the engine."""
    exposed: tuple[str, ...] = ()
    """Ports that the container declares to other containers, such as `8080/tcp`."""
    pull_policy: str = "missing"
    """When the image is pulled: missing, always, never, daily, weekly or `every_3600s`. With build
    the image is never pulled, since the Compose file only builds it."""
    image_digest: str = ""
    """The digest to which `image` was resolved at the deploy: that of an image of the cluster, or a
    registry's. With "" each node resolves the name itself."""
    resolved_image: str = ""
    """The name that `image_digest` belongs to. A spec with another `image` loses the digest."""
    unset_variables: tuple[str, ...] = ()
    """Variables of the image that the container does not get. `environment` wins."""
    port_variables: Mapping[str, int] = Factory(dict)
    """Variables that tell a plain process a free port to listen on, each with the `target` port
    that the free one stands for."""
    is_one_off: bool = False
    """Whether this is the task of a `run`, which lives only while its client is attached."""

    def __attrs_post_init__(self) -> None:
        if len({self.network_service, self.pid_service, self.ipc_service} - {None}) > 1:
            raise ValueError("a task can share the namespaces of one other service only")
        if self.resolved_image and (self.resolved_image != self.image or not self.image_digest):
            object.__setattr__(self, "image_digest", "")
            object.__setattr__(self, "resolved_image", "")

    @property
    def digests(self) -> set[str]:
        """Return the digests of the task's image, and of the project's files that it mounts."""
        return {self.image_digest, *(mount.content for mount in self.mounts)} - {""}

    def pinned(self, digest: str) -> TaskSpec:
        """Return the spec with this digest for its present image; with "", without a digest."""
        return evolve(self, image_digest=digest, resolved_image=self.image or "")

    def host_port(self, port: Port) -> int:
        """Return the port of its node that the task takes for itself alone; 0 if none is fixed."""
        if self.runtime is RuntimeKind.PROCESS and port.is_ingress:
            return 0 if port.target in self.port_variables.values() else port.target
        return 0 if port.is_ingress else port.published

    @property
    def main_service(self) -> str | None:
        """Return the full name of the service whose network, processes or memory the task shares;
        None if it shares nothing."""
        return self.network_service or self.pid_service or self.ipc_service

    @property
    def shared(self) -> str:
        """Return what the task shares with its main container, for people; empty if nothing."""
        given = {
            "network": self.network_service,
            "processes": self.pid_service,
            "memory": self.ipc_service,
        }
        *most, last = [name for name, owner in given.items() if owner] or [""]
        return f"{', '.join(most)} and {last}" if most else last


@frozen(kw_only=True)
class ServiceSpec:
    """A service as its user wants it. The cluster changes only autoscaled `replicas`."""

    name: str
    """The full name, unique in the cluster: `STACK_SERVICE`, or a plain name without a stack."""
    stack: str | None = None
    mode: Mode = Mode.REPLICATED
    replicas: int = field(default=1, validator=ge(0))
    """How many tasks a replicated service has; for a replicated job, how many slots must complete.
    Always 1, and without meaning, for global services."""
    max_concurrent: int = field(default=0, validator=ge(0))
    """How many slots of a replicated job run at a time; 0 for all."""
    active_deadline_s: float | None = field(default=None, validator=optional(gt(0)))
    """A job has failed if it is not complete within this time after its start. None for no
    limit."""
    labels: Mapping[str, str] = Factory(dict)
    """Labels of the service itself; changing them restarts nothing."""
    priority: int = 0
    """The service's tasks may preempt tasks of services with a smaller priority."""
    max_unavailable: int | None = field(default=None, validator=optional(ge(0)))
    """How many tasks the cluster itself may stop at a time, such as to empty a node. None: see
    `max_unavailable_percent`."""
    max_unavailable_percent: int | None = field(
        default=None, validator=optional(and_(ge(0), le(100)))
    )
    """The same limit as a percentage of the service's tasks. It is rounded down, but to at least 1
    unless it is 0. If both are None, there is no limit."""
    update: UpdatePolicy = UpdatePolicy()
    rollback: UpdatePolicy = UpdatePolicy()
    """How the service is rolled back to an earlier revision."""
    depends_on: tuple[Dependency, ...] = ()
    """What the service's first tasks and its rollouts wait for. If both services are removed, this
    one stops first."""
    on_lost_node: LostNode = LostNode.WAIT
    """The rule for a slot whose volumes are on a node that is down."""
    standby: StandbyPolicy | None = None
    """The copies of its volumes that other nodes keep; None for no copies."""
    endpoint_mode: EndpointMode = EndpointMode.VIP
    backup: BackupSpec | None = None
    """The backup of a volume that a job's run makes, in place of running tasks."""
    autoscale: Autoscale | None = None
    """How `replicas` follows the load; None for a fixed number."""
    task: TaskSpec

    def __attrs_post_init__(self) -> None:
        if self.max_unavailable is not None and self.max_unavailable_percent is not None:
            raise ValueError("max_unavailable is either a number or a percentage")


@frozen(kw_only=True)
class Service:
    """A service in the store."""

    id: ServiceId
    spec: ServiceSpec
    revision: int
    """The number of the current revision. The first is 1. A change of `spec.task`, or a restart,
    makes the next one; a rollback makes an earlier one current again."""
    version: Version
    created_at_ms: int
    updated_at_ms: int
    retried_at_ms: int = 0
    """When a user last asked to start the tasks that wait after failures. Restart delays that began
    before that are over. 0 if nobody has asked."""


@frozen(kw_only=True)
class Revision:
    """A numbered `TaskSpec` of a service. It is kept while a task refers to it, or for a
    rollback."""

    service_id: ServiceId
    number: int
    task: TaskSpec
    depends_on: tuple[Dependency, ...] = ()
    """The service's last dependencies. They decide which services stop first after the service is
    removed."""
    created_at_ms: int


def with_labels(spec: ServiceSpec) -> ServiceSpec:
    """Return the service with its labels filled in where its tasks refer to them."""
    labels, task = spec.labels, spec.task
    environment = {
        name: placeholders.with_labels(text, labels) for name, text in task.environment.items()
    }
    mounts = tuple(_mount(mount, labels) for mount in task.mounts)
    options = dict(task.options)
    if "hostname" in options:
        options["hostname"] = placeholders.with_labels(options["hostname"], labels)
    named = evolve(task, environment=environment, mounts=mounts, options=options)
    return evolve(spec, task=named)


def _mount(mount: Mount, labels: Mapping[str, str]) -> Mount:
    if mount.source is None:
        return mount
    return evolve(mount, source=placeholders.with_labels(mount.source, labels))
