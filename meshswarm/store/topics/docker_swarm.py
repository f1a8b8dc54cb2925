"""Define the commands behind `docker swarm` and `docker node update`."""

from collections.abc import Mapping

from attrs import frozen

from meshswarm.ids import NodeId, Version
from meshswarm.model.docker_swarm import DockerSwarm
from meshswarm.model.node import Availability, NodeRole
from meshswarm.store.topics.members import PutJoinToken


@frozen(kw_only=True)
class PutDockerSwarm:
    """Write the swarm's row, which must be at `swarm.version`. Tokens that it loses are revoked."""

    swarm: DockerSwarm
    new_tokens: tuple[PutJoinToken, ...] = ()


@frozen(kw_only=True)
class LeaveDockerSwarm:
    """Remove all services, jobs, secrets, configs and networks. Refused with several nodes."""


@frozen(kw_only=True)
class PostNode:
    """Replace all that users set of a node, which must be at `version`."""

    node_id: NodeId
    version: Version
    name: str
    labels: Mapping[str, str]
    role: NodeRole
    availability: Availability


DockerSwarmCommand = PutDockerSwarm | LeaveDockerSwarm | PostNode
