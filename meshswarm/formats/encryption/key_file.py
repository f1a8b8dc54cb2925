"""Encrypt data with data keys, and keep these in a small file, encrypted with a wrapping key.

The wrapping key is not in the file. As long as the cluster is unlocked, it follows from the node's
own key file, and the node starts by itself. In a locked cluster it follows from the unlock key,
which is on no disk.

The file holds its content twice, each time with a checksum, because without it nothing else can be
read. It is replaced in one step, and a new key is durable before anything is encrypted with it.
"""

import hashlib
import os
import struct
import threading
import zlib
from collections.abc import Collection
from pathlib import Path

from attrs import evolve, field, frozen
from nacl import exceptions
from nacl.bindings import (
    crypto_aead_xchacha20poly1305_ietf_ABYTES,
    crypto_aead_xchacha20poly1305_ietf_decrypt,
    crypto_aead_xchacha20poly1305_ietf_encrypt,
    crypto_aead_xchacha20poly1305_ietf_KEYBYTES,
    crypto_aead_xchacha20poly1305_ietf_NPUBBYTES,
)

from meshswarm.errors import Corrupt, Denied
from meshswarm.formats import codec
from meshswarm.formats.durable_file import replace_file

COPY_BYTES = 4096
"""The size of one copy, with space for `MAX_KEYS` keys."""

MAX_KEYS = 32
"""How many keys a file holds. The oldest ones are given up: only retained files need them."""

_MAGIC = b"meshkeys"
_HEAD = struct.Struct(">8sII")
"""Magic number, length of the content, its CRC-32."""

_PLACE = b"data key"


@frozen(kw_only=True)
class KeyRecord:
    """The content of a key file."""

    wrapped_by: bytes
    """The id of the wrapping key."""
    is_locked: bool = False
    """Whether the wrapping key follows from the cluster's unlock key."""
    sealed: tuple[bytes, ...] = ()
    """The data keys, encrypted, the newest last."""
    made_at_ms: int = 0
    """When the newest key was made."""


def wrapping_key(secret: bytes) -> DataKey:
    """Return the key that encrypts data keys, from a node's secret key or an unlock key."""
    return DataKey(derived(secret, b"wrapping key"))


class KeyFile:
    """An open key file. Its methods may be called from any thread, and block for the disk."""

    def __init__(self, path: Path, record: KeyRecord, wrapping: DataKey, ring: KeyRing) -> None:
        self.ring = ring
        self._path = path
        self._record = record
        self._wrapping = wrapping
        self._lock = threading.Lock()

    @staticmethod
    def create(path: Path, wrapping: DataKey, now_ms: int) -> KeyFile:
        """Create a file with a first key. Raises `OSError`."""
        file = KeyFile(path, KeyRecord(wrapped_by=wrapping.id), wrapping, KeyRing())
        file.renew(now_ms)
        return file

    @staticmethod
    def open(path: Path, wrapping: DataKey) -> KeyFile | None:
        """Open the file. Return None if there is no file.

        :raises Denied: if the file needs another wrapping key.
        :raises Corrupt: if both copies of its content are damaged.
        """
        record = read_record(path)
        if record is None:
            return None
        if record.wrapped_by != wrapping.id:
            raise Denied("the data keys are encrypted with another key", where=str(path))
        keys = tuple(DataKey(wrapping.decrypt(sealed, _PLACE)) for sealed in record.sealed)
        return KeyFile(path, record, wrapping, KeyRing(keys))

    @property
    def newest(self) -> DataKey:
        """The key for new files."""
        return self.ring.keys[-1]

    @property
    def made_at_ms(self) -> int:
        """When the newest key was made."""
        return self._record.made_at_ms

    @property
    def wrapped_by(self) -> bytes:
        """The id of the wrapping key."""
        return self._record.wrapped_by

    @property
    def is_locked(self) -> bool:
        """Whether the wrapping key follows from the cluster's unlock key."""
        return self._record.is_locked

    def renew(self, now_ms: int) -> DataKey:
        """Add a key for new files, and return it once it is durable. Raises `OSError`."""
        key = DataKey.random()
        with self._lock:
            keys = (*self.ring.keys, key)[-MAX_KEYS:]
            self._write(evolve(self._record, made_at_ms=now_ms), self._wrapping, keys)
        return key

    def keep(self, used: Collection[bytes]) -> None:
        """Forget all keys but those with these ids and the newest. Raises `OSError`."""
        with self._lock:
            older = [key for key in self.ring.keys[:-1] if key.id in used]
            if len(older) < len(self.ring.keys) - 1:
                self._write(self._record, self._wrapping, (*older, self.newest))

    def lock(self, wrapping: DataKey, now_ms: int) -> None:
        """Encrypt the data keys with a key that follows from the unlock key.

        This also adds a key for new files, since the disk may still have the file as it was before.
        Raises `OSError`.
        """
        with self._lock:
            record = evolve(self._record, wrapped_by=wrapping.id, is_locked=True, made_at_ms=now_ms)
            self._write(record, wrapping, (*self.ring.keys, DataKey.random())[-MAX_KEYS:])

    def unlock(self, wrapping: DataKey) -> None:
        """Encrypt the data keys with a key that follows from the node's own key. Raises
        `OSError`."""
        with self._lock:
            record = evolve(self._record, wrapped_by=wrapping.id, is_locked=False)
            self._write(record, wrapping, self.ring.keys)

    def _write(self, record: KeyRecord, wrapping: DataKey, keys: tuple[DataKey, ...]) -> None:
        sealed = tuple(wrapping.encrypt(key.secret, _PLACE) for key in keys)
        record = evolve(record, sealed=sealed)
        replace_file(self._path, _encoded(record))
        self._record, self._wrapping, self.ring = record, wrapping, KeyRing(keys)


def read_record(path: Path) -> KeyRecord | None:
    """Return the content of a key file; None if there is no file. Raises `Corrupt`."""
    try:
        with path.open("rb") as file:
            data = file.read(2 * COPY_BYTES)
    except FileNotFoundError:
        return None
    except OSError as error:
        raise Corrupt(f"the key file is unreadable: {error}", where=str(path)) from error
    for at in (0, COPY_BYTES):
        record = _decoded(data[at : at + COPY_BYTES])
        if record is not None:
            return record
    raise Corrupt(
        "both copies of the data keys are damaged, so this node's data cannot be read",
        where=str(path),
        hint="restore this file from a backup; or move its folder away, and the other managers "
        "send this node everything",
    )


def _encoded(record: KeyRecord) -> bytes:
    content = codec.encode(record)
    copy = _HEAD.pack(_MAGIC, len(content), zlib.crc32(content)) + content
    assert len(copy) <= COPY_BYTES, f"{len(record.sealed)} data keys take {len(copy)} bytes"
    return copy.ljust(COPY_BYTES, b"\0") * 2


def _decoded(copy: bytes) -> KeyRecord | None:
    if len(copy) < _HEAD.size:
        return None
    magic, size, crc = _HEAD.unpack_from(copy)
    content = copy[_HEAD.size : _HEAD.size + size]
    if magic != _MAGIC or len(content) != size or zlib.crc32(content) != crc:
        return None
    try:
        return codec.decode(content, KeyRecord, lenient=True)
    except codec.Undecodable:
        return None


# --- encrypting data ------------------------------------------------------------------------------
# Each piece of data is bound to its place. The cipher is XChaCha20-Poly1305. Each piece gets a
# random nonce of 24 bytes, so nonces never have to be counted, and a write that is repeated after a
# crash cannot use one twice.


SECRET_BYTES = crypto_aead_xchacha20poly1305_ietf_KEYBYTES
NONCE_BYTES = crypto_aead_xchacha20poly1305_ietf_NPUBBYTES
ID_BYTES = 8

OVERHEAD_BYTES = NONCE_BYTES + crypto_aead_xchacha20poly1305_ietf_ABYTES
"""How much longer a piece is when it is encrypted."""


_DATA_MAGIC = b"meshdata"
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
        return b"".join((_DATA_MAGIC, self.id, self.encrypt(data, place)))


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
        if not content.startswith(_DATA_MAGIC):
            return content
        start = len(_DATA_MAGIC) + ID_BYTES
        key = self.find(content[len(_DATA_MAGIC) : start])
        if key is None:
            raise Corrupt("its data key is not here")
        return key.decrypt(content[start:], place)


NO_KEYS = KeyRing()


def derived(secret: bytes, purpose: bytes, size: int = SECRET_BYTES) -> bytes:
    """Return `size` bytes that are derived from the secret. Each purpose gives different bytes.

    The secret may have up to 64 bytes, and the purpose up to 16.
    """
    return hashlib.blake2b(key=secret, person=purpose, digest_size=size).digest()
