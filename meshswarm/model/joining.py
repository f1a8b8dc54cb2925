"""Define what a host that joins and a manager say to each other."""

import hashlib

from attrs import field, frozen

from meshswarm.ids import ClusterId
from meshswarm.model.roster import Roster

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
