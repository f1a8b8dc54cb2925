"""Encode join tokens as lines to paste: where the managers are, their keys, and a secret.

A host that joins speaks only to managers with these keys, so nobody else gets the secret.
"""

import os
from collections.abc import Sequence

from attrs import field, frozen

from meshswarm.errors import Invalid
from meshswarm.formats import codec
from meshswarm.formats.pasted_line import JOIN_TOKEN, encode
from meshswarm.ids import digest_id
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.node import NodeRole
from meshswarm.model.roster import SECRET_BYTES, digest_of
from meshswarm.store.topics.members import PutJoinToken

KEY_BYTES = 32
"""The length of a public key."""

MAX_NAMED = 3
"""How many managers a token names. One of them has to answer."""


@frozen(kw_only=True)
class TokenContent:
    """The content of a token."""

    secret: bytes = field(repr=False)
    managers: tuple[Peer, ...]

    @property
    def id(self) -> str:
        """Return the id under which the managers know the token. It does not reveal the secret."""
        return digest_id("join token", self.secret)

    @staticmethod
    def new(managers: Sequence[Peer]) -> TokenContent:
        """Return a token with a new secret."""
        named = tuple(peer for peer in managers if peer.address)[:MAX_NAMED]
        return TokenContent(secret=os.urandom(SECRET_BYTES), managers=named)

    def command(
        self, role: NodeRole, *, uses: int | None = None, lifetime_s: float | None = None
    ) -> PutJoinToken:
        """Return the command that lets hosts join with the token."""
        return PutJoinToken(
            token_id=self.id,
            role=role,
            digest=digest_of(self.secret),
            uses=uses,
            lifetime_ms=None if lifetime_s is None else round(1_000 * lifetime_s),
        )

    def line(self) -> str:
        """Return the token as a line to paste."""
        named = [[peer.address, keys.raw(peer.public_key)] for peer in self.managers]
        return encode(JOIN_TOKEN, codec.dumps([self.secret, named]))


def token_in(payload: bytes) -> TokenContent:
    """Return the token with this payload (`pasted_line.decode`).

    :raises Invalid: if it does not have the content of a token.
    """
    match codec.loads(payload):
        case [bytes() as secret, [_, *_] as named] if len(secret) == SECRET_BYTES:
            return TokenContent(secret=secret, managers=tuple(map(_manager, named)))
        case _:
            raise Invalid("the join token has an unexpected content")


def _manager(named: object) -> Peer:
    match named:
        case [str() as address, bytes() as key] if len(key) == KEY_BYTES:
            public_key = keys.of_raw(key)
            return Peer(name=address, role=PeerRole.MANAGER, public_key=public_key, address=address)
        case _:
            raise Invalid("the join token names a manager in an unexpected way")
