"""Define the credentials with which clients log in over HTTP."""

import hashlib
from enum import Enum

from attrs import field, frozen

from meshswarm.ids import NodeId, Version

DIGEST_BYTES = 32

LINK_MS = 5 * 60_000
"""How long a one-time link can be opened."""

STANDING_LINK_MS = 30 * 86_400_000

SESSION_MS = 12 * 3_600_000


class CredentialKind(Enum):
    """The kind of proof that a caller presents."""

    TOKEN = "token"
    CERTIFICATE = "certificate"
    LINK = "link"
    """The secret of an address that starts one session."""
    STANDING_LINK = "standing_link"
    """A link that starts a session each time, for `meshswarm dev`. A client has one at most."""
    SESSION = "session"
    """The cookie of a browser."""


LINKS = frozenset({CredentialKind.LINK, CredentialKind.STANDING_LINK})


@frozen(kw_only=True)
class Credential:
    """A proof of being a client. It has the client's present rights, and none of its own."""

    id: str
    """`credential_id` of the digest."""
    kind: CredentialKind
    member_id: NodeId
    digest: bytes = field(repr=False)
    """`digest_of` the secret, or of the certificate in DER."""
    link_id: str = ""
    """The link that started this session. Ending the link ends the session too."""
    since_ms: int = 0
    expires_at_ms: int | None = None
    """The log time from which the credential is refused; None if it does not expire."""
    version: Version = field(default=Version(0))

    def is_over(self, now_ms: int) -> bool:
        """Return whether the credential has expired."""
        return self.expires_at_ms is not None and self.expires_at_ms <= now_ms


def digest_of(presented: bytes) -> bytes:
    """Return the digest that the state keeps. Secrets are random, so they need no salt."""
    return hashlib.blake2b(presented, digest_size=DIGEST_BYTES, person=b"credential").digest()


def credential_id(digest: bytes) -> str:
    """Return the public id of the credential with this digest."""
    return digest[:6].hex()
