"""Define what a forecast returns."""

from attrs import frozen

from meshswarm.forecast.outage_log import ServingChange, TimelineEvent
from meshswarm.forecast.pool_forecast import PoolForecast
from meshswarm.network.traffic_report import EndpointReport


@frozen(kw_only=True)
class Move:
    """A slot that runs on another node in the end."""

    slot: str
    from_node: str | None
    """None if the slot did not run before."""
    to_node: str | None
    """None if the slot does not run in the end, or no longer exists."""


@frozen(kw_only=True)
class Down:
    """A slot without a working task in the end, and the reason."""

    slot: str
    was_down: bool
    """Whether it had none before, either."""
    state: str
    reason: str
    message: str
    refusals: dict[str, tuple[str, ...]]
    """The reasons against each node, by the node's name."""
    is_new: bool = False
    """Whether the slot did not exist before."""


@frozen(kw_only=True)
class ServiceForecast:
    """The predicted fate of one service."""

    name: str
    wanted_before: int
    serving_before: int
    wanted: int
    serving: int
    """Tasks that run and are healthy in the end."""
    longest_outage_ms: int
    """The longest time without any working task."""
    is_out: bool
    """Whether no task works in the end."""
    longest_short_ms: int
    """The longest time with fewer working tasks than wanted."""
    is_short: bool
    moved: tuple[Move, ...]
    down: tuple[Down, ...]
    summary: tuple[str, ...]
    """The state of the service's rollout, in sentences."""
    endpoints: tuple[EndpointReport, ...] = ()
    """Which tasks get traffic in the end."""
    needed: int = 0
    """`wanted`, or the larger number of replicas that the load needs in the end."""
    longest_too_few_ms: int = 0
    """The longest time with fewer working tasks than wanted, or than the load needs."""
    is_too_few: bool = False
    too_few_reason: str | None = None
    """Why an autoscaled service has too few tasks in the end, or else had so for the most time."""
    standby: tuple[str, ...] = ()
    """The takeovers of its volume groups with their losses, or what they wait for, in sentences."""
    held_up: str = ""
    """Why its new version finds no node in the end; empty if nothing holds it up."""


@frozen(kw_only=True)
class Forecast:
    """The prediction for the whole cluster."""

    timeline: tuple[TimelineEvent, ...]
    left_out: int
    """Events that were dropped because the timeline was full."""
    services: tuple[ServiceForecast, ...]
    span_ms: int
    serving_changes: tuple[ServingChange, ...] = ()
    has_quorum: bool = True
    """Whether a majority of the managers is left."""
    pools: tuple[PoolForecast, ...] = ()
