"""Unpack the archives of `meshswarm cp`. This module uses only the standard library.

Links are copied as links, wherever they point. Nothing is written through a link, so an archive
cannot reach outside of its own folder.
"""

import os
import tarfile
from contextlib import suppress
from pathlib import Path, PurePosixPath


def extract(archive: tarfile.TarFile, member: tarfile.TarInfo, folder: Path) -> bool:
    """Write a member below the folder, without its owner. Leave a device out, and return False.

    :raises tarfile.TarError: if the member's path leads out of the folder, or through a link.
    """
    if member.ischr() or member.isblk():
        return False
    path = _below(folder, member.name)
    other = _below(folder, member.linkname) if member.islnk() else None
    link = member.linkname if member.issym() else None
    if other is not None and other.is_symlink():
        link = os.readlink(other)
    if path.is_symlink() or not (member.isdir() or member.isreg()) or path.is_fifo():
        path.unlink(missing_ok=True)
    path.parent.mkdir(parents=True, exist_ok=True)
    if link is not None:
        path.symlink_to(link)
    elif other is not None:
        os.link(other, path)
    elif member.isfifo():
        os.mkfifo(path, member.mode & 0o666)
    elif member.isdir():
        path.mkdir(member.mode & 0o777 | 0o700, exist_ok=True)
        with suppress(PermissionError):  # another user owns it
            os.utime(path, (member.mtime, member.mtime))
    elif member.isreg():
        archive.extract(member, folder, filter="data")
    else:
        raise tarfile.TarError(f"{member.name!r} is of an unknown kind")
    return True


def _below(folder: Path, name: str) -> Path:
    relative = PurePosixPath(name)
    is_outside = relative.is_absolute() or ".." in relative.parts
    if is_outside or any((folder / above).is_symlink() for above in relative.parents[:-1]):
        raise tarfile.TarError(f"{name!r} would be outside the destination")
    return folder / relative
