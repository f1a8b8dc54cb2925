"""Define the things that take space in a node's engine, and match images with specs."""

import re
from enum import Enum

from attrs import frozen

from meshswarm.ids import ServiceId
from meshswarm.model.image import OWN_REGISTRY, familiar
from meshswarm.model.service import RuntimeKind, TaskSpec

LIST_METHOD, REMOVE_METHOD = "disk.list", "disk.remove"

BUILD_CACHE_METHOD = "disk.build_cache"
"""Empties the engine's build cache, unless the body is True for a dry run. Answers the bytes."""

DISK_LOW, DISK_OK = "disk low", "disk ok"
"""The events of a node that became low on disk space, and that recovered."""

IMAGES, BUILD_CACHE, CONTAINERS, VOLUMES = "images", "build cache", "containers", "volumes"
LOGS, POOL, OWN_DATA, OTHER_FILES = "containers' logs", "volume pool", "node's data", "other files"
"""The keys of `NodeDescription.disk_use`."""

LIVE_DATA, SNAPSHOTS, OLD_DATA = "live data", "snapshots", "retained old data"
"""The keys of `NodeDescription.pool_use`. A standby's copy counts as live data."""

_HASH = re.compile("[0-9a-f]{64}")
_IMAGE_ID = re.compile("(?:sha256:)?([0-9a-f]{12})[0-9a-f]*")


class ItemKind(Enum):
    """The kinds of items, in the order of their removal: containers hold on to the others."""

    CONTAINER = "container"
    IMAGE = "image"
    VOLUME = "volume"


@frozen(kw_only=True)
class Holder:
    """A container that has an image or volume, whether it runs or not."""

    name: str
    task_id: str = ""
    """Empty unless the container belongs to a task of this node."""


@frozen(kw_only=True)
class Item:
    """An ended container of the cluster, or any image or volume of a node's engine."""

    kind: ItemKind
    id: str
    """The id of a container's task, the id of an image, or the name of a volume."""
    names: tuple[str, ...] = ()
    """A container's name, or an image's tags and digests."""
    size_bytes: int | None = None
    """The space that the item alone takes; None if the engine has not measured it."""
    holders: tuple[Holder, ...] = ()
    is_pulled: bool = False
    """Image only: whether it is known to come from a registry, or to have gone to one."""
    is_own: bool = False
    """Volume only: whether this node created it for a task."""
    project: str = ""
    """Volume only: the project for which Docker Compose created it."""
    is_local: bool = True
    """Volume only: whether it is a plain folder of the engine, without a driver or options."""
    slot: str = ""
    """Unnamed volume only: `SERVICE_ID.SLOT`, with slot 0 in a global service."""
    renewal: str = ""
    """Unnamed volume only: its label `RENEWAL`."""
    driver: str = ""
    path: str = ""
    created_at_ms: int = 0

    @property
    def title(self) -> str:
        """Return the item's name for people."""
        if self.names:
            return self.names[0]
        return id_key(self.id) if self.kind is ItemKind.IMAGE else self.id

    @property
    def service_id(self) -> ServiceId:
        """Return the service of an unnamed volume; empty for other items."""
        return ServiceId(self.slot.rpartition(".")[0])

    @property
    def is_cluster_image(self) -> bool:
        """Return whether the image came over the mesh. `features.images.agent` removes such
        images."""
        return any(name.startswith(f"{OWN_REGISTRY}/") for name in self.names)

    @property
    def image_keys(self) -> set[str]:
        """Return all keys by which `images_of` can mean this image."""
        return {id_key(self.id), *map(_key, self.names)}


@frozen
class Items:
    """A chunk of the answer to `LIST_METHOD`."""

    items: tuple[Item, ...]


@frozen(kw_only=True)
class ListRequest:
    """The body of `LIST_METHOD`."""

    kinds: tuple[ItemKind, ...]
    sizes_within_s: float


@frozen(kw_only=True)
class RemoveRequest:
    """The body of `REMOVE_METHOD`."""

    item: Item
    force: bool = False
    """Whether to remove a volume that a spec names, as long as nothing uses it now."""


def images_of(spec: TaskSpec) -> set[str]:
    """Return a key for each image that a task needs: the digest if known, or else the name."""
    if spec.runtime is not RuntimeKind.DOCKER or not spec.image:
        return set()
    others = {step.get("image", spec.image) for step in spec.options.get("pre_start", ())}
    return {spec.image_digest or _key(spec.image), *map(_key, others - {spec.image})}


def _key(name: str) -> str:
    if ("@" in name or name.startswith(OWN_REGISTRY)) and (hashes := _HASH.findall(name)):
        return f"sha256:{hashes[-1]}"
    return id_key(name) or familiar(name)


def id_key(name: str) -> str:
    """Return the key of an image's id; empty if the name is not an id."""
    found = _IMAGE_ID.fullmatch(name)
    return found[1] if found else ""
