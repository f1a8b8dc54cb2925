"""Encrypt secrets, so that the log, snapshots and clients' copies do not reveal them.

There is one key for all secrets, created with the first one. The state contains copies of the key,
each encrypted for one manager's CURVE key (a NaCl sealed box), which exists only in that manager's
key file. So a journal, snapshot or backup reveals no secret without one of these key files.

Contents are encrypted with XChaCha20-Poly1305 and bound to their names. Equal contents are
recognised by a keyed digest, so nobody can use the digest to guess contents.

*Invariant:* Decrypted content leaves this module only for a node with a task that uses it. The key
leaves it only encrypted, for a manager or a backup.
"""

import asyncio
import hashlib
import logging
import os
from collections.abc import Awaitable, Callable

import nacl.exceptions
from attrs import field, frozen
from nacl.public import PrivateKey, PublicKey, SealedBox
from nacl.secret import Aead

from meshswarm.errors import Conflict, Corrupt, Invalid, MeshswarmError, Unavailable
from meshswarm.ids import NodeId, digest_id
from meshswarm.mesh import keys
from meshswarm.mesh.keys import KeyPair
from meshswarm.mesh.peers import Peer
from meshswarm.model.alert import SEALED_RECEIVER
from meshswarm.model.backup import SEALED_REPOSITORY
from meshswarm.model.docker_objects import SEALED_TOKEN
from meshswarm.model.entry import SEALED_ACCOUNT, SEALED_CERTIFICATE
from meshswarm.model.file import Config, FileKind, KeptFile, Secret, SecretsKey
from meshswarm.model.git import SEALED_LOGIN
from meshswarm.model.registry import SEALED_PREFIX
from meshswarm.store.commands import Command, PutSecretsKey
from meshswarm.store.handlers.files import MAX_SECRET_BYTES
from meshswarm.store.outcome import Outcome
from meshswarm.store.view import View

log = logging.getLogger("meshswarm.vault")

SHARE_INTERVAL_S = 10.0
"""How often the leader checks whether every manager has a copy of the key."""


@frozen(kw_only=True)
class Sealed:
    """A secret's content as the state contains it, encrypted."""

    sealed: bytes = field(repr=False)
    digest: bytes
    key_id: str


@frozen
class _Keys:
    """The keys that are derived from the one key for secrets."""

    content: bytes = field(repr=False)
    digest: bytes = field(repr=False)

    @staticmethod
    def of(key: bytes) -> _Keys:
        content, digest = (
            hashlib.blake2b(key=key, person=what, digest_size=32).digest()
            for what in (b"content", b"digest")
        )
        return _Keys(content, digest)


class SecretEncryption:
    """Encrypts and decrypts secrets on a manager.

    `read` returns a view with everything acknowledged before the call.
    """

    def __init__(
        self,
        pair: KeyPair,
        managers: Callable[[], tuple[Peer, ...]],
        view: Callable[[], View],
        read: Callable[[], Awaitable[View]],
        propose: Callable[[Command], Awaitable[Outcome]],
        leads: Callable[[], bool],
    ) -> None:
        self._me = pair.id
        self._box = SealedBox(PrivateKey(keys.raw(pair.secret)))
        self._managers = managers
        self._view = view
        self._read = read
        self._propose = propose
        self._leads = leads
        self._known: dict[str, _Keys] = {}

    async def run(self) -> None:
        """Give every manager a copy of the key.

        Followers do that too, a little later, since a new manager may lead before it has the key.
        """
        while True:
            await asyncio.sleep(SHARE_INTERVAL_S * (1 if self._leads() else 1.5))
            try:
                await self.share()
            except MeshswarmError as error:  # the next round tries again
                log.warning("cannot share the key for secrets: %s", error.message)

    async def share(self) -> None:
        """Encrypt the key for managers without a copy. Raises the error if the command is
        refused."""
        for row in self._view().secrets_keys.values():
            lacking = [peer for peer in self._managers() if peer.id not in row.sealed_for]
            if lacking and self._me in row.sealed_for:
                log.info(
                    "encrypting the key for secrets for %s", ", ".join(p.name for p in lacking)
                )
                sealed_for = _sealed_for(self._opened_key(row), lacking)
                await self._propose(PutSecretsKey(key_id=row.id, sealed_for=sealed_for))

    async def seal(self, name: str, content: bytes) -> Sealed:
        """Encrypt a secret's content. The first secret of a cluster creates the key.

        :raises Invalid: if the content is too large.
        :raises Unavailable: without a quorum, or if this manager has no copy of the key.
        """
        if len(content) > MAX_SECRET_BYTES:
            raise Invalid(
                f"secret {name} has {len(content)} bytes; the limit is {MAX_SECRET_BYTES}"
            )
        row = await self._present_key()
        made = self._keys(row)
        digest = hashlib.blake2b(key=made.digest, digest_size=16)
        for part in (name.encode(), content):
            digest.update(len(part).to_bytes(8, "big") + part)
        return Sealed(
            sealed=bytes(Aead(made.content).encrypt(content, name.encode())),
            digest=digest.digest(),
            key_id=row.id,
        )

    def opened(self, row: Config | Secret | KeptFile) -> bytes:
        """Return the decrypted content of a config or secret.

        :raises Unavailable: if this manager has no copy of the key.
        :raises Corrupt: if the stored content was not encrypted with this key and name.
        """
        if isinstance(row, Config) or (isinstance(row, KeptFile) and row.kind is FileKind.CONFIG):
            return row.data
        # Clients can read sealed logins and private keys, and could store a copy as a secret.
        prefixes = (SEALED_PREFIX, SEALED_CERTIFICATE, SEALED_RECEIVER)
        names = (SEALED_ACCOUNT, SEALED_TOKEN, SEALED_REPOSITORY, SEALED_LOGIN)
        if row.name in names or row.name.startswith(prefixes):
            raise Invalid(f"the name of secret {row.name!r} is reserved")
        sealed = row.sealed if isinstance(row, Secret) else row.data
        return self.unsealed(row.name, sealed, row.key_id)

    def unsealed(self, name: str, sealed: bytes, key_id: str) -> bytes:
        """Return the content that `seal` has encrypted for this name. Raises as `opened` does."""
        key = self._view().secrets_keys.get(key_id)
        if key is None:
            raise Corrupt(f"secret {name} is encrypted with a key that the cluster has lost")
        try:
            return Aead(self._keys(key).content).decrypt(sealed, name.encode())
        except (nacl.exceptions.CryptoError, ValueError) as error:
            raise Corrupt(f"secret {name} cannot be decrypted: its content is damaged") from error

    async def derived(self, purpose: bytes) -> bytes:
        """Return a key of 32 bytes for this purpose, the same on every manager.

        It reveals nothing about the key for secrets. Only its first use in a cluster needs a
        quorum. Raises `Unavailable` as `seal` does.
        """
        row = next(iter(self._view().secrets_keys.values()), None) or await self._present_key()
        return hashlib.blake2b(key=self._opened_key(row), person=purpose, digest_size=32).digest()

    def copies_for(self, public_key: bytes, view: View) -> dict[str, bytes]:
        """Return the cluster's key for secrets by id, encrypted for a backup's public key (32
        bytes); empty without secrets.

        :raises Invalid: if this is not a public key.
        :raises Unavailable: if this manager has no copy of the key.
        """
        try:
            box = SealedBox(PublicKey(public_key))
        except (nacl.exceptions.CryptoError, ValueError, TypeError) as error:
            raise Invalid(f"not a public key: {error}") from error
        return {row.id: box.encrypt(self._opened_key(row)) for row in view.secrets_keys.values()}

    async def _present_key(self) -> SecretsKey:
        view = await self._read()
        if not view.secrets_keys:
            key = os.urandom(Aead.KEY_SIZE)
            made = PutSecretsKey(
                key_id=digest_id("secrets key", key), sealed_for=_sealed_for(key, self._managers())
            )
            try:
                await self._propose(made)
            except Conflict:
                log.info("another manager created the key for secrets first")
            view = await self._read()
        return next(iter(view.secrets_keys.values()))

    def _keys(self, row: SecretsKey) -> _Keys:
        if row.id not in self._known:
            self._known[row.id] = _Keys.of(self._opened_key(row))
        return self._known[row.id]

    def _opened_key(self, row: SecretsKey) -> bytes:
        copy = row.sealed_for.get(self._me)
        if copy is None:
            raise Unavailable("this manager has no copy of the key for secrets yet")
        try:
            return self._box.decrypt(copy)
        except (nacl.exceptions.CryptoError, ValueError) as error:
            raise Corrupt("this manager's copy of the key for secrets is damaged") from error


def _sealed_for(key: bytes, managers: list[Peer] | tuple[Peer, ...]) -> dict[NodeId, bytes]:
    return {
        peer.id: SealedBox(PublicKey(keys.raw(peer.public_key))).encrypt(key) for peer in managers
    }
