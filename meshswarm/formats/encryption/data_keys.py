"""Encrypt pieces of data with a data key, and bind each piece to its place.

The cipher is XChaCha20-Poly1305. Each piece gets a random nonce of 24 bytes, so nonces never have
to be counted, and a write that is repeated after a crash cannot use one twice.
"""

import hashlib
import os

from attrs import field, frozen
from nacl import exceptions
from nacl.bindings import (
    crypto_aead_xchacha20poly1305_ietf_ABYTES,
    crypto_aead_xchacha20poly1305_ietf_decrypt,
    crypto_aead_xchacha20poly1305_ietf_encrypt,
    crypto_aead_xchacha20poly1305_ietf_KEYBYTES,
    crypto_aead_xchacha20poly1305_ietf_NPUBBYTES,
)

from meshswarm.errors import Corrupt

SECRET_BYTES = crypto_aead_xchacha20poly1305_ietf_KEYBYTES
NONCE_BYTES = crypto_aead_xchacha20poly1305_ietf_NPUBBYTES
ID_BYTES = 8

OVERHEAD_BYTES = NONCE_BYTES + crypto_aead_xchacha20poly1305_ietf_ABYTES
"""How much longer a piece is when it is encrypted."""


_MAGIC = b"meshdata"
"""The beginning of a small encrypted file."""


@frozen
class DataKey:
    """A key for data on this node's disk."""

    secret: bytes = field(repr=False)
    id: bytes = field(init=False)
    """Derived from the secret, which it does not reveal. Each encrypted file names its key by
    it."""

    @id.default
    def _derived_id(self) -> bytes:
        return derived(self.secret, b"data key id", ID_BYTES)

    @staticmethod
    def random() -> DataKey:
        """Return a new key."""
        return DataKey(os.urandom(SECRET_BYTES))

    def encrypt(self, data: bytes, place: bytes) -> bytes:
        """Return the data encrypted. Only somebody who names the same place can decrypt it."""
        nonce = os.urandom(NONCE_BYTES)
        encrypted = crypto_aead_xchacha20poly1305_ietf_encrypt(data, place, nonce, self.secret)
        return b"".join((nonce, encrypted))  # unlike `+`, it lets other threads run during the copy

    def decrypt(self, sealed: bytes, place: bytes) -> bytes:
        """Return the data that `encrypt` has encrypted.

        Raises `Corrupt` if the data was changed, or if the place or the key is not the same.
        """
        nonce, rest = sealed[:NONCE_BYTES], sealed[NONCE_BYTES:]
        try:
            return crypto_aead_xchacha20poly1305_ietf_decrypt(rest, place, nonce, self.secret)
        except (exceptions.CryptoError, ValueError) as error:
            raise Corrupt("the data was not encrypted with this key, or not for here") from error

    def sealed(self, data: bytes, place: bytes) -> bytes:
        """Return the content of a small encrypted file, which names its key. `KeyRing.opened` reads
        it."""
        return b"".join((_MAGIC, self.id, self.encrypt(data, place)))


@frozen
class KeyRing:
    """The data keys of a directory, the newest last."""

    keys: tuple[DataKey, ...] = ()

    def find(self, key_id: bytes) -> DataKey | None:
        """Return the key with this id; None if it is not here."""
        return next((key for key in self.keys if key.id == key_id), None)

    def opened(self, content: bytes, place: bytes) -> bytes:
        """Return the data of a small file. A file that is not encrypted is returned as it is.

        Raises `Corrupt` if its key is not here, or if it does not belong to this place.
        """
        if not content.startswith(_MAGIC):
            return content
        start = len(_MAGIC) + ID_BYTES
        key = self.find(content[len(_MAGIC) : start])
        if key is None:
            raise Corrupt("its data key is not here")
        return key.decrypt(content[start:], place)


NO_KEYS = KeyRing()


def derived(secret: bytes, purpose: bytes, size: int = SECRET_BYTES) -> bytes:
    """Return `size` bytes that are derived from the secret. Each purpose gives different bytes.

    The secret may have up to 64 bytes, and the purpose up to 16.
    """
    return hashlib.blake2b(key=secret, person=purpose, digest_size=size).digest()
