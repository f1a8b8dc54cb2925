"""Define the members of the cluster: every key that may connect, and the tokens that add one."""

from enum import Enum

from attrs import field, frozen

from meshswarm.ids import NodeId, Version
from meshswarm.model.access import Access
from meshswarm.model.node import NodeRole

ROOT_PREFIX = "root@"
"""With a manager's name, the name of the client that root uses there. Users' names have no `@`."""


class MemberRole(Enum):
    """The part that the owner of a key has in the cluster."""

    MANAGER = "manager"
    WORKER = "worker"
    CLIENT = "client"


@frozen(kw_only=True)
class Member:
    """A key that may connect to the cluster, or that never may again.

    The row of a removed member stays, so that its key can never return.
    """

    id: NodeId
    """Derived from the public key."""
    name: str
    role: MemberRole
    """The role that the member is meant to have. `cluster.members.member_changes` makes Raft
    follow."""
    public_key: bytes
    """40 bytes of Z85; empty once a pool has removed the node. Only the latest such rows stay."""
    address: str = ""
    """The "host:port" on which others reach the member; empty if it only dials out."""
    access: Access = Access()
    """The rights of a client."""
    leaves_by_ms: int | None = None
    """When a node that is being removed has to be gone. Until then its tasks move to other nodes;
    a manager also stays until Raft does without it."""
    is_expelled: bool = False
    """Whether it waits for new copies only until `leaves_by_ms`. It cannot postpone that time."""
    since_ms: int = 0
    """When the member was added."""
    removed_at_ms: int | None = None
    version: Version = field(default=Version(0))

    @property
    def leaves(self) -> bool:
        """Return whether the node is being removed."""
        return self.leaves_by_ms is not None

    @property
    def is_root(self) -> bool:
        """Return whether this is the client that root uses on a manager."""
        return self.role is MemberRole.CLIENT and self.name.startswith(ROOT_PREFIX)

    @property
    def is_removed(self) -> bool:
        """Return whether the key may no longer connect."""
        return self.removed_at_ms is not None


@frozen(kw_only=True)
class JoinToken:
    """A permission for hosts to join. The secret part of the token is known only by its digest."""

    id: str
    role: NodeRole
    digest: bytes = field(repr=False)
    """The BLAKE2b digest of the secret."""
    uses_left: int | None = None
    """How many more hosts may join with the token; None if there is no limit."""
    expires_at_ms: int | None = None
    """The log time from which the token is refused; None if it does not expire."""
    since_ms: int = 0
    version: Version = field(default=Version(0))

    def is_valid(self, now_ms: int) -> bool:
        """Return whether a host may still join with the token."""
        is_over = self.expires_at_ms is not None and self.expires_at_ms <= now_ms
        return self.uses_left != 0 and not is_over
