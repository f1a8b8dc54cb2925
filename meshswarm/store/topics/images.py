"""Define the commands about the cluster's images. They belong to `store.commands.Simple`."""

from attrs import frozen

from meshswarm.ids import NodeId
from meshswarm.model.image import Manifest


@frozen(kw_only=True)
class PutImage:
    """Describe an image whose bytes are about to go to `nodes`, and forget outdated images."""

    manifest: Manifest
    nodes: tuple[NodeId, ...]
    limits_builds: bool = False
    """Whether the oldest builds of removed services count as outdated."""


@frozen(kw_only=True)
class NameImage:
    """Let a name mean this image in later deploys: of one stack, or of all if `stack` is empty."""

    digest: str
    name: str
    stack: str = ""
    source_id: str = ""
    sources: str = ""


@frozen(kw_only=True)
class RemoveImage:
    """Remove a name, or with a digest as `name` all names of that image.

    Without `force`, it is refused if a service or job runs an image that would have no name left.
    An image without a name stays for as long as a service, a job or a rollback can need it.
    """

    name: str
    stack: str = ""
    force: bool = False


ImageCommand = PutImage | NameImage | RemoveImage
