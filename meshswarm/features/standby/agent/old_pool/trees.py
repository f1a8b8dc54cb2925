"""Make a folder equal to a tree of the old pool, and compare the two. This is a program of its own.

    python -m ...trees SOURCE TARGET [--previous FOLDER] [--quick]

`rsync` copies names, attributes and new files. Files that the target has already are patched in
place before, so they share their other blocks with the image's snapshots. If the target equals the
tree `--previous`, only the blocks that this tree does not share with the source are read.
"""

import argparse
import os
import stat
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from meshswarm.features.standby.agent.mirror import kernel
from meshswarm.features.standby.agent.pools import system

OWN_NAMES = ("epoch", "lost+found", "scratch")
"""The entries at the top of a tree that belong to its pool."""

PIECE_BYTES, BLOCK_BYTES = 1 << 20, 16 << 10

WRITE_NS = 60 * 10**9
"""How long a write may go on after it has set its file's time, and so span a snapshot."""

Range = tuple[int, int]
"""An offset and a length."""


class Trees(NamedTuple):
    """One path in the three trees. No program changes `source` or `previous`."""

    source: Path
    target: Path
    previous: Path | None
    settled_ns: int
    """A file that was last changed before this time had no open write in either snapshot."""

    def below(self, name: str) -> Trees:
        """Return the entry of this name. A link in the previous tree is never followed."""
        is_folder = self.previous is not None and _is(stat.S_IFDIR, self.previous)
        previous = self.previous / name if self.previous and is_folder else None
        return Trees(self.source / name, self.target / name, previous, self.settled_ns)

    def earlier(self) -> Path | None:
        """Return the previous state of the source's file; None if the file is new."""
        if self.previous is None or not _is(stat.S_IFREG, self.previous):
            return None
        return self.previous if self.previous.lstat().st_ino == self.source.lstat().st_ino else None

    def changes(self) -> list[Range]:
        """Return the ranges in which the source's file may differ from the previous state."""
        if (earlier := self.earlier()) is None:
            return [*_data_of(self.source), *_data_of(self.target)]
        if earlier.lstat().st_ctime_ns == self.source.lstat().st_ctime_ns < self.settled_ns:
            return []
        with earlier.open("rb") as old, self.source.open("rb") as new:
            return list(kernel.unshared(old.fileno(), new.fileno()))


def _is(kind: int, path: Path) -> bool:
    return os.path.lexists(path) and stat.S_IFMT(path.lstat().st_mode) == kind


def _data_of(path: Path) -> list[Range]:
    with path.open("rb") as file:
        found = kernel.extents(file.fileno(), 0, path.stat().st_size)
        return [(extent.start, extent.end - extent.start) for extent in found]


def _walk(top: Trees) -> Iterator[Trees]:
    """Yield each entry of the source. Folders are entered only if the target has them too."""
    waiting = [top.below(name) for name in _names(top.source, is_top=True)]
    while waiting:
        yield (entry := waiting.pop())
        if _is(stat.S_IFDIR, entry.source) and _is(stat.S_IFDIR, entry.target):
            waiting += map(entry.below, _names(entry.source))


def _names(folder: Path, *, is_top: bool = False) -> set[str]:
    return {path.name for path in folder.iterdir()}.difference(OWN_NAMES if is_top else ())


def _differences(entry: Trees, ranges: list[Range]) -> Iterator[tuple[int, bytes]]:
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


def copy(top: Trees) -> None:
    """Make the target equal to the source, durably."""
    with system.opened(top.target) as watched:
        for entry in _walk(top):
            if _is(stat.S_IFREG, entry.source) and _is(stat.S_IFREG, entry.target):
                _patch(entry)
        options = ["-aHAXS", "--numeric-ids", "--delete", "--modify-window=-1"]
        options += ["--filter=-x btrfs.*", "--filter=-x system.*"]  # -A copies the ACLs
        options += [f"--exclude=/{name}" for name in OWN_NAMES]
        system.sync(watched)
        dies_too = ["setpriv", "--pdeathsig", "KILL"]
        subprocess.run([*dies_too, "rsync", *options, f"{top.source}/", top.target], check=True)
        system.sync(watched)


def _patch(entry: Trees) -> None:
    """Give the target's file the source's bytes and time, so that rsync does not replace it."""
    wanted = entry.source.lstat()
    if entry.earlier() is None and entry.target.lstat().st_nlink > 1:
        entry.target.unlink()  # its other names may no longer be those of the same file
        return
    if not (ranges := entry.changes()) and entry.target.lstat().st_size == wanted.st_size:
        return
    with entry.target.open("r+b") as target:
        target.truncate(wanted.st_size)
        for offset, block in _differences(entry, ranges):
            target.seek(offset)
            target.write(block)
    os.utime(entry.target, ns=(wanted.st_atime_ns, wanted.st_mtime_ns))


def difference(top: Trees) -> str:
    """Return the first difference between the source and the target; "" if they are equal."""
    if _names(top.source, is_top=True) != _names(top.target, is_top=True):
        return "the copy has other folders"
    for entry in _walk(top):
        wanted, found = _facts(entry.source), _facts(entry.target)
        kinds = [kind for kind in wanted if wanted[kind] != found.get(kind)]
        ranges = entry.changes() if not kinds and _is(stat.S_IFREG, entry.source) else []
        if ranges and any(_differences(entry, ranges)):
            kinds = ["content"]
        if kinds:
            return f"the copy of {entry.source.relative_to(top.source)} differs in its {kinds[0]}"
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


def trees_of(source: Path, target: Path, previous: Path | None) -> Trees:
    """Return the tops of the trees. The folder around a snapshot was made just before it."""
    taken_ns = min(tree.parent.stat().st_ctime_ns for tree in (source, previous or source))
    return Trees(source, target, previous, taken_ns - WRITE_NS)


def main() -> None:
    """Copy and compare. Exit with a sentence if either fails."""
    parser = argparse.ArgumentParser()
    parser.add_argument("source", type=Path)
    parser.add_argument("target", type=Path)
    parser.add_argument("--previous", type=Path)
    parser.add_argument("--quick", action="store_true")
    given = parser.parse_args()
    try:
        copy(top := trees_of(given.source, given.target, given.previous))
        sys.exit(difference(top if given.quick else top._replace(previous=None)) or 0)
    except subprocess.CalledProcessError as error:  # rsync has said why
        sys.exit(error.returncode)
    except OSError as error:
        sys.exit(str(error))


if __name__ == "__main__":
    main()
