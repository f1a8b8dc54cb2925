"""Define what the cluster keeps for clients of Docker's API."""

from attrs import frozen

from meshswarm.ids import ServiceId, Version
from meshswarm.model.network import NetworkUse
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
