"""Unpack the archives of `meshswarm cp`. This module uses only the standard library.

Links are copied as links, wherever they point. Nothing is written through a link, so an archive
cannot reach outside of its own folder.
"""

import os
import tarfile
from pathlib import Path, PurePosixPath


def extract(archive: tarfile.TarFile, member: tarfile.TarInfo, folder: Path) -> bool:
    """Write a member below the folder, without its owner. Leave a device out, and return False.

    :raises tarfile.TarError: if the member's path leads out of the folder, or through a link.
    """
    if member.ischr() or member.isblk():
        return False
    path = _below(folder, member.name)
    if member.islnk() and (other := _below(folder, member.linkname)).is_symlink():
        member = member.replace(linkname=os.readlink(other), deep=False)
        member.type = tarfile.SYMTYPE
    if path.is_symlink() or not (member.isdir() or member.isreg()) or path.is_fifo():
        path.unlink(missing_ok=True)
    if member.issym():
        path.symlink_to(member.linkname)
    elif member.isfifo():
        os.mkfifo(path, member.mode & 0o666)
    else:
        archive.extract(member, folder, filter="data")
    return True


def _below(folder: Path, name: str) -> Path:
    relative = PurePosixPath(name)
    is_outside = relative.is_absolute() or ".." in relative.parts
    if is_outside or any((folder / above).is_symlink() for above in relative.parents[:-1]):
        raise tarfile.TarError(f"{name!r} would be outside the destination")
    return folder / relative
