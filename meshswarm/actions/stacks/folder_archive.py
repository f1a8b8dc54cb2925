"""Read a large file or folder of the project as a tar archive, piece by piece. All calls block.

The archive is never stored. It is made once for its digest, and again for the upload. If the two
differ, somebody has written to the folder.
"""

import hashlib
import os
import stat
import tarfile
from collections.abc import Container, Generator, Iterator
from contextlib import contextmanager
from pathlib import Path

from meshswarm.errors import Conflict
from meshswarm.model.image import PIECE_BYTES, Blob, ProjectPath
from meshswarm.model.volume import ARCHIVE_ROOT, SINGLE_FILE

_TYPES = {
    stat.S_IFREG: tarfile.REGTYPE,
    stat.S_IFDIR: tarfile.DIRTYPE,
    stat.S_IFLNK: tarfile.SYMTYPE,
    stat.S_IFIFO: tarfile.FIFOTYPE,
}


class FolderArchive:
    """The archive of a path. With `is_exact` it has owners, modes, times and hard links.

    Otherwise it depends only on names, contents and executable bits, as for small files.
    It lacks the files in `withheld`, which are absolute paths without links.
    Methods raise `Conflict` if the path cannot be read whole, or changes meanwhile.
    """

    def __init__(
        self, directory: str, name: ProjectPath, *, is_exact: bool, withheld: Container[str] = ()
    ) -> None:
        self.name, self._is_exact, self._withheld = name, is_exact, withheld
        self.path = Path(directory, name.path).resolve()
        self._pieces = self._cut()
        self._hash, self._offset = hashlib.sha256(), 0

    def close(self) -> None:
        """Close the file that is being read."""
        self._pieces.close()

    def size(self) -> int:
        """Return the bytes in all files, after a check that each can be opened."""
        total = 0
        with self._translated():
            for path, member in self._members():
                if member.isreg():
                    os.close(_open(str(path), os.O_RDONLY))
                    total += member.size
        return total

    @property
    def blob(self) -> Blob:
        """Return digest and size of the archive up to the end of the last `read`."""
        return Blob(f"sha256:{self._hash.hexdigest()}", self._offset)

    def read(self, offset: int, count: int, whole: Blob | None = None) -> list[bytes]:
        """Return up to `count` pieces. At the end, fail unless the archive equals `whole`."""
        if offset < self._offset:
            self.close()
            self._pieces, self._hash, self._offset = self._cut(), hashlib.sha256(), 0
        found: list[bytes] = []
        with self._translated():
            while len(found) < count and (piece := next(self._pieces, b"")):
                self._hash.update(piece)
                if rest := piece[max(0, offset - self._offset) :]:
                    found.append(rest)
                self._offset += len(piece)
        if whole and (len(found) < count or self._offset >= whole.size) and self.blob != whole:
            raise self._changed()
        return found

    def _cut(self) -> Generator[bytes]:
        """Yield the archive in pieces of equal size, but for the last one."""
        waiting = bytearray()
        for part in self._parts():
            waiting += part
            while len(waiting) >= PIECE_BYTES:
                yield bytes(waiting[:PIECE_BYTES])
                del waiting[:PIECE_BYTES]
        if waiting:
            yield bytes(waiting)

    def _parts(self) -> Iterator[bytes]:
        for path, member in self._members():
            yield member.tobuf(tarfile.PAX_FORMAT if member.pax_headers else tarfile.GNU_FORMAT)
            if left := member.size:
                with open(path, "rb", buffering=0, opener=_open) as file:
                    while left and (part := file.read(min(left, PIECE_BYTES))):
                        left -= len(part)
                        yield part
                    if left or file.read(1):
                        raise self._changed()
                yield bytes(-member.size % tarfile.BLOCKSIZE)
        yield bytes(2 * tarfile.BLOCKSIZE)

    def _members(self) -> Iterator[tuple[Path, tarfile.TarInfo]]:
        """Yield each path with its header, a folder before its content."""
        root = tarfile.TarInfo(ARCHIVE_ROOT)
        root.type, root.mode = tarfile.DIRTYPE, 0o755
        waiting, linked = [(self.path, ARCHIVE_ROOT)], dict[tuple[int, int], str]()
        # The stack's name gives equal files of two stacks different digests, and so owners.
        comment = {"comment": self.name.stack}
        if not self.path.is_dir():
            root.pax_headers, waiting = comment, [(self.path, f"{ARCHIVE_ROOT}/{SINGLE_FILE}")]
            yield self.path, root
        while waiting:
            path, name = waiting.pop()
            if str(path) in self._withheld:
                continue
            found = path.lstat()
            if stat.S_ISSOCK(found.st_mode) and self._is_exact:
                continue  # the program that listens there makes a new one
            member = self._member(path, name, found)
            if name == ARCHIVE_ROOT:
                member.pax_headers = comment
            if member.isdir():
                waiting += (
                    (child, f"{name}/{child.name}") for child in sorted(path.iterdir())[::-1]
                )
            elif member.isreg() and found.st_nlink > 1 and self._is_exact:
                first = linked.setdefault((found.st_dev, found.st_ino), name)
                if first != name:
                    member.type, member.linkname, member.size = tarfile.LNKTYPE, first, 0
            yield path, member

    def _member(self, path: Path, name: str, found: os.stat_result) -> tarfile.TarInfo:
        member, kind = tarfile.TarInfo(name), _TYPES.get(stat.S_IFMT(found.st_mode))
        if kind is None or (kind == tarfile.FIFOTYPE and not self._is_exact):
            raise Conflict(
                f"{self.name} has {str(path)!r}, which is neither file nor folder",
                hint="remove that, or write the absolute path that the folder has on the nodes",
            )
        member.type = kind
        member.size = found.st_size if member.isreg() else 0
        member.linkname = os.readlink(path) if member.issym() else ""
        if self._is_exact:
            member.mode, member.mtime = stat.S_IMODE(found.st_mode), int(found.st_mtime)
            member.uid, member.gid = found.st_uid, found.st_gid
        elif member.isdir():
            member.mode = 0o755
        else:
            member.mode = 0o555 if found.st_mode & stat.S_IXUSR else 0o444
        return member

    def _changed(self) -> Conflict:
        return Conflict(
            f"{self.name} changed while it was read",
            hint="stop the program that writes to it, and deploy again",
        )

    @contextmanager
    def _translated(self) -> Iterator[None]:
        try:
            yield
        except FileNotFoundError as error:
            raise self._changed() from error
        except OSError as error:
            is_denied = isinstance(error, PermissionError)
            raise Conflict(
                f"{self.name} cannot be read whole: {error}",
                hint="deploy as a user who may read all of it, for example with `sudo -E`"
                if is_denied
                else "repair or remove that file, and deploy again",
            ) from error


def _open(path: str, flags: int) -> int:
    """Open a file, but neither follow a link nor wait for a pipe that has taken its place."""
    return os.open(path, flags | os.O_NOFOLLOW | os.O_NONBLOCK)
