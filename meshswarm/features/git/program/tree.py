"""Write the files of a commit from git's raw objects, so that no attribute or filter applies."""

import hashlib
import os
import re
from collections.abc import Iterator, Sequence
from pathlib import Path
from stat import S_IFDIR, S_IFLNK, S_IXUSR
from typing import IO, NamedTuple

from meshswarm.errors import Invalid
from meshswarm.features.git.program.bounded import Failed
from meshswarm.features.git.program.failures import SMALLER, printable

MAX_FILES = 100_000
MAX_BYTES = 1 << 30
MAX_DEPTH, MAX_NAME_BYTES, MAX_PATH_BYTES = 64, 255, 2048
PIECE_BYTES = 256 << 10

SUBMODULE, LFS, CRYPT = b"(submodule)", b"(git-lfs)", b"(git-crypt)"
"""The targets of the dangling links that stand for content which the commit does not have."""

_GITLINK = 0o160000
_RESERVED = (b"", b".", b"..", b".git", SUBMODULE, LFS, CRYPT)
_POINTER = re.compile(rb"version \S+/spec/v1\r?\n(ext-.*\n)*oid sha256:\w{64}\r?\nsize \d+\s*")
_DAMAGED = "an object of the commit is missing or damaged"


class TreeEntry(NamedTuple):
    """A file, link, folder or submodule of a commit."""

    path: bytes
    mode: int
    id: bytes
    size: int

    @property
    def is_blob(self) -> bool:
        """Return whether git has content for the entry."""
        return self.mode not in (S_IFDIR, _GITLINK)


def entries_of(listing: bytes) -> list[TreeEntry]:
    """Read the output of `git ls-tree -rtlz`. Raises `Invalid` for a tree that is odd or large."""
    if listing.count(b"\0") > MAX_FILES:
        raise Invalid(f"the commit has more than {MAX_FILES} files and folders", hint=SMALLER)
    entries, modes = [], {b"": S_IFDIR}
    for line in listing.split(b"\0")[:-1]:
        facts, _, path = line.partition(b"\t")
        mode, _, id_, size = facts.split()
        if size == b"BAD":
            raise Failed(_DAMAGED)
        parent, _, name = path.rpartition(b"/")
        if name.lower() in _RESERVED or path.startswith(b"/") or modes.get(parent) != S_IFDIR:
            raise _refused(path, "is not allowed")
        if path in modes:
            raise _refused(path, "occurs twice")
        if len(name) > MAX_NAME_BYTES or len(path) > MAX_PATH_BYTES or path.count(b"/") > MAX_DEPTH:
            raise _refused(path, "is too long")
        modes[path] = int(mode, 8)
        entries.append(TreeEntry(path, modes[path], id_, 0 if size == b"-" else int(size)))
    if sum(entry.size for entry in entries) > MAX_BYTES:
        raise Invalid(f"the files of the commit have more than {MAX_BYTES >> 20} MiB", hint=SMALLER)
    return entries


def write(entries: Sequence[TreeEntry], into: Path, blobs: IO[bytes]) -> bytes:
    """Fill an empty folder from the output of `git cat-file --batch`, and return the rest of it."""
    folders = [into]
    for entry in entries:
        path = into / os.fsdecode(entry.path)
        if entry.mode == S_IFDIR:
            path.mkdir()
            folders.append(path)
            continue
        if entry.is_blob:
            _write_blob(entry, path, blobs)
        else:
            os.symlink(SUBMODULE, path)
    for path in folders:
        path.chmod(0o755)
    return blobs.read(1)


def _write_blob(entry: TreeEntry, path: Path, blobs: IO[bytes]) -> None:
    if blobs.readline() != b"%s blob %d\n" % (entry.id, entry.size):
        raise Failed(_DAMAGED)
    first = blobs.read(min(entry.size, PIECE_BYTES))
    digest = hashlib.new("sha1" if len(entry.id) == 40 else "sha256", usedforsecurity=False)
    digest.update(b"blob %d\0%s" % (entry.size, first))
    if entry.mode == S_IFLNK:
        if not 0 < entry.size <= MAX_PATH_BYTES or b"\0" in first:
            raise _refused(entry.path, "is a link without a valid target")
        os.symlink(first, path)
    elif entry.size < 1024 and _POINTER.fullmatch(first):
        os.symlink(LFS, path)
    elif first.startswith(b"\0GITCRYPT\0"):
        os.symlink(CRYPT, path)
        for piece in _pieces(blobs, entry.size - len(first)):
            digest.update(piece)
    else:
        with path.open("xb") as file:
            os.fchmod(file.fileno(), 0o755 if entry.mode & S_IXUSR else 0o644)
            for piece in _pieces(blobs, entry.size - file.write(first)):
                digest.update(piece)
                file.write(piece)
    if blobs.read(1) != b"\n" or digest.hexdigest().encode() != entry.id:
        raise Failed(_DAMAGED)


def _pieces(blobs: IO[bytes], left: int) -> Iterator[bytes]:
    while piece := blobs.read(min(left, PIECE_BYTES)):
        left -= len(piece)
        yield piece


def _refused(path: bytes, problem: str) -> Invalid:
    name = printable(path.decode(errors="replace"))
    return Invalid(f"the path {name} in the commit {problem}", hint="push a commit without it")
