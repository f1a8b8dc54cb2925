"""Encrypt and authenticate small messages between two nodes, with their own keys."""

import hmac

from nacl.exceptions import CryptoError
from nacl.public import Box, PrivateKey, PublicKey


class PairBox:
    """One node's side of a pair. Keys have 32 bytes. A message names its sender inside the box, so
    it cannot be sent back as one of the other node."""

    def __init__(self, own_secret: bytes, other_public: bytes) -> None:
        secret = PrivateKey(own_secret)
        self._own, self._other = bytes(secret.public_key), other_public
        self._box = Box(secret, PublicKey(other_public))

    def key_for(self, purpose: bytes) -> bytes:
        """Return a key of 32 bytes that only the two nodes have. Each purpose has another one."""
        return hmac.digest(self._box.shared_key(), purpose, "sha256")

    def seal(self, data: bytes) -> bytes:
        """Return a message that only the other node can open."""
        return bytes(self._box.encrypt(self._own + data))

    def open(self, sealed: bytes) -> bytes | None:
        """Return the data of a message; None unless the other node has sealed it."""
        try:
            data = self._box.decrypt(sealed)
        except CryptoError, ValueError:
            return None
        return data.removeprefix(self._other) if data.startswith(self._other) else None
