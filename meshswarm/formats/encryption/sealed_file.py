"""Write and read large encrypted files, block by block.

    head     magic, CRC-32, id of the data key, random id of the file, length; description
    block    CRC-32, nonce, up to 64 KiB of data encrypted, authentication tag

The checksums show damage to somebody without the key. The description is readable without it, too.
Each block is bound to its number and to the file, so blocks cannot be exchanged. Positions and
sizes are those of the data, as if the file was not encrypted. A file that begins in another way is
read as it is.
"""

import io
import os
import struct
import zlib
from pathlib import Path
from typing import BinaryIO, Protocol

from attrs import frozen

from meshswarm.errors import Corrupt
from meshswarm.formats.encryption.key_file import OVERHEAD_BYTES, DataKey, KeyRing

BLOCK_BYTES = 64 << 10

_MAGIC = b"meshseal"
_HEAD = struct.Struct(">8sI8s16sI")
"""Magic number, CRC, id of the key, id of the file, length of the description."""
_UNCHECKED = len(_MAGIC) + 4
_FILE_ID_BYTES = 16

_CRC_BYTES = 4
_EXTRA_BYTES = _CRC_BYTES + OVERHEAD_BYTES
"""How much longer a block is on disk."""

MAX_ABOUT_BYTES = 1 << 20


@frozen
class SealedHead:
    """The beginning of an encrypted file."""

    key_id: bytes
    file_id: bytes
    about: bytes
    """The description."""
    start: int
    """Where the first block begins."""

    def place(self, number: int) -> bytes:
        """Return the place to which this block is bound."""
        return self.file_id + number.to_bytes(8, "big")

    def data_bytes(self, size: int) -> int:
        """Return how much data a file of this size holds."""
        whole, rest = divmod(max(0, size - self.start), _stored_bytes())
        return whole * BLOCK_BYTES + max(0, rest - _EXTRA_BYTES)

    def ends_early(self, size: int) -> bool:
        """Return whether a file of this size ends within a block that has no data yet."""
        return 0 < (size - self.start) % _stored_bytes() <= _EXTRA_BYTES


class Writer(Protocol):
    """Appends to a file."""

    size: int
    """How much data was appended, also before an interruption."""

    def append(self, data: bytes) -> None:
        """Append data. Raises `OSError`."""

    def finish(self) -> None:
        """Write what was held back for a full block."""


class PlainWriter:
    """Appends to a file that is not encrypted."""

    def __init__(self, descriptor: int, size: int = 0) -> None:
        self.size = size
        self._descriptor = descriptor

    def append(self, data: bytes) -> None:
        """Append data."""
        _write_all(self._descriptor, data, self.size)
        self.size += len(data)

    def finish(self) -> None:
        """Do nothing: nothing is held back."""


class SealedWriter:
    """Appends to an encrypted file."""

    def __init__(
        self, descriptor: int, key: DataKey, head: SealedHead, size: int = 0, held: bytes = b""
    ) -> None:
        self.size = size
        self._descriptor = descriptor
        self._key = key
        self._head = head
        self._held = bytearray(held)
        """The end of the data, which does not fill a block yet."""
        self._is_written = True
        """Whether this end is in the file."""

    @staticmethod
    def create(descriptor: int, key: DataKey, about: bytes) -> SealedWriter:
        """Begin a new file. `about` describes it to those who have no key."""
        file_id = os.urandom(_FILE_ID_BYTES)
        head = _HEAD.pack(_MAGIC, 0, key.id, file_id, len(about)) + about
        crc = zlib.crc32(head[_UNCHECKED:]).to_bytes(_CRC_BYTES, "big")
        _write_all(descriptor, _MAGIC + crc + head[_UNCHECKED:], 0)
        return SealedWriter(descriptor, key, SealedHead(key.id, file_id, about, len(head)))

    def append(self, data: bytes) -> None:
        """Append data. Up to one block of it stays in memory."""
        self._held += data
        self.size += len(data)
        self._is_written = False
        while len(self._held) >= BLOCK_BYTES:
            self._write(bytes(self._held[:BLOCK_BYTES]), self.size - len(self._held))
            del self._held[:BLOCK_BYTES]

    def finish(self) -> None:
        """Write the last block, unless it is in the file already."""
        if self._held and not self._is_written:
            self._write(bytes(self._held), self.size - len(self._held))
        self._is_written = True

    def _write(self, block: bytes, position: int) -> None:
        number = position // BLOCK_BYTES
        sealed = self._key.encrypt(block, self._head.place(number))
        stored = zlib.crc32(sealed).to_bytes(_CRC_BYTES, "big") + sealed
        _write_all(self._descriptor, stored, self._head.start + number * _stored_bytes())


def writer(descriptor: int, key: DataKey | None, about: bytes) -> Writer:
    """Return a writer for a new file. It encrypts the data if there is a key."""
    return PlainWriter(descriptor) if key is None else SealedWriter.create(descriptor, key, about)


def resumed(descriptor: int, key: DataKey | None, ring: KeyRing, about: bytes, size: int) -> Writer:
    """Return a writer that continues an interrupted file, which is to have `size` bytes of data.

    If the file cannot be continued, it begins anew.
    """
    there = os.fstat(descriptor).st_size
    head = _read_head(descriptor)
    if head is None and key is None and there <= size:
        return PlainWriter(descriptor, there)
    known = ring.find(head.key_id) if head is not None and key is not None else None
    if head is not None and known is not None and head.about == about:
        has = head.data_bytes(there)
        if has <= size:
            number = has // BLOCK_BYTES
            try:
                held = _decrypted(descriptor, known, head, number) if has % BLOCK_BYTES else b""
            except Corrupt:  # the write of this block was interrupted
                held = b""
            return SealedWriter(descriptor, known, head, number * BLOCK_BYTES + len(held), held)
    os.ftruncate(descriptor, 0)
    return writer(descriptor, key, about)


# --- reading ------------------------------------------------------------------------------------


class _SealedReader(io.RawIOBase):
    """An encrypted file that is open for reading."""

    def __init__(self, file: io.FileIO, name: str, head: SealedHead, key: DataKey) -> None:
        self._file = file
        self._name = name
        self._head = head
        self._key = key
        self._size = head.data_bytes(os.fstat(file.fileno()).st_size)
        self._at = 0
        self._number = -1
        self._block = b""

    def readable(self) -> bool:
        """Return True."""
        return True

    def seekable(self) -> bool:
        """Return True."""
        return True

    def fileno(self) -> int:
        """Return the descriptor of the encrypted file."""
        return self._file.fileno()

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        """Go to a position in the data."""
        self._at = offset + {os.SEEK_SET: 0, os.SEEK_CUR: self._at, os.SEEK_END: self._size}[whence]
        return self._at

    def tell(self) -> int:
        """Return the position in the data."""
        return self._at

    def readinto(self, buffer: bytearray | memoryview) -> int:  # type: ignore[override]
        """Read from one block. Raises `Corrupt` if it is damaged."""
        if self._at >= self._size:
            return 0
        number, offset = divmod(self._at, BLOCK_BYTES)
        if number != self._number:
            self._block, self._number = self._decrypted(number), number
        part = self._block[offset : offset + len(buffer)]
        buffer[: len(part)] = part
        self._at += len(part)
        return len(part)

    def _decrypted(self, number: int) -> bytes:
        try:
            return _decrypted(self._file.fileno(), self._key, self._head, number)
        except Corrupt as error:
            at = number * BLOCK_BYTES
            raise Corrupt(f"{self._name} is damaged at byte {at}: {error.message}") from error

    def close(self) -> None:
        """Close the file."""
        self._file.close()
        super().close()


def open_sealed(path: Path, ring: KeyRing, name: str) -> BinaryIO:
    """Open a file for reading, encrypted or not.

    Raises `Corrupt` if the ring has no key for it, and `OSError`.
    """
    file = io.FileIO(path, "rb")
    try:
        head = _read_head(file.fileno())
        if head is None:
            return io.BufferedReader(file, BLOCK_BYTES)
        if (key := ring.find(head.key_id)) is None:
            raise Corrupt(f"{name} is encrypted with a data key that is not here")
        if head.ends_early(os.fstat(file.fileno()).st_size):
            raise Corrupt(f"{name} is damaged: it is cut short")
        return io.BufferedReader(_SealedReader(file, name, head, key), BLOCK_BYTES)
    except BaseException:
        file.close()
        raise


def size_of(file: BinaryIO) -> int:
    """Return how much data an open file holds, and go to its beginning."""
    size = file.seek(0, os.SEEK_END)
    file.seek(0)
    return size


def read_head(path: Path) -> SealedHead | None:
    """Return the beginning of a file; None if it is not encrypted. Raises `OSError`."""
    with path.open("rb", buffering=0) as file:
        return _read_head(file.fileno())


def check_without_key(path: Path, head: SealedHead) -> None:
    """Raise `Corrupt` if a block of the file is damaged. This needs no key. Raises `OSError`."""
    with path.open("rb", buffering=0) as file:
        file.seek(head.start)
        while stored := file.read(_stored_bytes()):
            _check(stored)


def _decrypted(descriptor: int, key: DataKey, head: SealedHead, number: int) -> bytes:
    """Return the data of a block. Raises `Corrupt`."""
    stored = os.pread(descriptor, _stored_bytes(), head.start + number * _stored_bytes())
    _check(stored)
    return key.decrypt(stored[_CRC_BYTES:], head.place(number))


def _check(stored: bytes) -> None:
    crc = int.from_bytes(stored[:_CRC_BYTES], "big")
    if len(stored) <= _CRC_BYTES or zlib.crc32(memoryview(stored)[_CRC_BYTES:]) != crc:
        raise Corrupt("the checksum is wrong")


def _read_head(descriptor: int) -> SealedHead | None:
    """Return the head at the beginning of a file; None if there is no valid one."""
    fixed = os.pread(descriptor, _HEAD.size, 0)
    if len(fixed) < _HEAD.size:
        return None
    magic, crc, key_id, file_id, size = _HEAD.unpack(fixed)
    if magic != _MAGIC or size > MAX_ABOUT_BYTES:
        return None
    about = os.pread(descriptor, size, _HEAD.size)
    if len(about) < size or zlib.crc32(fixed[_UNCHECKED:] + about) != crc:
        return None
    return SealedHead(key_id, file_id, about, _HEAD.size + size)


def _stored_bytes() -> int:
    """Return the size of a full block on disk."""
    return BLOCK_BYTES + _EXTRA_BYTES


def _write_all(descriptor: int, data: bytes, offset: int) -> None:
    written = 0
    while written < len(data):
        written += os.pwrite(descriptor, data[written:], offset + written)
