"""Write, read and restore backups: encrypted files with a cluster's whole state at one log index.

    magic     8 bytes
    lock      length, then `keys.Lock` as CBOR: how the keys follow from the secret
    nonce     24 bytes
    frames    length, then encrypted: `Contents`, the state in slices (deflated), and `Ending`

The frames are one stream of libsodium (`crypto_secretstream_xchacha20poly1305`): a frame that is
changed, missing, repeated or in another place does not decrypt, and only the last one is marked as
the end. The authentication of the first frame also covers everything before it.
"""

import hashlib
import struct
import zlib
from collections.abc import Iterator, Mapping, Sequence
from typing import BinaryIO

from attrs import Factory, frozen
from nacl.bindings import crypto_secretstream as sodium
from nacl.exceptions import CryptoError
lazy from nacl.public import PublicKey, SealedBox

from meshswarm.cluster.consensus.state_hash import DIGEST_BYTES
from meshswarm.errors import Corrupt, Invalid
from meshswarm.features.backup.keys import BackupSecret, Keys, Lock, keys_of
from meshswarm.formats import codec
from meshswarm.ids import ClusterId, Index, Term
lazy from meshswarm.cluster.journal.journal import Journal, JournalWrite
lazy from meshswarm.cluster.manager_node import Identity
lazy from meshswarm.cluster.members.recovery import written
lazy from meshswarm.cluster.snapshots.files import write_snapshot
lazy from meshswarm.mesh.keys import raw
lazy from meshswarm.model.member import MemberRole
lazy from meshswarm.pacing import wall_clock
lazy from meshswarm.raft.types import ConfState, Entry, HardState, SnapshotMeta
lazy from meshswarm.store.commands import encode_command
lazy from meshswarm.store.log_entry import LogEntry
lazy from meshswarm.store.topics.members import BeginAnew, NewMember

MAGIC = b"meshbak1"

FRAME_BYTES_MAX = 64 << 20
"""The largest frame, deflated or not. One row always fits, since it came in one log entry."""

LOCK_BYTES_MAX = 1024

_LENGTH = struct.Struct(">I")
_MESSAGE = sodium.crypto_secretstream_xchacha20poly1305_TAG_MESSAGE
_FINAL = sodium.crypto_secretstream_xchacha20poly1305_TAG_FINAL
_NONCE_BYTES = sodium.crypto_secretstream_xchacha20poly1305_HEADERBYTES
_MORE_BYTES = sodium.crypto_secretstream_xchacha20poly1305_ABYTES


@frozen(kw_only=True)
class Contents:
    """The origin of a backup: its cluster, log index and time."""

    cluster_id: ClusterId
    index: Index
    term: Term
    at_ms: int
    """When the backup began, by the clock of the manager that sent it."""
    manager: str
    """The name of that manager."""
    version: str
    """The version of meshswarm that the manager ran."""
    cluster_name: str = ""
    secrets_keys: Mapping[str, bytes] = Factory(dict)
    """The cluster's key for secrets by id, encrypted for the backup's key pair; empty if the
    cluster has no secrets."""


@frozen(kw_only=True)
class Ending:
    """The totals with which a reader compares what it has read."""

    slices: int
    fingerprint: bytes
    """The hash of all slices of the state."""


class BackupWriter:
    """Writes a backup to an open file: `add` each slice, then `end`. All of it raises `OSError`.

    Flushing and syncing the file is the caller's task.
    """

    def __init__(self, out: BinaryIO, lock: Lock, keys: Keys, contents: Contents) -> None:
        described = codec.encode(lock)
        start = MAGIC + _LENGTH.pack(len(described)) + described
        self._out = out
        self._state = sodium.crypto_secretstream_xchacha20poly1305_state()
        self._digest = hashlib.blake2b(digest_size=DIGEST_BYTES)
        self._count = 0
        nonce = sodium.crypto_secretstream_xchacha20poly1305_init_push(self._state, keys.content)
        out.write(start + nonce)
        self.size = len(start) + len(nonce)
        """The number of bytes written."""
        self._write(codec.encode(contents), start)

    def add(self, part: bytes) -> None:
        """Write the next slice of the state, as `view_encoding.view_slices` yields it."""
        self._digest.update(part)
        self._count += 1
        self._write(zlib.compress(part, 1))

    def end(self) -> Ending:
        """Write the end, without which the backup counts as damaged."""
        ending = Ending(slices=self._count, fingerprint=self._digest.digest())
        self._write(codec.encode(ending), tag=_FINAL)
        return ending

    def _write(self, part: bytes, about: bytes | None = None, tag: int = _MESSAGE) -> None:
        sealed = sodium.crypto_secretstream_xchacha20poly1305_push(self._state, part, about, tag)
        self._out.write(_LENGTH.pack(len(sealed)) + sealed)
        self.size += _LENGTH.size + len(sealed)


class BackupReader:
    """An open backup. Read all of `slices`; only then is the file known to be whole.

    :raises Invalid: if the file is not a backup.
    :raises Denied: if `secret` is not the one with which it was made.
    :raises Corrupt: if it is damaged.
    """

    def __init__(self, file: BinaryIO, secret: BackupSecret) -> None:
        start = file.read(len(MAGIC) + _LENGTH.size)
        if start[: len(MAGIC)] != MAGIC:
            raise Invalid("this is not a backup of a cluster")
        size = _LENGTH.unpack(start[len(MAGIC) :])[0] if len(start) == 12 else LOCK_BYTES_MAX + 1
        described = file.read(size) if size <= LOCK_BYTES_MAX else b""
        nonce = file.read(_NONCE_BYTES)
        if len(described) != size or len(nonce) != _NONCE_BYTES:
            raise _damaged("its beginning is cut short")
        self._file = file
        self._state = sodium.crypto_secretstream_xchacha20poly1305_state()
        self.keys = keys_of(secret, _decoded(described, Lock))
        sodium.crypto_secretstream_xchacha20poly1305_init_pull(
            self._state, nonce, self.keys.content
        )
        self.contents = _decoded(self._frame(start + described)[0], Contents)
        self.ending: Ending | None = None
        """The writer's counts; None until everything has been read and compared."""

    def slices(self) -> Iterator[bytes]:
        """Yield the slices of the state, then compare count and fingerprint. Raises `Corrupt`."""
        digest, count = hashlib.blake2b(digest_size=DIGEST_BYTES), 0
        while True:
            frame, is_last = self._frame()
            if is_last:
                break
            part = _inflated(frame)
            digest.update(part)
            count += 1
            yield part
        ending = _decoded(frame, Ending)
        if (ending.slices, ending.fingerprint) != (count, digest.digest()):
            raise _damaged("its state has another fingerprint than at the source")
        if self._file.read(1):
            raise _damaged("there is something after its end")
        self.ending = ending

    def _frame(self, about: bytes | None = None) -> tuple[bytes, bool]:
        """Return the next frame, and whether it is the last one."""
        head = self._file.read(_LENGTH.size)
        size = _LENGTH.unpack(head)[0] if len(head) == _LENGTH.size else 0
        if not _MORE_BYTES <= size <= FRAME_BYTES_MAX + _MORE_BYTES:
            raise _damaged("it is cut short" if not size else "a frame has an impossible length")
        sealed = self._file.read(size)
        if len(sealed) != size:
            raise _damaged("it is cut short")
        try:
            frame, tag = sodium.crypto_secretstream_xchacha20poly1305_pull(
                self._state, sealed, about
            )
        except (CryptoError, ValueError) as error:
            raise _damaged("a part of it was changed") from error
        return frame, tag == _FINAL


def _decoded[T](data: bytes, kind: type[T]) -> T:
    try:
        return codec.decode(data, kind, lenient=True)
    except codec.Undecodable as error:
        raise _damaged(error.message) from error


def _inflated(frame: bytes) -> bytes:
    inflater = zlib.decompressobj()
    try:
        part = inflater.decompress(frame, FRAME_BYTES_MAX)
    except zlib.error as error:
        raise _damaged(f"a slice cannot be unpacked: {error}") from error
    if not inflater.eof:
        raise _damaged("a slice is too large")
    return part


def _damaged(how: str) -> Corrupt:
    return Corrupt(f"the backup is damaged: {how}")


# --- making the log of a new cluster's first manager from a backup --------------------------------
# The log begins with a snapshot that has exactly the state in the backup. One entry follows, which
# gives up the old cluster's nodes (`store.handlers.cluster`). The new manager is the only voter.


async def restore(
    journal: Journal,
    reader: BackupReader,
    slices: Sequence[bytes],
    identity: Identity,
    public_key: bytes,
    address: str,
) -> None:
    """Fill a new journal with the state in `slices`, which `reader` has read to the end.

    `public_key` and `address` are those of the new manager. Raises the error of a disk that fails.
    """
    assert reader.ending is not None, "a backup is restored only once it was checked"
    contents = reader.contents
    meta = SnapshotMeta(contents.index, contents.term, ConfState((identity.node_id,)))
    stored = write_snapshot(journal.directory, identity.cluster_id, meta, slices, journal.key)
    box = SealedBox(PublicKey(raw(public_key)))
    begin = BeginAnew(
        always_holds=True,
        manager=NewMember(
            id=identity.node_id,
            name=identity.name,
            role=MemberRole.MANAGER,
            public_key=public_key,
            address=address,
        ),
        secrets_keys={
            key_id: box.encrypt(reader.keys.opened(sealed))
            for key_id, sealed in contents.secrets_keys.items()
        },
    )
    entry = LogEntry(
        at_ms=wall_clock.now_ms(),
        by=identity.name,
        request=None,
        command=encode_command(begin),
    )
    term, index = Term(contents.term + 1), Index(contents.index + 1)
    await written(
        journal,
        JournalWrite(
            token=1,
            snapshot=stored,
            entries=(Entry(index, term, entry.encoded()),),
            hard_state=HardState(term=term, vote=identity.node_id, commit=index),
        ),
    )
