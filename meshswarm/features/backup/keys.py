"""Derive the keys of a backup from a passphrase or from the content of a key file.

Every backup has its own salt, and so its own keys: one encrypts the file, and a key pair receives
the cluster's key for secrets from a manager. The client that writes a backup never sees that key.
"""

import hashlib
import hmac
import os

from attrs import evolve, field, frozen
from nacl import pwhash
from nacl.exceptions import CryptoError
from nacl.public import PrivateKey, SealedBox

from meshswarm.errors import Corrupt, Denied, Invalid

SALT_BYTES = pwhash.argon2id.SALTBYTES

KEY_FILE_BYTES_MIN = 32
"""Shorter files are refused: they may contain a passphrase, which could be guessed quickly."""

KEY_FILE_BYTES_MAX = 4096

PASSPHRASE_BYTES_MAX = 4096

OPERATIONS_MAX = 16
MEMORY_BYTES_MAX = 1 << 30
"""The most memory that a backup may demand for checking a passphrase. A damaged or forged file
could otherwise demand any amount."""


@frozen
class Effort:
    """The cost of checking one passphrase (argon2id, RFC 9106). It slows down guessing."""

    operations: int = pwhash.argon2id.OPSLIMIT_MODERATE
    memory_bytes: int = pwhash.argon2id.MEMLIMIT_MODERATE


@frozen(kw_only=True)
class BackupSecret:
    """The secret that opens a backup: a passphrase, or the content of a key file."""

    content: bytes = field(repr=False)
    is_passphrase: bool

    @staticmethod
    def passphrase(content: bytes) -> BackupSecret:
        """Return a passphrase. Raises `Invalid` if it is empty or too long."""
        if not 0 < len(content) <= PASSPHRASE_BYTES_MAX:
            raise Invalid(f"a passphrase has 1 to {PASSPHRASE_BYTES_MAX} bytes, not {len(content)}")
        return BackupSecret(content=content, is_passphrase=True)

    @staticmethod
    def key_file(content: bytes) -> BackupSecret:
        """Return the key in a key file. Raises `Invalid` if the file is too short or too long."""
        if not KEY_FILE_BYTES_MIN <= len(content) <= KEY_FILE_BYTES_MAX:
            raise Invalid(
                f"a key file has {KEY_FILE_BYTES_MIN} to {KEY_FILE_BYTES_MAX} bytes, not "
                f"{len(content)}",
                hint="make one with `head -c 32 /dev/urandom > backup.key`",
            )
        return BackupSecret(content=content, is_passphrase=False)


@frozen(kw_only=True)
class Lock:
    """The public values from which a secret gives the keys of one backup.

    They are not encrypted.
    """

    salt: bytes
    check: bytes
    """Shows whether a secret is the right one."""
    operations: int = 0
    """0 for a key file."""
    memory_bytes: int = 0


@frozen
class Keys:
    """The keys of one backup."""

    content: bytes = field(repr=False)
    """Encrypts the file."""
    private: bytes = field(repr=False)
    """Opens the copy of the cluster's key for secrets."""

    @property
    def public(self) -> bytes:
        """The key for which a manager encrypts the cluster's key for secrets."""
        return bytes(PrivateKey(self.private).public_key)

    def opened(self, sealed: bytes) -> bytes:
        """Decrypt what a manager has encrypted for this backup. Raises `Corrupt`."""
        try:
            return SealedBox(PrivateKey(self.private)).decrypt(sealed)
        except (CryptoError, ValueError) as error:
            raise Corrupt("the key for secrets was not encrypted for this backup") from error


def new_keys(secret: BackupSecret, effort: Effort = Effort()) -> tuple[Lock, Keys]:
    """Return the keys of a new backup, and the lock with which it begins."""
    lock = Lock(salt=os.urandom(SALT_BYTES), check=b"")
    if secret.is_passphrase:
        lock = evolve(lock, operations=effort.operations, memory_bytes=effort.memory_bytes)
    root = _root(secret, lock)
    return evolve(lock, check=_derived(root, b"check")), _keys(root)


def keys_of(secret: BackupSecret, lock: Lock) -> Keys:
    """Return the keys of a present backup.

    :raises Denied: if the secret is wrong.
    :raises Corrupt: if the lock cannot be one that `new_keys` has made.
    """
    needs_passphrase = lock.operations > 0
    if needs_passphrase is not secret.is_passphrase:
        needed, option = ("a passphrase", "--passphrase-file FILE")
        if not needs_passphrase:
            needed, option = ("a key file", "--key-file FILE")
        raise Denied(f"this backup is opened with {needed}", hint=option)
    root = _root(secret, lock)
    if not hmac.compare_digest(_derived(root, b"check"), lock.check):
        named = "passphrase" if secret.is_passphrase else "key file"
        raise Denied(f"this backup was made with another {named}")
    return _keys(root)


def _root(secret: BackupSecret, lock: Lock) -> bytes:
    """Return the key from which the others are derived. Raises `Corrupt` if the lock is damaged."""
    if len(lock.salt) != SALT_BYTES:
        raise Corrupt("the backup is damaged: it begins with a wrong salt")
    if not secret.is_passphrase:
        return hashlib.blake2b(secret.content, salt=lock.salt, digest_size=32).digest()
    if not (lock.operations <= OPERATIONS_MAX and 0 < lock.memory_bytes <= MEMORY_BYTES_MAX):
        raise Corrupt("the backup is damaged: opening it would take too much memory or time")
    operations, memory_bytes = lock.operations, lock.memory_bytes
    try:
        return pwhash.argon2id.kdf(32, secret.content, lock.salt, operations, memory_bytes)
    except (CryptoError, ValueError, TypeError) as error:
        raise Corrupt(f"the backup is damaged: {error}") from error


def _keys(root: bytes) -> Keys:
    return Keys(_derived(root, b"content"), _derived(root, b"key pair"))


def _derived(root: bytes, purpose: bytes) -> bytes:
    return hashlib.blake2b(key=root, person=purpose, digest_size=32).digest()
