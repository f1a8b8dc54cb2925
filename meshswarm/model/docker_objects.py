"""Define what the cluster keeps for clients of Docker's API, and the swarm that they see."""

from collections.abc import Mapping

from attrs import Factory, field, frozen

from meshswarm.ids import NodeId, ServiceId, Version
from meshswarm.model.network import NetworkUse
from meshswarm.model.node import NodeRole
from meshswarm.model.service import ServiceSpec


@frozen(kw_only=True)
class PostedService:
    """The last change of a service through Docker's API. It is deleted with the service."""

    service_id: ServiceId
    wording: str
    """Where the client's JSON differs from the translation of the service's spec."""
    previous: ServiceSpec | None = None
    """The spec before that change, to which Docker's rollback returns."""
    previous_wording: str = ""
    previous_revision: int = 0
    version: Version = Version(0)
    """Equals the service's version until something else changes the service."""


@frozen(kw_only=True)
class DeclaredNetwork:
    """A network from `docker network create`, which exists even while no service is in it."""

    use: NetworkUse
    """How services join the network."""
    posted: str
    """The client's request, as JSON."""
    created_at_ms: int = 0
    version: Version = Version(0)


SWARM = "swarm"
"""The key of the only row."""

SEALED_TOKEN = "swarm/join-token"
"""The name to which the sealed secret of a join token is bound."""


@frozen(kw_only=True)
class ShownToken:
    """A join token whose secret is kept, since Docker's API shows it again and again."""

    id: str
    role: NodeRole
    sealed: bytes = field(repr=False)
    key_id: str


@frozen(kw_only=True)
class DockerSwarm:
    """The settings from Docker's API. A cluster without this row is an active swarm."""

    name: str = SWARM
    has_left: bool = False
    """Whether `swarm leave` has emptied the cluster, and neither `init` nor a service followed."""
    posted: str = "{}"
    """The swarm's settings and its ingress network as JSON. Only Docker's API reads them."""
    tokens: tuple[ShownToken, ...] = ()
    lock_id: str = ""
    """The id of the unlock key, if the cluster was locked through Docker's API."""
    node_names: Mapping[NodeId, str] = Factory(dict)
    """The `Spec.Name` of nodes, which does not rename them."""
    created_at_ms: int = 0
    updated_at_ms: int = 0
    version: Version = Version(0)
