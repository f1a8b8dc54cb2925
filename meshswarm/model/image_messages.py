"""Define what clients, agents and managers tell each other about images. None of it is stored."""

from collections.abc import Mapping

from attrs import Factory, frozen

from meshswarm.formats.wording import size
from meshswarm.ids import NodeId
from meshswarm.model.image import Blob, Image

FIND, DUTIES = "image.find", "image.duties"
"""The methods of managers."""

FETCH, PUT, EXPORT, TIDY = "image.fetch", "image.put", "image.export", "image.tidy"
"""The methods of agents for clients."""

READ, OFFER = "image.read", "image.offer"
"""The methods of agents for other agents."""

INVENTORY, KEEP = "image.inventory", "image.keep"
"""The methods of agents for the leader. Clients may ask for the inventory too."""

DAMAGED = "damaged_layer"
"""The event of a node that received a layer with a wrong digest."""

PIECE_BYTES = 256 * 1024
"""How many bytes of a blob one message carries."""


@frozen
class ImageSource:
    """A node that may have an image."""

    id: NodeId
    name: str


@frozen(kw_only=True)
class Location:
    """The answer to `FIND`: where the asking node gets the image with a digest."""

    index: int = 0
    image: Image | None = None
    """None if the digest is a registry's."""
    upstream: tuple[ImageSource, ...] = ()
    """The nodes before the asking one in the chain, nearest first. It waits only for these."""
    others: tuple[ImageSource, ...] = ()
    is_keeper: bool = False


@frozen(kw_only=True)
class Duties:
    """The answer to `DUTIES`: what the asking node keeps."""

    index: int = 0
    obsolete: tuple[str, ...] = ()
    """Those of the node's images that have no row, and that no revision runs."""
    pinned: Mapping[str, tuple[str, ...]] = Factory(dict)
    """The blobs that must stay, by image."""
    unpinned: tuple[str, ...] = ()
    """The blobs that stay while the cache has space."""


@frozen(kw_only=True)
class Inventory:
    """The answer to `INVENTORY`: the whole blobs in a node's cache, and its engine's images."""

    blobs: tuple[str, ...] = ()
    image_ids: tuple[str, ...] = ()


@frozen(kw_only=True)
class Fetch:
    """The body of `FETCH`, which starts a transfer or asks for its progress."""

    digest: str
    version: int
    """The version of the image's row. A transfer that ended is repeated for a newer one."""
    loads: bool = True
    """False if the node only keeps the blobs."""
    can_upload: bool = False
    waits: bool = True
    """Whether the answer may wait a moment for news."""


@frozen(kw_only=True)
class Progress:
    """The answer to `FETCH`."""

    text: str
    is_done: bool = False
    received_bytes: int = 0
    wanted: Blob | None = None
    """The blob that the client should upload, from `offset` on."""
    offset: int = 0


@frozen(kw_only=True)
class Read:
    """The body of `READ`, which streams a blob of the image with the digest `image`."""

    image: str
    blob: Blob
    offset: int = 0
    is_offered: bool = False
    """Whether `image` is a registry's digest, whose manifest came from `OFFER`."""
    waits: bool = False
    """Whether to follow a blob that the source is still receiving."""
    insists: bool = False
    """Whether the source checks its copy first, and exports a missing blob from its engine."""


@frozen(kw_only=True)
class ManifestRequest:
    """The body of `OFFER`, which asks a node for the manifest of an image from a registry."""

    repository: str
    digest: str
    platform: str


def megabytes(count: int) -> str:
    """Return a size in the unit that engines use for images."""
    return size(count, in_mb=True)
