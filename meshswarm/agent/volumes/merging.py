"""Move the files of one folder into another one, and replace nothing. All functions block.

Tasks may be using the other folder. So each entry arrives in one step, and no link is followed.
"""

import errno
import os
import stat
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from functools import partial
from itertools import count
from pathlib import Path

from attrs import Factory, define

from meshswarm.agent.volumes import folders

JOURNALS = ("-wal", "-shm", "-journal")
"""The endings of SQLite's further files. Beside another database, they would destroy it."""

MAX_DEPTH = 100
"""How many levels of folders are merged. Deeper ones are kept side by side, like files."""

MAX_STEM_BYTES, MAX_SUFFIX_BYTES, MAX_ORIGIN = 128, 32, 64
"""The parts of a new name, which must fit into 255 bytes with a number and a journal's ending."""

MOST_NAMED = 3

PIECE_BYTES = 1 << 20


@define
class Merged:
    """The entries that got a new name, because theirs was taken by other content."""

    renamed: int = 0
    examples: list[str] = Factory(list)


def merge(folder: Path, part: Path, origin: str, progress: Callable[[int], None]) -> Merged:
    """Move all that `folder` lacks out of `part`, which is on the same file system.

    Of two different entries with one path, that of `part` gets `.from-ORIGIN` before its extension.
    A repetition with a new copy of `part` adds nothing. `progress` gets the bytes compared.
    """
    merger = _Merger(origin[:MAX_ORIGIN], progress)
    with _opened(folder) as target:
        merger.merge(target, part, Path())
    folders.sync(folder)
    return merger.result


class _Merger:
    def __init__(self, origin: str, progress: Callable[[int], None]) -> None:
        self._origin, self._progress = origin, progress
        self.result = Merged()

    def merge(self, target: Path, source: Path, path: Path) -> None:
        names = {entry.name for entry in source.iterdir()}
        mains = (name for name in names if not name.endswith(JOURNALS) and _is_file(source / name))
        journals = names & {name + end for name in mains for end in JOURNALS}
        for name in sorted(names - journals):
            are_folders = _is_folder(source / name) and _is_folder(target / name)
            if are_folders and len(path.parts) < MAX_DEPTH:
                with _opened(target / name) as inner:
                    self.merge(inner, source / name, path / name)
                continue
            ends = ["", *(end for end in JOURNALS if name + end in journals)]
            new = next(x for x in self._names(name) if self._place(target, x, source, name, ends))
            if new != name:
                self.result.renamed += 1
                self.result.examples += [str(path / new)][: MOST_NAMED - len(self.result.examples)]

    def _names(self, name: str) -> Iterator[str]:
        """Yield the name, and then its substitutes."""
        yield name
        stem, suffix = os.fsencode(Path(name).stem), os.fsencode(Path(name).suffix)
        start, end = os.fsdecode(stem[:MAX_STEM_BYTES]), os.fsdecode(suffix[:MAX_SUFFIX_BYTES])
        for number in count(1):
            yield f"{start}.from-{self._origin}{f'-{number}' if number > 1 else ''}{end}"

    def _place(self, target: Path, new: str, source: Path, name: str, ends: Sequence[str]) -> bool:
        """Give the target the entry and its journals as `new`; return False if that is taken."""
        taken = [end for end in ("", *JOURNALS) if _exists(target / (new + end))]
        if "" in taken:
            return all(self._is_same(source / (name + x), target / (new + x)) for x in ends)
        if taken and _is_file(source / name):
            return False
        if len(ends) == 1:
            return _move(source / name, target / new)
        # The journals come first, so that no program opens the database without them.
        for end in reversed(ends):
            folders.rename(source / (name + end), target / (new + end), folders.RENAME_NOREPLACE)
        return True

    def _is_same(self, ours: Path, theirs: Path) -> bool:
        with suppress(FileNotFoundError):
            first, second = ours.lstat(), theirs.lstat()
            if stat.S_IFMT(first.st_mode) != stat.S_IFMT(second.st_mode):
                return False
            if stat.S_ISLNK(first.st_mode):
                return ours.readlink() == theirs.readlink()
            if stat.S_ISREG(first.st_mode):
                return first.st_size == second.st_size and self._has_same_bytes(ours, theirs)
            return not stat.S_ISDIR(first.st_mode) and first.st_rdev == second.st_rdev
        return False

    def _has_same_bytes(self, ours: Path, theirs: Path) -> bool:
        with _opened(theirs, is_folder=False) as pinned:
            if not pinned.is_file():
                return False
            with ours.open("rb") as first, pinned.open("rb") as second:
                for piece in iter(partial(first.read, PIECE_BYTES), b""):
                    self._progress(len(piece))
                    if piece != second.read(PIECE_BYTES):
                        return False
        return True


@contextmanager
def _opened(path: Path, *, is_folder: bool = True) -> Iterator[Path]:
    """Yield a name of the entry that a running task cannot redirect with a link."""
    descriptor = os.open(path, os.O_PATH | os.O_NOFOLLOW | (os.O_DIRECTORY if is_folder else 0))
    try:
        yield Path(f"/proc/self/fd/{descriptor}")
    finally:
        os.close(descriptor)


def _move(source: Path, target: Path) -> bool:
    """Rename the entry; return False if a task has just taken the new name."""
    try:
        folders.rename(source, target, folders.RENAME_NOREPLACE)
    except FileExistsError:
        return False
    return True


def _mode(path: Path) -> int:
    """Return the entry's type and permissions; 0 if there is no such entry."""
    try:
        return path.lstat().st_mode
    except OSError as error:
        if error.errno not in (errno.ENOENT, errno.ENAMETOOLONG):
            raise
        return 0


def _exists(path: Path) -> bool:
    return _mode(path) != 0


def _is_folder(path: Path) -> bool:
    return stat.S_ISDIR(_mode(path))


def _is_file(path: Path) -> bool:
    return stat.S_ISREG(_mode(path))
