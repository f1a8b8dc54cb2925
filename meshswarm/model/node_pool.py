"""Define pools: workers that a provider adds when tasks wait, and removes when they are idle."""

import re
from collections.abc import Mapping
from enum import Enum

from attrs import Factory, field, frozen

from meshswarm.ids import NodeId, Version
from meshswarm.model.resources import DeviceOffer, Resources
from meshswarm.model.service import RuntimeKind

POOL_NAME = re.compile(r"[a-z0-9][a-z0-9-]{0,39}")
"""The names of nodes begin with their pool's name, and clouds want valid host names."""

MAX_POOL_NODES = 200

MAX_POOL_EVENTS = 50
"""How many events are kept of a pool."""

MAX_TEXT = 400
"""How many characters are kept of an event's message and of a provider's error."""


@frozen(kw_only=True)
class NodeOffer:
    """The resources that a new node of a pool has for tasks, as the admin declares them."""

    resources: Resources = Resources()
    devices: tuple[DeviceOffer, ...] = ()
    runtimes: tuple[RuntimeKind, ...] = (RuntimeKind.DOCKER,)
    os: str = "linux"
    arch: str = "amd64"
    labels: Mapping[str, str] = Factory(dict)
    """The leader gives these labels to each new node."""


@frozen(kw_only=True)
class PoolSpec:
    """The settings of a pool."""

    provider: tuple[str, ...] = field(repr=False)
    """The program and its arguments. The verb follows them."""
    min_nodes: int = 0
    max_nodes: int
    offer: NodeOffer = NodeOffer()
    idle_ms: int = 600_000
    """How long a node's tasks must fit on other nodes before the node is drained."""
    join_ms: int = 600_000
    """How long a new node may take to become ready."""
    remove_down_ms: int | None = 86_400_000
    """How long a node must be down before its host is deleted; None for never."""


class PoolPhase(Enum):
    """The step that a node of a pool is in."""

    ADDING = "adding"
    """The provider's `add` is due or runs."""
    JOINING = "joining"
    """The provider has added the host, and its node is not ready yet."""
    RUNNING = "running"
    DRAINING = "draining"
    REMOVING = "removing"
    """The node is no member of the cluster. The provider's `remove` is due or runs."""

    @property
    def is_coming(self) -> bool:
        """Return whether the node is on its way into the cluster."""
        return self in (PoolPhase.ADDING, PoolPhase.JOINING)


@frozen(kw_only=True)
class PoolNode:
    """A node for which the pool has asked its provider."""

    name: str
    phase: PoolPhase = PoolPhase.ADDING
    since_ms: int = 0
    """When the phase began, in log time. `JOINING` keeps the time of `ADDING`."""
    node_id: NodeId | None = None
    """The key that joined with one of `token_ids`. Only this makes a node the pool's own."""
    token_ids: tuple[str, ...] = ()
    """The join tokens that calls of `add` got. Each admits only a node with this name."""
    idle_since_ms: int = 0
    """Since when the cluster could do without the node; 0 if it cannot."""
    attempts: int = 0
    """How often `remove` has failed."""
    not_before_ms: int = 0
    """When `remove` is tried again."""
    error: str = ""
    """Why `remove` failed last."""
    seems_cut_off: bool = False
    """Whether the node is down, and other nodes suggest that the network has failed."""
    awaited_until_ms: int = 0
    """Until when its host stays once the network seems to work again."""


@frozen(kw_only=True)
class PoolState:
    """Everything about a pool that a new leader needs to go on."""

    nodes: tuple[PoolNode, ...] = ()
    failures: int = 0
    """How many attempts in a row gave no ready node."""
    error: str = ""
    """Why the last of these attempts failed."""
    not_before_ms: int = 0
    """When the next attempt may begin."""
    list_error: str = ""
    """Why the provider's last list cannot be trusted; empty if it can."""
    unknown: tuple[str, ...] = ()
    """Hosts in the provider's last list that are not the pool's."""


@frozen(kw_only=True)
class PoolEvent:
    """A step of a pool, or a fault of its provider."""

    at_ms: int
    event: str
    node: str = ""
    message: str = ""


@frozen(kw_only=True)
class NodePool:
    """A pool in the store. Admins write `spec`, and the leader writes `state`."""

    name: str
    spec: PoolSpec
    state: PoolState = PoolState()
    events: tuple[PoolEvent, ...] = ()
    """The last `MAX_POOL_EVENTS` events, oldest first."""
    updated_at_ms: int = 0
    """When the provider or the offer changed last."""
    version: Version = Version(0)
