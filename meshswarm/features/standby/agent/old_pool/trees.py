"""Make a folder equal to a tree of the old pool, and compare the two. This is a program of its own.

    python -m ...trees SOURCE TARGET [--previous FOLDER] [--quick]

`rsync` copies names, attributes and new files. Files that the target has already are patched in
place before, so they share their other blocks with the image's snapshots. If the target equals the
tree `--previous`, only the entries and blocks in which that tree differs from the source are read.
"""

import argparse
import os
import shutil
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from meshswarm.features.standby.agent.mirror import kernel
from meshswarm.features.standby.agent.pools import system

OWN_NAMES = frozenset({"epoch", "lost+found", "scratch"})
"""The entries at the top of a tree that belong to its pool."""

PIECE_BYTES, BLOCK_BYTES = 1 << 20, 16 << 10

WRITE_NS = 60 * 10**9
"""How long a write may go on after it has set its file's time, and so span a snapshot."""

Range = tuple[int, int]
"""An offset and a length."""


class Entry(NamedTuple):
    """One path in the three trees. No program changes `source` or `previous`."""

    source: Path
    target: Path
    previous: Path | None
    """None unless the previous tree has the same file, in an earlier state."""

    def changes(self) -> list[Range]:
        """Return the ranges in which the target's file may differ from the source's."""
        if self.previous is None:
            return [*_data_of(self.source), *_data_of(self.target)]
        with self.previous.open("rb") as old, self.source.open("rb") as new:
            return list(kernel.unshared(old.fileno(), new.fileno()))

    def below(self, name: str, has_previous: bool) -> Entry:
        """Return the entry at this relative path."""
        previous = self.previous / name if self.previous and has_previous else None
        return Entry(self.source / name, self.target / name, previous)


Changed = dict[str, bool]
"""Relative paths, each after its folder, and whether the previous tree has the same file."""


def changed(top: Entry) -> Changed:
    """Return the entries in which the source may differ from the previous tree.

    This is the only work for each file that has not changed, so it creates no `Path`.
    """
    # The folder around a snapshot was made just before it.
    taken_ns = min(tree.parent.stat().st_ctime_ns for tree in (top.source, top.previous) if tree)
    found: Changed = {}
    waiting = [(name, top.previous is not None) for name in _names(top.source) - OWN_NAMES]
    while waiting:
        name, may_be_old = waiting.pop()
        now = os.lstat(f"{top.source}/{name}")
        old = _stat(f"{top.previous}/{name}") if may_be_old else None
        is_old = old is not None and _identity(old) == _identity(now)
        is_settled = old is not None and old.st_ctime_ns == now.st_ctime_ns < taken_ns - WRITE_NS
        # rsync keeps a hard link only if it gets both names. On btrfs, a folder has one link.
        if not (is_old and is_settled and now.st_nlink == 1):
            found[name] = is_old
        if stat.S_ISDIR(now.st_mode):
            waiting += ((f"{name}/{inner}", is_old) for inner in _names(f"{top.source}/{name}"))
    return found


def _stat(path: Path | str) -> os.stat_result | None:
    try:
        return os.lstat(path)
    except FileNotFoundError, NotADirectoryError:
        return None


def _identity(facts: os.stat_result) -> tuple[int, int]:
    return facts.st_ino, stat.S_IFMT(facts.st_mode)


def _names(folder: Path | str) -> set[str]:
    return set(os.listdir(folder))


def _data_of(path: Path) -> list[Range]:
    with path.open("rb") as file:
        found = kernel.extents(file.fileno(), 0, path.stat().st_size)
        return [(extent.start, extent.end - extent.start) for extent in found]


def _differences(entry: Entry, ranges: list[Range]) -> Iterator[tuple[int, bytes]]:
    """Yield the offset and the source's bytes of each block in which the two files differ."""
    with entry.source.open("rb") as source, entry.target.open("rb") as target:
        # The comparison reads the image, and not the cache.
        os.posix_fadvise(target.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
        for offset, length in _pieces(ranges):
            wanted, found = (os.pread(file.fileno(), length, offset) for file in (source, target))
            for at in range(0, len(wanted), BLOCK_BYTES) if wanted != found else ():
                if (block := wanted[at : at + BLOCK_BYTES]) != found[at : at + BLOCK_BYTES]:
                    yield offset + at, block


def _pieces(ranges: list[Range]) -> Iterator[Range]:
    """Yield pieces that cover the ranges once. Small gaps are read too, which saves requests."""
    start = end = 0
    for offset, length in [*sorted(ranges), (sys.maxsize, 0)]:
        if offset > end + BLOCK_BYTES:
            yield from ((at, min(PIECE_BYTES, end - at)) for at in range(start, end, PIECE_BYTES))
            start = offset
        end = max(end, offset + length)


def copy(top: Entry, names: Changed) -> None:
    """Make these entries of the target equal to those of the source, durably."""
    with system.opened(top.target) as watched:
        for name in _names(top.target) - _names(top.source) - OWN_NAMES:
            _remove(top.target / name)
        for name, has_previous in names.items():
            _prepare(top.below(name, has_previous))
        system.sync(watched)
        options = ["-aHAXXS", "--numeric-ids", "--modify-window=-1", "--from0", "--files-from=-"]
        options += ["--filter=-x btrfs.*", "--filter=-x system.*"]  # -A copies the ACLs
        command = ["setpriv", "--pdeathsig", "KILL", "rsync", *options]
        command += [str(top.source), str(top.target)]
        subprocess.run(command, input=b"\0".join(map(os.fsencode, names)), check=True)
        system.sync(watched)


def _prepare(entry: Entry) -> None:
    """Remove what the source no longer has, and patch a file that the target has."""
    wanted, found = entry.source.lstat(), _stat(entry.target)
    if found is None:
        return
    # The other names of a file that was replaced may no longer be those of the same file.
    is_shared = entry.previous is None and found.st_nlink > 1 and not stat.S_ISDIR(found.st_mode)
    if is_shared or stat.S_IFMT(wanted.st_mode) != stat.S_IFMT(found.st_mode):
        _remove(entry.target)
    elif stat.S_ISDIR(wanted.st_mode):
        for name in _names(entry.target) - _names(entry.source):
            _remove(entry.target / name)
    elif stat.S_ISREG(wanted.st_mode):
        _patch(entry, wanted)


def _remove(path: Path) -> None:
    if path.is_dir(follow_symlinks=False):
        shutil.rmtree(path)
    else:
        path.unlink()


def _patch(entry: Entry, wanted: os.stat_result) -> None:
    """Give the target's file the source's bytes and time, so that rsync does not replace it."""
    ranges = entry.changes()
    with entry.target.open("r+b") as target:
        target.truncate(wanted.st_size)
        for offset, block in _differences(entry, ranges):
            target.seek(offset)
            target.write(block)
    os.utime(entry.target, ns=(wanted.st_atime_ns, wanted.st_mtime_ns))


def difference(top: Entry, names: Changed) -> str:
    """Return the first difference in these entries; "" if the target equals the source in them."""
    for name, has_previous in names.items():
        entry = top.below(name, has_previous)
        wanted, found = _facts(entry.source), _facts(entry.target)
        kinds = [kind for kind in wanted if wanted[kind] != found.get(kind)]
        is_file = entry.source.is_file(follow_symlinks=False)
        if not kinds and is_file and any(_differences(entry, entry.changes())):
            kinds = ["content"]
        if kinds:
            return f"the copy of {name} differs in its {kinds[0]}"
    return ""


def _facts(path: Path) -> dict[str, object]:
    facts, names = path.lstat(), os.listxattr(path, follow_symlinks=False)
    attributes = {
        name: os.getxattr(path, name, follow_symlinks=False)
        for name in names
        if not name.startswith("btrfs.")
    }
    found: dict[str, object] = {
        "type or mode": facts.st_mode,
        "owner": (facts.st_uid, facts.st_gid),
        "time": facts.st_mtime_ns,
        "attributes": attributes,
    }
    if stat.S_ISDIR(facts.st_mode):
        return found | {"entries": _names(path)}
    is_link = stat.S_ISLNK(facts.st_mode)
    content = os.readlink(path) if is_link else (facts.st_size, facts.st_rdev)
    return found | {"hard links": facts.st_nlink, "size or target": content}


def main() -> None:
    """Copy and compare. Exit with a sentence if either fails."""
    parser = argparse.ArgumentParser()
    parser.add_argument("source", type=Path)
    parser.add_argument("target", type=Path)
    parser.add_argument("--previous", type=Path)
    parser.add_argument("--quick", action="store_true")
    given = parser.parse_args()
    try:
        top = Entry(given.source, given.target, given.previous)
        copy(top, names := changed(top))
        if not given.quick and top.previous:
            names = changed(top._replace(previous=None))
        sys.exit(difference(top, names) or 0)
    except subprocess.CalledProcessError as error:  # rsync has said why
        sys.exit(error.returncode)
    except OSError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
