"""Define the commands about credentials for HTTP, and about logins for registries.

The commands about credentials contain digests, never secrets.
"""

from attrs import field, frozen

from meshswarm.ids import NodeId
from meshswarm.model.credential import CredentialKind, Passkey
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


@frozen(kw_only=True)
class RegisterPasskey:
    """Exchange an invitation for a passkey and a session. The manager has checked the proofs."""

    invitation_id: str
    digest: bytes = field(repr=False)
    passkey: Passkey
    session_digest: bytes = field(repr=False)


@frozen(kw_only=True)
class UsePasskey:
    """Start a session with a passkey. The manager has checked its signature of the challenge."""

    passkey_id: str
    challenge: str
    expires_at_ms: int
    """When the challenge expires."""
    sign_count: int
    session_digest: bytes = field(repr=False)


CredentialCommand = PutCredential | StartSession | EndCredentials | RegisterPasskey | UsePasskey


@frozen(kw_only=True)
class PutRegistryLogin:
    """Store or replace the login for a registry. No service changes."""

    login: RegistryLogin


@frozen(kw_only=True)
class RemoveRegistryLogin:
    """Delete the login for a registry."""

    host: str


RegistryCommand = PutRegistryLogin | RemoveRegistryLogin
