"""Find the files of a project that a deploy sends to the cluster, and describe them."""

import os
import stat
from collections.abc import Iterable, Iterator
from itertools import islice
from pathlib import Path

from attrs import evolve

from meshswarm.compose.convert.project_files import EntryKind, FolderEntry, Taken
from meshswarm.formats.wording import count, size

_KINDS = {stat.S_IFREG: EntryKind.FILE, stat.S_IFDIR: EntryKind.FOLDER}


def look(path: str, limit: int) -> tuple[FolderEntry, ...]:
    """List the file or folder at a path, itself first, or nothing if it is missing.

    If the path is a link it is followed. Links inside the folder are not.

    :raises OSError: if a folder cannot be read.
    """
    top = Path(path)
    try:
        itself = evolve(_entry("", top, top.stat()), real_path=str(top.resolve()))
    except FileNotFoundError, NotADirectoryError:
        return ()
    below = _below(top, "") if itself.kind is EntryKind.FOLDER else iter(())
    return (itself, *islice(below, limit - 1))


def _below(folder: Path, start: str) -> Iterator[FolderEntry]:
    with os.scandir(folder) as found:
        entries = sorted(found, key=os.DirEntry[str].__fspath__)
    for other in entries:
        path = f"{start}{other.name}"
        entry = _entry(path, Path(other.path), other.stat(follow_symlinks=False))
        yield entry
        if entry.kind is EntryKind.FOLDER:
            yield from _below(Path(other.path), f"{path}/")


def _entry(path: str, place: Path, found: os.stat_result) -> FolderEntry:
    mode = found.st_mode
    if stat.S_ISLNK(mode):
        return FolderEntry(path=path, kind=EntryKind.LINK, leads_to=str(place.readlink()))
    kind = _KINDS.get(stat.S_IFMT(mode), EntryKind.OTHER)
    return FolderEntry(
        path=path,
        kind=kind,
        size=found.st_size if kind is EntryKind.FILE else 0,
        is_executable=kind is EntryKind.FILE and bool(mode & stat.S_IXUSR),
        mode=stat.S_IMODE(mode),
        owner=(found.st_uid, found.st_gid),
        changed_s=int(found.st_mtime),
    )


def in_words(taken: Iterable[Taken]) -> str:
    """Return the sent files in one line: `nginx.conf, html (12 files, 80.0 KiB)`."""
    return ", ".join(
        other.path
        if other.files is None
        else f"{other.path} ({count(other.files, 'file')}, {size(other.size)})"
        for other in taken
    )
