"""Define what a manager knows of the nodes' silence, and the limits by which it judges them."""

from collections.abc import Mapping

from attrs import Factory, field, frozen
from attrs.validators import and_, ge, gt, le

from meshswarm.ids import NodeId

ALWAYS_MS = 1 << 50
"""Longer than any manager has listened or led."""

ELECTION_MS = 2_000
"""The longest election timeout of the default settings."""

FENCE_SLACK_MS = 2_000
"""How long SIGKILL may take, including the call to the runtime that sends it."""


@frozen(kw_only=True)
class Liveness:
    """How long each node has been silent for all managers together. All times are from monotonic
    clocks."""

    silent_ms: Mapping[NodeId, int]
    """Time since any manager heard the node. A node is missing if it was never heard while this
    manager listened."""
    observing_ms: int
    """How long this manager has listened: no node counts as silent for longer."""
    incarnations: Mapping[NodeId, int] = Factory(dict)
    """Incarnations of the processes that have a session now, as far as known."""
    doubted: frozenset[NodeId] = frozenset()
    """Nodes that have not been heard since a connection to them broke."""
    leading_ms: int = ALWAYS_MS
    """How long this manager has led. Earlier leaders may have heard heartbeats that it did not."""


@frozen(kw_only=True)
class LivenessPolicy:
    """Limits for silent nodes, for mass outages, and for nodes that go down repeatedly."""

    suspect_ms: int = field(default=2_000, validator=gt(0))
    """After this much silence a node is probed and gets no new tasks."""
    down_ms: int = field(default=4_000, validator=gt(0))
    """After this much silence a node is down, and its tasks are replaced unless their service waits
    longer."""
    storm_percent: int = field(default=55, validator=and_(ge(1), le(100)))
    """If more than this percentage of the nodes is silent at once, the network has probably failed,
    not the nodes."""
    storm_nodes: int = field(default=3, validator=ge(1))
    """Fewer silent nodes than this are never a mass outage: a cluster of three must replace one."""
    storm_after_ms: int = field(default=300_000, validator=gt(0))
    """How long a node must be silent to be declared down in a mass outage."""
    storm_pause_ms: int = field(default=60_000, validator=gt(0))
    """How much time passes in a mass outage between declaring one node down and the next."""
    flap_downs: int = field(default=3, validator=ge(1))
    """A node that went down this often within `flap_window_ms` is unstable when it answers
    again."""
    flap_window_ms: int = field(default=600_000, validator=gt(0))
    """The time within which `flap_downs` are counted."""
    flap_first_ms: int = field(default=10_000, validator=gt(0))
    """How long an unstable node must stay up to be ready. Doubled for each further time that it
    went down."""
    flap_max_ms: int = field(default=600_000, validator=gt(0))
    """The longest time that an unstable node must stay up to be ready."""
    fence_ms: int = field(default=ELECTION_MS + FENCE_SLACK_MS, validator=gt(0))
    """Extra time, beyond `stop_after` and the grace period, for an agent to stop its tasks by
    itself.

    It covers the longest election timeout, during which a replaced leader may still answer the
    agent, and `FENCE_SLACK_MS`.
    """
