"""Read and write snapshot files, which have a checksum and are never incomplete.

A file named `snapshot-INDEX-TERM` contains a magic number, frames (length, compressed bytes), an
empty frame, and the BLAKE2b digest of all of this. The first frame is the header, with the cluster
and the snapshot's position. The other frames are the state in slices, so that neither writer nor
reader needs all of it in memory.

On disk the file is encrypted with a data key of this node (`formats.encryption.sealed_file`),
unless it is of an earlier release. Sizes and positions are those of the file without encryption.

A new file is written under another name and then renamed. Another manager receives it decrypted,
over the encrypted mesh, and writes it with a key of its own as `snapshot-INDEX-TERM.DIGEST.part`.
A file that is damaged, incomplete or from another cluster raises `Corrupt`.
"""

import gc
import hashlib
import re
import struct
import zlib
from collections.abc import Collection, Iterable, Iterator
from functools import partial
from pathlib import Path
from typing import BinaryIO

from attrs import frozen

from meshswarm.cluster.journal.mark import sync_data, sync_directory, sync_file
from meshswarm.errors import Corrupt
from meshswarm.formats import codec
from meshswarm.formats.encryption import sealed_file
from meshswarm.formats.encryption.key_file import NO_KEYS, DataKey, KeyRing
from meshswarm.ids import ClusterId, Index, Term
from meshswarm.pacing.waiting import unhurried
from meshswarm.raft.types import SnapshotMeta

KEPT = 2
"""How many snapshots are kept: the newest, and an older one in case the newest is damaged, as long
as the log reaches back to it."""

SYNC_BYTES = 4 << 20
"""How much is written between two syncs, so that the journal's own sync never waits for an entire
snapshot."""

MAX_FRAME_BYTES = 64 << 20
"""The largest frame, compressed or not. One row always fits, since it came in one log entry."""

WORTH_IT, STORED_AT_ONCE = 0.9, 15
"""If compression leaves more than `WORTH_IT` of a frame, the next `STORED_AT_ONCE` frames are
stored uncompressed. Compressing encrypted secrets and archives takes time and saves nothing."""

SLICES_BETWEEN_FREEZES = 16
"""About 1 MiB of state, with a few thousand rows. The garbage collector needs some milliseconds for
them."""

RENEWAL_SHARE = 0.5
"""The share of one core's time that copying a snapshot for another data key may take."""

DIGEST_BYTES = 32
READ_BYTES = 1 << 20

_MAGIC = b"meshsnp3"
_NAME = re.compile(r"snapshot-(\d{1,19})-(\d{1,19})")
_LENGTH = struct.Struct(">I")


@frozen
class SnapshotName:
    """The name of a snapshot file."""

    index: Index
    term: Term

    def __str__(self) -> str:
        """Return the file's name."""
        return f"snapshot-{self.index}-{self.term}"


@frozen
class Stored:
    """A complete snapshot file: its position, its length, and the checksum at its end."""

    meta: SnapshotMeta
    size: int
    digest: bytes

    @property
    def name(self) -> SnapshotName:
        """The file's name when it is in use."""
        return SnapshotName(self.meta.index, self.meta.term)

    @property
    def part(self) -> str:
        """The file's name while it is being received. After a crash, the transfer continues with
        this file."""
        return f"{self.name}.{self.digest.hex()}.part"


@frozen
class _Header:
    cluster_id: ClusterId
    meta: SnapshotMeta


# --- writing ------------------------------------------------------------------------------------


def write_snapshot(
    directory: Path,
    cluster_id: ClusterId,
    meta: SnapshotMeta,
    slices: Iterable[bytes],
    key: DataKey | None = None,
) -> Stored:
    """Write a state to a snapshot file, encrypted with `key` if there is one.

    The file is durable when this returns. Raises `OSError`.
    """
    path = directory / str(SnapshotName(meta.index, meta.term))
    temporary = path.with_name(f"{path.name}.tmp")
    digest, unsynced = hashlib.blake2b(digest_size=DIGEST_BYTES), 0
    header = header_bytes(cluster_id, meta)
    try:
        with temporary.open("wb", buffering=0) as file:
            out = sealed_file.writer(file.fileno(), key, header)
            for piece in _pieces(header, slices):
                digest.update(piece)
                out.append(piece)
                unsynced += len(piece)
                if unsynced >= SYNC_BYTES:
                    sync_data(file.fileno())
                    unsynced = 0
            out.append(digest.digest())
            out.finish()
            sync_file(file.fileno())
    except OSError:
        temporary.unlink(missing_ok=True)  # it only takes space, which may be what was missing
        raise
    temporary.rename(path)
    sync_directory(directory)
    return Stored(meta, out.size, digest.digest())


def header_bytes(cluster_id: ClusterId, meta: SnapshotMeta) -> bytes:
    """Return the header of a snapshot, which is also the description of its encrypted file."""
    return codec.encode(_Header(cluster_id, meta))


def _pieces(header: bytes, slices: Iterable[bytes]) -> Iterator[bytes]:
    yield _MAGIC + _frame(header)
    stored_next = 0
    for part in slices:
        frame = _frame(part, level=0 if stored_next else 1)
        if stored_next:
            stored_next -= 1
        elif len(frame) > WORTH_IT * len(part):
            stored_next = STORED_AT_ONCE
        yield frame
    yield _LENGTH.pack(0)


def _frame(part: bytes, level: int = 1) -> bytes:
    deflated = zlib.compress(part, level)
    assert len(part) <= MAX_FRAME_BYTES, f"a slice of {len(part)} > {MAX_FRAME_BYTES} bytes"
    return _LENGTH.pack(len(deflated)) + deflated


def renew_snapshot(path: Path, name: SnapshotName, ring: KeyRing, key: DataKey) -> None:
    """Encrypt a snapshot with another data key. Its content, size and checksum stay the same.

    Raises `OSError`, and `Corrupt` if the file is damaged.
    """
    temporary = path.with_name(f"{path.name}.tmp")
    try:
        with (
            sealed_file.open_sealed(path, ring, str(name)) as old,
            temporary.open("wb", buffering=0) as new,
        ):
            about = next(_frames(old, name, path), b"")
            old.seek(0)
            out = sealed_file.writer(new.fileno(), key, about)
            for part in unhurried(iter(partial(old.read, SYNC_BYTES), b""), RENEWAL_SHARE):
                out.append(part)
                sync_data(new.fileno())
            out.finish()
            sync_file(new.fileno())
    except OSError, Corrupt:
        temporary.unlink(missing_ok=True)
        raise
    temporary.rename(path)
    sync_directory(path.parent)


def adopt_part(directory: Path, stored: Stored) -> None:
    """Give a completely received and synced file its final name, durably.

    Repeating this is harmless. The journal does so when it retries a write for which the disk had
    no space.
    """
    try:
        (directory / stored.part).rename(directory / str(stored.name))
    except FileNotFoundError:
        if not (directory / str(stored.name)).exists():
            raise
    sync_directory(directory)


# --- reading ------------------------------------------------------------------------------------


def check_snapshot(
    path: Path, cluster_id: ClusterId | None, name: SnapshotName, ring: KeyRing = NO_KEYS
) -> Stored:
    """Check the file at `path`, and return what it contains.

    If its data key is not in the ring, only the stored blocks are checked, and the digest is empty.
    Raises `Corrupt` if the file is missing or damaged, is not `name`, or is from another cluster.
    """
    try:
        head = sealed_file.read_head(path)
        if head is not None and ring.find(head.key_id) is None:
            sealed_file.check_without_key(path, head)
            size = head.data_bytes(path.stat().st_size)
            return Stored(_meta(head.about, path, cluster_id, name), size, b"")
        with sealed_file.open_sealed(path, ring, str(name)) as file:
            return check_open_snapshot(file, path, cluster_id, name)
    except OSError as error:
        raise Corrupt(f"{name} is unreadable: {error}", where=str(path)) from error


def check_open_snapshot(
    file: BinaryIO, path: Path, cluster_id: ClusterId | None, name: SnapshotName
) -> Stored:
    """Do what `check_snapshot` does for an open file. May also raise `OSError`."""
    size, digest = _checked(file, name, path)
    file.seek(0)
    header = next(_frames(file, name, path), b"")
    return Stored(_meta(header, path, cluster_id, name), size, digest)


def _meta(
    encoded: bytes, path: Path, cluster_id: ClusterId | None, name: SnapshotName
) -> SnapshotMeta:
    """Return the position and members in the header. Raises `Corrupt` if it belongs to another
    file."""
    try:
        header = codec.decode(encoded, _Header)
    except codec.Undecodable as error:
        raise Corrupt(f"{name} is unreadable: {error}", where=str(path)) from error
    meta = header.meta
    if (meta.index, meta.term) != (name.index, name.term):
        found = f"index {meta.index} of term {meta.term}"
        raise Corrupt(f"{name} holds another snapshot: {found}", where=str(path))
    if cluster_id is not None and header.cluster_id != cluster_id:
        raise Corrupt(f"{name} belongs to cluster {header.cluster_id}", where=str(path))
    return meta


def read_slices(path: Path, name: SnapshotName, ring: KeyRing = NO_KEYS) -> Iterator[bytes]:
    """Yield the slices of a file that was checked. Raises `Corrupt` if it has changed since."""
    try:
        with sealed_file.open_sealed(path, ring, str(name)) as file:
            frames = _frames(file, name, path)
            next(frames, None)  # the header
            yield from frames
    except OSError as error:
        raise Corrupt(f"{name} is unreadable: {error}", where=str(path)) from error


def _checked(file: BinaryIO, name: SnapshotName, path: Path) -> tuple[int, bytes]:
    """Return the file's size and checksum. Raises `Corrupt` if the checksum is wrong."""
    size = sealed_file.size_of(file)
    digest, left = hashlib.blake2b(digest_size=DIGEST_BYTES), size - DIGEST_BYTES
    while left > 0 and (data := file.read(min(left, READ_BYTES))):
        digest.update(data)
        left -= len(data)
    stored = file.read()
    if left or stored != digest.digest():
        raise Corrupt(f"{name} is damaged: its checksum is wrong", where=str(path))
    return size, stored


def _frames(file: BinaryIO, name: SnapshotName, path: Path) -> Iterator[bytes]:
    """Yield the decompressed frames. Raises `Corrupt` if one is damaged."""
    if file.read(len(_MAGIC)) != _MAGIC:
        raise Corrupt(f"{name} is not a snapshot of this version", where=str(path))
    while True:
        head = file.read(_LENGTH.size)
        length = _LENGTH.unpack(head)[0] if len(head) == _LENGTH.size else MAX_FRAME_BYTES + 1
        if length == 0:
            return
        deflated = file.read(length) if length <= MAX_FRAME_BYTES else b""
        inflater = zlib.decompressobj()
        try:
            part = inflater.decompress(deflated, MAX_FRAME_BYTES)
        except zlib.error as error:
            raise Corrupt(f"{name} holds a bad frame: {error}", where=str(path)) from error
        if len(deflated) != length or not inflater.eof:
            raise Corrupt(f"{name} holds a frame that is cut short or too long", where=str(path))
        yield part


# --- the directory ------------------------------------------------------------------------------


def list_snapshots(directory: Path) -> tuple[SnapshotName, ...]:
    """Return the snapshot files of a directory, newest first, without checking their contents."""
    matches = (_NAME.fullmatch(path.name) for path in directory.iterdir())
    names = (SnapshotName(Index(int(m[1])), Term(int(m[2]))) for m in matches if m is not None)
    return tuple(sorted(names, key=lambda name: (name.index, name.term), reverse=True))


def prune_snapshots(directory: Path, *, newest: Index, log_first: Index) -> None:
    """Remove the snapshots before `newest`, except for the last one that the log reaches back
    to."""
    older = [name for name in list_snapshots(directory) if name.index < newest]
    fallbacks = [name for name in older if name.index + 1 >= log_first][: KEPT - 1]
    for name in older:
        if name not in fallbacks:
            (directory / str(name)).unlink(missing_ok=True)


def remove_parts(directory: Path, *, but: Collection[str] = ()) -> None:
    """Remove partly received snapshots, except for the files with the names in `but`."""
    for path in directory.glob("snapshot-*.part"):
        if path.name not in but:
            path.unlink(missing_ok=True)


def remove_unfinished(directory: Path, *, newest: Index) -> None:
    """Remove what a crash left behind: half-written files, and files that were never taken into
    use.

    Partly received snapshots stay, because their transfer may continue.
    """
    for path in directory.glob("snapshot-*.tmp"):
        path.unlink()
    for name in list_snapshots(directory):
        if name.index > newest:
            (directory / str(name)).unlink()


def here_to_stay(slices: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the slices, and exclude the objects made from them from garbage collection.

    The garbage collector would inspect the new rows repeatedly, which takes longer than reading
    them and stops every thread. Rows contain no cycles, so they are freed without the collector.
    Real garbage among them then stays in memory, but that is a few kilobytes.
    """
    for number, part in enumerate(slices):
        if number % SLICES_BETWEEN_FREEZES == 0:
            gc.freeze()
        yield part
    gc.freeze()
