"""Files of every kind for a volume, and what a copy has to keep of them."""

import os
import stat
import zlib
from pathlib import Path


def fill(folder: Path) -> None:
    """Give the folder files with owners, modes, links, attributes and holes. Needs root."""
    (folder / "big").write_bytes(os.urandom(2 << 20))
    deep = folder / ("d" * 120)
    deep.mkdir()
    small = deep / "a näme\n"
    small.write_text("rows")
    os.chown(small, 70, 71)
    small.chmod(0o640)
    (folder / "big").chmod(0o4750)
    os.setxattr(small, "user.note", b"\0\xff")
    (folder / "hard").hardlink_to(small)
    (folder / "soft").symlink_to("/nowhere")
    for name in (b"\xff\xfe", b"--help", b"back\\slash", b".wh.big", b"meshswarm-backup.json"):
        (folder / os.fsdecode(name)).write_bytes(name)
    os.chown(folder / "--help", 3_000_000, 2_000_000_000)
    os.mkfifo(folder / "pipe")
    with (folder / "holes").open("wb") as file:
        file.seek(4 << 20)
        file.write(b"end")
    os.chown(folder, 999, 998)
    folder.chmod(0o700)
    for path in (folder, *folder.rglob("*")):
        os.utime(path, ns=(0, 1_500_000_000_123_456_789), follow_symlinks=False)


def facts_of(folder: Path, *, is_exact: bool = True) -> dict[str, list[object]]:
    """Describe each file; unless `is_exact`, without what the engine's archives drop."""
    found: dict[str, list[object]] = {}
    for path in (folder, *folder.rglob("*")):
        its = path.lstat()
        links = 0 if stat.S_ISDIR(its.st_mode) else its.st_nlink  # btrfs counts none for folders
        facts: list[object] = [its.st_mode, its.st_uid, its.st_gid, links]
        facts.append(its.st_mtime_ns if is_exact else int(its.st_mtime))
        if path.is_symlink():
            facts.append(path.readlink())
        elif stat.S_ISREG(its.st_mode):
            facts.append(zlib.crc32(path.read_bytes()))
            if is_exact:
                facts += [(name, os.getxattr(path, name)) for name in os.listxattr(path)]
                facts.append(its.st_blocks * 512 < its.st_size // 2)
        found[str(path.relative_to(folder))] = facts
    return found
