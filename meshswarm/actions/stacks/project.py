"""Find and read a project on this host: its Compose files, and the files that a deploy sends."""

import os
import stat
import sys
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice
from pathlib import Path

from attrs import evolve

from meshswarm.actions.events import Tell, ignore, warn
from meshswarm.actions.stacks.sops import load_opened
from meshswarm.compose.convert.dependencies import ALL
from meshswarm.compose.convert.project_files import EntryKind, FolderEntry, Taken
from meshswarm.compose.load import Loaded
from meshswarm.compose.project import Asked, Project, find
from meshswarm.formats.wording import count, size

MAX_READ_BYTES = 16 << 20
"""The most that is read of any file, to bound memory. Each kind of file has a lower limit."""


def find_project(
    file: str | None = None,
    files: Sequence[str] | None = None,
    name: str | None = None,
    profiles: Sequence[str] | None = None,
    env_files: Sequence[str] | None = None,
) -> Project:
    """Return the project of these files or folders, by default that of the working directory.

    :raises NotFound: if a file does not exist.
    :raises Invalid: if a file cannot be read.
    """
    asked = Asked(
        files=(*([file] if file else []), *(files or [])),
        name=name,
        profiles=tuple(profiles or ()),
        env_files=tuple(env_files or ()),
    )
    return find(asked, here=str(Path.cwd()), environment=os.environ, read=read)


def load(project: Project, tell: Tell = ignore) -> Loaded:
    """Return the content of the project, and report its warnings.

    Encrypted secrets are opened with the user's own keys.

    :raises Unavailable: if that needs the program `sops`, and it is missing.
    :raises Invalid: with a detail for each error.
    """
    loaded = load_opened(project, read, look, None)
    warn(tell, map(str, loaded.warnings))
    return loaded


def load_with(project: Project, names: Sequence[str]) -> Loaded:
    """Return the content of the project. A service that is named needs no `--profile`."""
    loaded = load(project)
    if loaded.left_out & {*names, *(f"{loaded.spec.name}_{name}" for name in names)}:
        return load(evolve(project, profiles=(ALL,)))
    return loaded


def load_stack(file: Path | str, name: str | None = None, tell: Tell = ignore) -> Loaded:
    """Return the content of a single file, or of the Compose file in a folder."""
    return load(find_project(str(file), name=name), tell)


def read(path: str) -> bytes | None:
    """Return the bytes of the file, or None if it does not exist.

    :raises OSError: if the file cannot be read, or has more than `MAX_READ_BYTES`.
    """
    if path == "-":
        data = sys.stdin.buffer.read(MAX_READ_BYTES + 1)
    else:
        try:
            with Path(path).open("rb") as file:
                data = file.read(MAX_READ_BYTES + 1)
        except FileNotFoundError, NotADirectoryError:
            return None
    if len(data) > MAX_READ_BYTES:
        raise OSError(f"it has more than {MAX_READ_BYTES >> 20} MiB")
    return data


# --- the files that a deploy sends to the cluster -------------------------------------------------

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
    for child in entries:
        path = f"{start}{child.name}"
        entry = _entry(path, Path(child.path), child.stat(follow_symlinks=False))
        yield entry
        if entry.kind is EntryKind.FOLDER:
            yield from _below(Path(child.path), f"{path}/")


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
        part.path
        if part.files is None
        else f"{part.path} ({count(part.files, 'file')}, {size(part.size)})"
        for part in taken
    )
