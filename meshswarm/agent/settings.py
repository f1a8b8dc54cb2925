"""Define what an agent must know: its identity and its settings."""

from collections.abc import Mapping

from attrs import Factory, field, frozen
from attrs.validators import ge, le

from meshswarm.ids import ClusterId, NodeId
from meshswarm.model.node import NodeRole
from meshswarm.model.resources import DeviceOffer
from meshswarm.model.service import RuntimeKind


@frozen(kw_only=True)
class AgentSettings:
    """The `[agent]` section of the settings, and the heartbeat interval of `[liveness]`."""

    runtimes: tuple[RuntimeKind, ...] = (RuntimeKind.DOCKER,)
    """The runtimes that this node offers while they answer."""
    devices: tuple[DeviceOffer, ...] = ()
    """Devices that tasks can have for themselves alone."""
    forbid: tuple[str, ...] = ()
    """Powers over this host that no container gets (`model.powers`)."""
    docker_host: str = ""
    """The engine's URL; if empty, DOCKER_HOST or else the usual socket."""
    max_parallel_starts: int = field(default=8, validator=[ge(1), le(64)])
    """How many containers are created or started at once. With more, an engine gets slower, not
    faster."""
    log_bytes_max: int = field(default=10 * 1024 * 1024, validator=ge(64 * 1024))
    """How many bytes are kept of each output stream of a task; older output is dropped."""
    image_cache_bytes: int = field(default=10 << 30, validator=ge(0))
    """How many bytes of layers are kept for other nodes. Those of deployed images always stay."""
    build_cache_bytes: int = field(default=5 << 30, validator=ge(0))
    """The size to which the engine's build cache is reduced before each build on this node."""
    build_memory_bytes: int = field(default=0, validator=ge(0))
    """The memory limit of all builds on this node together; 0 follows the available memory."""
    low_disk_bytes: int = field(default=2 << 30, validator=ge(0))
    low_disk_percent: int = field(default=10, validator=[ge(0), le(75)])
    """A disk is low if its free space is below both `low_disk_bytes` and this share of its size."""
    files_dir: str = ""
    """Where configs and secrets of tasks are kept in memory; if empty, on one of the host's usual
    tmpfs."""
    volume_pool_dir: str = "/var/lib/meshswarm-volumes"
    """The folder below which the node keeps volumes that have a standby."""
    volume_pool_device: str = ""
    """A device for these volumes; if empty, they lie in that folder or in a file there."""
    volume_pool_max_bytes: int = 0
    """The size beyond which that file does not grow; 0 for no limit."""
    beat_ms: int = field(default=1_000, validator=ge(50))
    """Time between two heartbeats to the manager."""


@frozen(kw_only=True)
class AgentIdentity:
    """The node and the cluster that this agent belongs to."""

    node_id: NodeId
    name: str
    role: NodeRole
    cluster_id: ClusterId
    incarnation: int
    """Start time of this process in ms; it grows with each restart."""
    address: str = ""
    """`HOST:PORT` of the node's mesh listener; empty for a worker."""
    labels: Mapping[str, str] = Factory(dict)
    """Labels for the node's first registration; later ones are set by users."""
    is_witness: bool = False
