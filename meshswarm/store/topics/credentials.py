"""Define the commands about credentials for HTTP, and about logins for registries.

The commands about credentials contain digests, never secrets.
"""

from attrs import field, frozen

from meshswarm.ids import NodeId
from meshswarm.model.credential import CredentialKind
from meshswarm.model.registry import RegistryLogin


@frozen(kw_only=True)
class PutCredential:
    """Give a client a token, a certificate or a link. Repeating the command changes nothing."""

    member_id: NodeId
    kind: CredentialKind
    digest: bytes = field(repr=False)
    lifetime_ms: int | None = None
    """Links have a fixed lifetime instead."""


@frozen(kw_only=True)
class StartSession:
    """Exchange a link for a session. The manager has checked the link's secret."""

    link_id: str
    digest: bytes = field(repr=False)


@frozen(kw_only=True)
class EndCredentials:
    """Delete credentials of a client. Without `ids`, delete all its sessions and links."""

    member_id: NodeId
    ids: tuple[str, ...] = ()


CredentialCommand = PutCredential | StartSession | EndCredentials


@frozen(kw_only=True)
class PutRegistryLogin:
    """Store or replace the login for a registry. No service changes."""

    login: RegistryLogin


@frozen(kw_only=True)
class RemoveRegistryLogin:
    """Delete the login for a registry."""

    host: str


RegistryCommand = PutRegistryLogin | RemoveRegistryLogin
