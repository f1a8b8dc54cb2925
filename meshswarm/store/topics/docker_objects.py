"""Define the commands of Docker's API that differ from those of the command line."""

from attrs import frozen

from meshswarm.ids import Version
from meshswarm.model.docker_objects import DeclaredNetwork
from meshswarm.model.file import FileKind
from meshswarm.model.service import ServiceSpec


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
