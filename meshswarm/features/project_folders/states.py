"""Describe a file, folder or link by a short text, its *state*. The empty text means nothing.

A state is a letter and a digest. It has no time, owner or mode besides the executable bit, because
those differ between two checkouts of the same project.
"""

import hashlib
import stat
from typing import IO

FILE, EXECUTABLE, DATABASE, LINK, FOLDER, SPECIAL = "f", "x", "q", "l", "d", "?"
"""The first letters of states. `DATABASE` is a file of SQLite or Redis."""

UNSEEN = FILE
"""The state of a file whose content nobody knows. It equals no other one."""

_DATABASE_HEADERS = (b"SQLite format 3\0", b"REDIS00")
_DIGEST_CHARACTERS = 24
_PIECE_BYTES = 1 << 20


def is_file(state: str) -> bool:
    """Return whether the state is that of a regular file."""
    return state.startswith((FILE, EXECUTABLE, DATABASE))


def is_same(state: str, other: str) -> bool:
    """Return whether two states have the same content, whatever their executable bits are."""
    return state[1:] == other[1:] if is_file(state) and is_file(other) else state == other


def state_of_file(file: IO[bytes], mode: int) -> str:
    """Read a file to its end, and return its state."""
    piece = file.read(_PIECE_BYTES)
    kind = EXECUTABLE if mode & stat.S_IXUSR else FILE
    kind, digest = DATABASE if piece.startswith(_DATABASE_HEADERS) else kind, hashlib.sha256()
    while piece:
        digest.update(piece)
        piece = file.read(_PIECE_BYTES)
    return kind + digest.hexdigest()[:_DIGEST_CHARACTERS]


def state_of_link(target: str) -> str:
    """Return the state of a link with this target."""
    digest = hashlib.sha256(target.encode(errors="surrogateescape"))
    return LINK + digest.hexdigest()[:_DIGEST_CHARACTERS]
