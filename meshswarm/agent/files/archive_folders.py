"""Unpack the folders of a project among a task's files.

Each folder comes as a tar archive, and replaces the old folder in one step.
"""

import io
import os
import shutil
import tarfile
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath

from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.model.file import FileForm, FileUse
from meshswarm.model.task import Reason


def joined(
    uses: Iterable[FileUse], contents: Iterable[bytes]
) -> Iterator[tuple[int, FileUse, bytes]]:
    """Yield each file with its number and whole content. The pieces of large files are joined."""
    pieces: list[tuple[int, FileUse, list[bytes]]] = []
    for number, (use, content) in enumerate(zip(uses, contents, strict=True)):
        if use.form is FileForm.MORE and pieces:
            pieces[-1][2].append(content)
        else:
            pieces.append((number, use, [content]))
    for number, use, parts in pieces:
        yield number, use, b"".join(parts)


def replace(path: Path, archive: bytes) -> None:
    """Unpack the archive at the path, in place of the folder that is there.

    :raises RuntimeFailure: if the archive cannot be read, or names a path outside the folder.
    """
    aside = path.with_name(f".{path.name}.new")
    clear(aside)
    aside.mkdir()
    try:
        with tarfile.open(fileobj=io.BytesIO(archive)) as packed:
            _unpack(packed, aside)
    except tarfile.TarError as error:
        clear(aside)
        message = f"a folder of the project cannot be unpacked: {error}"
        raise RuntimeFailure(Reason.MOUNT_FAILED, message) from error
    aside.chmod(0o755)
    clear(path)
    aside.rename(path)


def clear(path: Path) -> None:
    """Remove the folder at the path, if there is one."""
    if path.is_dir():
        shutil.rmtree(path)


def _unpack(packed: tarfile.TarFile, folder: Path) -> None:
    """Write the archive's members into an empty folder.

    Files get the present time, since web servers use it to see that content has changed. Links come
    last and the deepest first, so nothing is ever written through a link.
    """
    links: list[tarfile.TarInfo] = []
    for member in packed:
        path = _within(folder, member.name)
        if member.isdir():
            path.mkdir(parents=True, exist_ok=True)
            path.chmod(0o755)
        elif member.issym():
            links.append(member)
        elif (content := packed.extractfile(member)) is not None:
            path.parent.mkdir(parents=True, exist_ok=True)
            with content, path.open("xb") as file:
                shutil.copyfileobj(content, file)
            path.chmod(member.mode & 0o777)
    for link in sorted(links, key=_depth, reverse=True):
        os.symlink(link.linkname, _within(folder, link.name))


def _within(folder: Path, name: str) -> Path:
    parts = PurePosixPath(name).parts
    if name.startswith("/") or ".." in parts:
        raise tarfile.TarError(f"{name!r} is outside of it")
    return folder.joinpath(*parts)


def _depth(member: tarfile.TarInfo) -> int:
    return member.name.count("/")
