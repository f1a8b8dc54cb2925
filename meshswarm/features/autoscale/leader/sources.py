"""List the sources of measures that a manager has."""

from collections.abc import Awaitable, Callable

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.features.autoscale.leader.amounts import CommandSource, PrometheusSource
from meshswarm.features.autoscale.leader.entry_source import EntrySource
from meshswarm.features.autoscale.leader.source import Source
from meshswarm.features.autoscale.leader.usage import UsageSource
from meshswarm.ids import NodeId
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.node_links import NodeLink


def sources_of(
    manager: ManagerNode,
    endpoint: Endpoint,
    reach: Callable[[NodeId], Awaitable[NodeLink]],
) -> list[Source]:
    """Return the manager's sources. `reach` gives the way to a node's agent."""
    return [
        UsageSource(reach),
        CommandSource(reach),
        PrometheusSource(),
        EntrySource(manager, endpoint, reach),
    ]
