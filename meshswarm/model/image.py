"""Define the images that travel over the mesh. The store describes them; nodes have the bytes."""

import hashlib
import json
import re

from attrs import frozen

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
