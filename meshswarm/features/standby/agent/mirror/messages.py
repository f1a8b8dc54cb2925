"""Define what the node and its mirror process tell each other.

A connection to the control socket carries one request and its answer, each a line of JSON. The
process outlives upgrades, so a change that an older one would misread must raise `VERSION`.
"""

import json
from collections.abc import Mapping
from enum import StrEnum
from pathlib import Path
from typing import Any, NamedTuple

from meshswarm.features.standby.mirror.interface import (
    CopyProgress,
    MirrorRole,
    MirrorStatus,
    Roles,
)

VERSION = 1
LINE_BYTES_MAX = 4 << 20

DEVICES, GROUPS, CLONES = "devices", "sets", "asides"
"""The folders with each group's FUSE file, with its mount, and with those of other images."""


def live_folder(folder: Path, group: str) -> Path:
    """Return the place where the primary mounts a volume group's image."""
    return folder / GROUPS / group / "live"


class PoolLimits(NamedTuple):
    """The space that a pool may take."""

    spared_bytes: int
    """Apps are told that the disk is full while this much is still free."""
    most_bytes: int = 0
    """The size beyond which a pool in a file does not grow; 0 for no limit."""
    device: str = ""
    """The disk on which the pool lies in place of its folder."""


class MirrorPeer(NamedTuple):
    """Another node's mirror process, at a numeric address, and the secret that both nodes have."""

    address: str
    port: int
    key: bytes

    def __repr__(self) -> str:
        return f"MirrorPeer({self.address!r}, {self.port})"


class VolumeState(StrEnum):
    """The state of a volume group's file system on this node."""

    UNMOUNTED = "unmounted"
    MOUNTED = "mounted"
    LEAVING = "leaving"
    """It is unmounted here, but a container still has it."""
    FAILED = "failed"
    """It only gives errors. Its tasks must be stopped, and started on a new mount."""


class GroupReport(NamedTuple):
    """The state of one volume group in a mirror process."""

    mirror: MirrorStatus
    volume: VolumeState
    warnings: tuple[str, ...] = ()
    """Why a standby cannot be reached, or the volume lacks a protection."""


class MirrorReport(NamedTuple):
    """The state of a mirror process."""

    change: int
    """Grows whenever `groups` changes."""
    groups: frozendict[str, GroupReport]
    stalled_s: frozendict[str, float]
    """How long each group's thread has been busy with one step."""
    images: str
    """The folder with a folder of images for each group. The path ends with the process."""
    free_bytes: int
    is_empty: bool
    """Whether the pool has no image."""
    is_broken: bool
    """Whether the pool's folders cannot be read, as after XFS has shut down."""
    is_unreadable: bool
    """Whether the disk has lately failed to deliver a block of an image."""
    pool_fault: str
    refused_guards: tuple[str, ...]
    """The guards against a lack of memory and processor time that the host does not allow."""


def encode(value: object) -> bytes:
    """Return the line for a request or an answer."""
    return json.dumps(_plain(value)).encode() + b"\n"


def _plain(value: Any) -> object:
    if hasattr(value, "_asdict"):
        value = value._asdict()
    if isinstance(value, Mapping):
        return {key: _plain(part) for key, part in value.items()}
    if isinstance(value, frozenset):
        return sorted(value)
    return value.hex() if isinstance(value, bytes) else value


def roles_from(fields: dict[str, Any]) -> Roles:
    """Read the roles of a request."""
    roles = Roles(**fields)
    return roles._replace(
        standbys=frozenset(roles.standbys), synchronous=frozenset(roles.synchronous)
    )


def peer_from(fields: dict[str, Any]) -> MirrorPeer:
    """Read a peer of a request."""
    return MirrorPeer(fields["address"], fields["port"], bytes.fromhex(fields["key"]))


def group_from(fields: dict[str, Any]) -> GroupReport:
    """Read the report about one volume group."""
    status = fields["mirror"]
    copies = frozendict({node: CopyProgress(**copy) for node, copy in status["copies"].items()})
    return GroupReport(
        mirror=MirrorStatus(**status | {"role": MirrorRole(status["role"]), "copies": copies}),
        volume=VolumeState(fields["volume"]),
        warnings=tuple(fields["warnings"]),
    )


def report_from(fields: dict[str, Any]) -> MirrorReport:
    """Read the report about a process."""
    groups = frozendict({name: group_from(group) for name, group in fields["groups"].items()})
    return MirrorReport(**fields)._replace(
        groups=groups,
        stalled_s=frozendict(fields["stalled_s"]),
        refused_guards=tuple(fields["refused_guards"]),
    )
