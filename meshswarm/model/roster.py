"""Define what a node knows of the other members when it starts, and how a host asks to join."""

import hashlib

from attrs import field, frozen

from meshswarm.ids import ClusterId, NodeId
from meshswarm.model.node import NodeRole


@frozen(kw_only=True)
class KnownManager:
    """A manager, and how to reach it."""

    name: str
    public_key: bytes
    address: str


@frozen(kw_only=True)
class Roster:
    """A node's role, and the managers of its cluster.

    The node keeps the newest roster in its data directory. It then starts with these managers, even
    if its settings file names others.
    """

    role: NodeRole
    managers: tuple[KnownManager, ...]
    """Sorted by name."""
    founders: tuple[NodeId, ...] = ()
    """The managers with which the log begins. A new manager needs them to read the log."""
    as_of: tuple[int, int] = (0, 0)
    """Term and index of the log entry with which the managers changed last. A manager whose own
    state is older listens to these managers."""
    is_locked: bool | None = None
    """Whether the cluster is locked, so that agents keep the key of their data in memory only. None
    if the manager does not know it yet."""
    is_removed: bool = False
    """Whether the node was removed from the cluster, and can never return."""


JOIN = "join"
"""The call with which a host asks to become a member."""

SECRET_BYTES = 16


@frozen(kw_only=True)
class JoinRequest:
    """The request of a host. The connection shows that it owns its key."""

    token_id: str
    secret: bytes = field(repr=False)
    name: str
    address: str = ""
    is_witness: bool = False
    version: str = ""
    """The host's version of meshswarm. Releases before 0.7 do not send it."""


@frozen(kw_only=True)
class JoinAnswer:
    """The facts that a host needs to start as a member."""

    cluster_id: ClusterId
    cluster_name: str
    roster: Roster


def digest_of(secret: bytes) -> bytes:
    """Return the digest by which managers recognise the secret of a token."""
    return hashlib.blake2b(secret, digest_size=32, person=b"join token").digest()
