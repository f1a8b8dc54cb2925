"""Define the images that travel over the mesh. The store describes them; nodes have the bytes."""

import hashlib
import json
import re
from collections.abc import Mapping

from attrs import Factory, frozen

from meshswarm.formats.wording import size
from meshswarm.ids import NodeId, Version
from meshswarm.model.node import ARCHITECTURES

DIGEST = re.compile(r"sha256:[0-9a-f]{64}")

MANIFEST_TYPE = "application/vnd.oci.image.manifest.v1+json"

OWN_REGISTRY = "meshswarm.invalid"
"""The names under which agents keep images in their engines begin with this reserved host."""


@frozen
class Blob:
    """An image's configuration, or the uncompressed tar of a layer."""

    digest: str
    size: int


@frozen(kw_only=True)
class ProjectPath:
    """A file or folder of the project that was deployed as `stack`."""

    stack: str
    path: str

    def __str__(self) -> str:
        return self.path if self.path.startswith("../") else f"./{self.path}"


@frozen(kw_only=True)
class Manifest:
    """The content of an image. It is the same for every engine and image store."""

    config: Blob
    layers: tuple[Blob, ...]
    """The lowest layer first. The digests are those that engines list under `RootFS.Layers`."""
    platform: str
    """`OS/ARCHITECTURE`, as the configuration has it."""
    files: ProjectPath | None = None
    """Set if this is no image for an engine: `config` is then the tar archive of this path."""

    @property
    def text(self) -> bytes:
        """Return the OCI manifest as canonical JSON."""

        def described(blob: Blob, kind: str) -> dict[str, object]:
            media_type = f"application/vnd.oci.image.{kind}"
            return {"mediaType": media_type, "digest": blob.digest, "size": blob.size}

        document: dict[str, object] = {
            "schemaVersion": 2,
            "mediaType": MANIFEST_TYPE,
            "config": described(self.config, "config.v1+json"),
            "layers": [described(layer, "layer.v1.tar") for layer in self.layers],
        }
        if self.files is not None:
            document["annotations"] = {"stack": self.files.stack, "path": self.files.path}
        return json.dumps(document, sort_keys=True, separators=(",", ":")).encode()

    @property
    def digest(self) -> str:
        """Return the image's identity in the cluster."""
        return f"sha256:{hashlib.sha256(self.text).hexdigest()}"

    @property
    def size(self) -> int:
        """Return the bytes of all blobs."""
        return sum(blob.size for blob in self.blobs())

    def blobs(self, above: int = 0) -> tuple[Blob, ...]:
        """Return the configuration and the layers, each once, but for the lowest `above` layers."""
        return tuple(dict.fromkeys((self.config, *self.layers[above:])))


@frozen(kw_only=True)
class ImageName:
    """A name under which an image was pushed."""

    name: str
    """In the form of `familiar`."""
    stack: str = ""
    """The only stack for which the name means this image; empty for all stacks."""
    source_id: str = ""
    """The image's id in the engine from which it was pushed."""
    pushed_at: int = 0
    """The log index of the push."""
    is_current: bool = True
    """False once the name means another image."""
    sources: str = ""
    """The digest of the sources from which a deploy built the image; empty if it is not known."""
    rejected_by: tuple[str, ...] = ()
    """The stacks that have rolled back from this push to an image of a registry."""

    def counts_for(self, stack: str | None) -> bool:
        """Return whether the name means this image in the deploys of a stack."""
        return self.is_current and self.stack in ("", stack) and stack not in self.rejected_by


@frozen(kw_only=True)
class Image:
    """An image in the store."""

    digest: str
    manifest: Manifest
    names: tuple[ImageName, ...] = ()
    """Empty until the first push has reached a node."""
    nodes: tuple[NodeId, ...] = ()
    """The nodes to which the image was pushed, in the order in which they pass it on."""
    pushed_at_ms: int = 0
    version: Version = Version(0)
    is_discarded: bool = False
    """Whether a user has removed this copy of a project's folder. New volumes then start empty."""

    @property
    def engine_ids(self) -> tuple[str, ...]:
        """Return the ids that the image can have in an engine."""
        # In a containerd store the original has another id than a copy. A client that is limited
        # to stacks is not believed on that.
        originals = (name.source_id for name in self.names if name.source_id and not name.stack)
        return tuple(dict.fromkeys((self.manifest.config.digest, self.manifest.digest, *originals)))

    @property
    def title(self) -> str:
        """Return the image's latest name, or the beginning of its digest."""
        if self.manifest.files is not None:
            return str(self.manifest.files)
        return self.names[-1].name if self.names else short(self.digest)


def familiar(name: str) -> str:
    """Return a name as engines list it: with a tag, and without the prefixes of Docker Hub."""
    name = re.sub(r"^(index\.)?docker\.io/", "", name)
    name = re.sub(r"^library/(?=[^/]+$)", "", name)
    return name if ":" in name.rpartition("/")[2] else f"{name}:latest"


def repository_of(name: str) -> str:
    """Return a name without tag and digest."""
    return familiar(name.partition("@")[0]).rpartition(":")[0]


def short(digest: str) -> str:
    """Return `sha256:` and the first twelve digits of a digest."""
    return digest[:19]


def platform_of(text: str) -> str:
    """Return `OS[/ARCHITECTURE[/VARIANT]]` without the variant, in Docker's names."""
    system, architecture, *_ = (*text.lower().split("/"), "")
    return f"{system}/{ARCHITECTURES.get(architecture, architecture)}"


# --- messages about images ------------------------------------------------------------------------
# Clients, agents and managers send these to each other. None of them is stored.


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
