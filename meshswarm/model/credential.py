"""Define the credentials with which clients log in over HTTP."""

import hashlib
from collections.abc import Mapping
from enum import Enum

from attrs import Factory, field, frozen

from meshswarm.ids import NodeId, Version

DIGEST_BYTES = 32

LINK_MS = 5 * 60_000
"""How long a one-time link can be opened."""

STANDING_LINK_MS = 30 * 86_400_000

SESSION_MS = 12 * 3_600_000

INVITATION_MS = 24 * 3_600_000

CHALLENGE_MS = 5 * 60_000
"""How long a browser has to answer the challenge of a login with a passkey."""

INVITATION_PATH = "/join"
"""The page that an invitation opens. The secret follows after `#`, which browsers do not send."""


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
    INVITATION = "invitation"
    """The secret of an address that registers one passkey. A client has one at most."""
    PASSKEY = "passkey"


LINKS = frozenset({CredentialKind.LINK, CredentialKind.STANDING_LINK})


@frozen(kw_only=True)
class Passkey:
    """The public half of a passkey, and the logins that must not be repeated."""

    host: str
    """The host name for which the browser has made it. It works at no other one."""
    data: bytes = field(repr=False)
    """Its id and public key, as WebAuthn's attested credential data."""
    sign_count: int = 0
    """The authenticator's count of signatures. It stays 0 for passkeys that devices share."""
    challenges: Mapping[str, int] = Factory(dict)
    """The challenges that it has answered lately, each with the log time at which it expires."""


@frozen(kw_only=True)
class Credential:
    """A proof of being a client. It has the client's present rights, and none of its own."""

    id: str
    """`credential_id` of the digest."""
    kind: CredentialKind
    member_id: NodeId
    digest: bytes = field(repr=False)
    """`digest_of` the secret or of the certificate in DER, or else `public_digest`."""
    link_id: str = ""
    """The link or passkey that started this session. Ending that ends the session too."""
    since_ms: int = 0
    expires_at_ms: int | None = None
    """The log time from which the credential is refused; None if it does not expire."""
    passkey: Passkey | None = None
    version: Version = field(default=Version(0))

    def is_over(self, now_ms: int) -> bool:
        """Return whether the credential has expired."""
        return self.expires_at_ms is not None and self.expires_at_ms <= now_ms


def digest_of(presented: bytes) -> bytes:
    """Return the digest that the state keeps. Secrets are random, so they need no salt."""
    return hashlib.blake2b(presented, digest_size=DIGEST_BYTES, person=b"credential").digest()


def public_digest(kind: CredentialKind, presented: bytes) -> bytes:
    """Return the digest of an invitation's secret, or of a passkey's id.

    It differs from `digest_of`, because a manager of release 0.6 takes such rows for tokens.
    """
    return hashlib.blake2b(presented, digest_size=DIGEST_BYTES, person=kind.value.encode()).digest()


def credential_id(digest: bytes) -> str:
    """Return the public id of the credential with this digest."""
    return digest[:6].hex()
