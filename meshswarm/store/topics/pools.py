"""Define the commands by which pools of nodes and autoscaled services follow the load."""

from attrs import field, frozen

from meshswarm.ids import ServiceId, Version
from meshswarm.model.autoscale import Step
from meshswarm.model.node_pool import PoolEvent, PoolSpec, PoolState


@frozen(kw_only=True)
class PutPool:
    """Create a pool or change its settings. Calls that have failed are due again at once."""

    name: str
    spec: PoolSpec


@frozen(kw_only=True)
class RemovePool:
    """Delete a pool. Refused while it has nodes, unless `keeps_nodes` makes them ordinary nodes."""

    name: str
    keeps_nodes: bool = False


@frozen(kw_only=True)
class StepPool:
    """Write a pool's state, and label, drain or remove the nodes whose phases change.

    Refused if the pool has another version, or if a node that is to go has to stay.
    """

    name: str
    version: Version
    state: PoolState
    events: tuple[PoolEvent, ...] = ()
    keeps_results: bool = False
    """As in `ForgetNode`."""
    limits_keys: bool = False
    """Whether only the latest keys of removed nodes stay among the members."""


@frozen(kw_only=True)
class PutPoolToken:
    """Create a join token for one worker of a pool. Refused unless that node is being added."""

    name: str
    node: str
    token_id: str
    digest: bytes = field(repr=False)


PoolCommand = PutPool | RemovePool | StepPool | PutPoolToken


@frozen(kw_only=True)
class StepReplicas:
    """Set the replicas and record the step, both or neither.

    Refused if the service has changed since the decision. So a step is never taken twice.
    """

    service_id: ServiceId
    service_version: Version
    step: Step
