"""Define the commands of Docker's API that differ from those of the command line."""

from collections.abc import Mapping

from attrs import frozen

from meshswarm.ids import NodeId, Version
from meshswarm.model.docker_objects import DeclaredNetwork, DockerSwarm
from meshswarm.model.file import FileKind
from meshswarm.model.node import Availability, NodeRole
from meshswarm.model.service import ServiceSpec
from meshswarm.store.topics.members import PutJoinToken


@frozen(kw_only=True)
class PostService:
    """Create or update a service, and keep the client's wording. The version always grows."""

    spec: ServiceSpec
    version: Version
    """The service's present version; 0 means that the service must not exist."""
    wording: str
    restarts: bool = False
    """Whether the tasks are replaced even if their spec stays."""
    back_to: int = 0
    """The revision that has the tasks of `spec`, if this is a rollback."""
    with_names: bool = False


@frozen(kw_only=True)
class DeclareNetwork:
    """Create a network without services. Refused if it is declared already."""

    network: DeclaredNetwork


@frozen(kw_only=True)
class RemoveNetwork:
    """Remove a declared network. Refused while a service is in it."""

    name: str


@frozen(kw_only=True)
class ReleaseFile:
    """Remove a config or secret. The last tasks of removed services keep its content."""

    kind: FileKind
    name: str


DockerCommand = PostService | DeclareNetwork | RemoveNetwork | ReleaseFile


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
