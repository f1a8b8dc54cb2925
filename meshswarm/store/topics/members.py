"""Define the commands about members and join tokens. They belong to `store.commands.Simple`."""

from collections.abc import Mapping

from attrs import Factory, field, frozen

from meshswarm.ids import NodeId
from meshswarm.model.access import Access
from meshswarm.model.member import MemberRole
from meshswarm.model.node import NodeRole


@frozen(kw_only=True)
class NewMember:
    """A key that is to become a member. `id` must be the id of the key, or nobody can use it."""

    id: NodeId
    name: str
    role: MemberRole
    public_key: bytes
    address: str = ""
    access: Access = Access()


@frozen(kw_only=True)
class ImportMembers:
    """Add the nodes and clients of a manager's settings file that are not members yet.

    Those that are members already stay as they are, and removed ones stay removed.
    """

    members: tuple[NewMember, ...]


@frozen(kw_only=True)
class JoinCluster:
    """Add the node that has presented a token. The manager has checked the token's secret.

    Refused if the token is used up, expired or revoked, or does not allow the role. A node that
    repeats its request changes nothing.
    """

    token_id: str
    member: NewMember


@frozen(kw_only=True)
class PutClientKey:
    """Let a client connect, or change what it may do. Refused if the name has another key."""

    name: str
    public_key: bytes
    access: Access = Access()


@frozen(kw_only=True)
class SetMemberRole:
    """Make a worker a manager, or the reverse. Refused if the managers would lose their quorum."""

    node_id: NodeId
    role: NodeRole


@frozen(kw_only=True)
class SetMemberAddress:
    """Record the address on which a node can be reached from now on."""

    node_id: NodeId
    address: str


@frozen(kw_only=True)
class RemoveMember:
    """Remove a node or a client. Its key can never connect again.

    Refused for a node that is not down, unless `force` is set, and if the managers would lose their
    quorum. The tasks of a node that is not down get `grace_ms` to move to other nodes.
    """

    member_id: NodeId
    force: bool = False
    grace_ms: int = 60_000
    is_lost: bool = False
    """Remove a manager that is down although most other managers are down too. A cluster commits
    this only if those do not vote, as after a recovery."""
    expels: bool = False
    """Wait for new standby copies only during the grace, since the node's key may be stolen."""
    keeps_results: bool = False
    """As in `ForgetNode`."""


@frozen(kw_only=True)
class FinishRemoval:
    """Complete the removal of a manager, which Raft has removed already."""

    node_id: NodeId
    keeps_results: bool = False
    """As in `ForgetNode`."""


@frozen(kw_only=True)
class PutJoinToken:
    """Create a token with which hosts can join."""

    token_id: str
    role: NodeRole
    digest: bytes = field(repr=False)
    uses: int | None = None
    lifetime_ms: int | None = None


@frozen(kw_only=True)
class RevokeJoinToken:
    """Delete a token. Hosts that have joined with it stay."""

    token_id: str


@frozen(kw_only=True)
class BeginAnew:
    """Begin a new cluster with the state of a backup. Never proposed: a restore writes it into the
    log of the new cluster's first manager.

    Members, join tokens and lock of the old cluster are gone. `secrets_keys` has copies of the key
    for secrets, encrypted for the new manager.
    """

    manager: NewMember
    secrets_keys: Mapping[str, bytes] = Factory(dict)
    always_holds: bool = False
    """Whether the cluster is put on hold even if it has no repository for backups."""


MemberCommand = (
    BeginAnew
    | FinishRemoval
    | ImportMembers
    | JoinCluster
    | PutClientKey
    | PutJoinToken
    | RemoveMember
    | RevokeJoinToken
    | SetMemberAddress
    | SetMemberRole
)
