"""Describe the folders `asides/SET.EPOCH.TIME` of a pool. Each is a former `live`. Calls block."""

import re
from functools import lru_cache
from itertools import islice
from pathlib import Path

from attrs import evolve

from meshswarm.model.standby_messages import Aside

MOST_FILES = 100_000
"""An aside with more files has no known size and no known last write."""

_ID = re.compile(r"(.+)\.([0-9]+)\.([0-9]+)")


def asides_in(folder: Path) -> list[Aside]:
    """Return the asides in this folder, the newest first."""
    found = (_described(one) for one in folder.glob("*"))
    return sorted(filter(None, found), key=lambda one: -one.at_ms)


def aside_of(folder: Path, set_id: str, epoch: int) -> Aside | None:
    """Return the data of this epoch of a set; None if the folder lacks it."""
    return next(map(_described, folder.glob(f"{set_id}.{epoch}.*")), None)


@lru_cache(maxsize=1_000)  # nothing writes to an aside
def _described(path: Path) -> Aside | None:
    if (parts := _ID.fullmatch(path.name)) is None:
        return None
    files = [one.lstat() for one in islice((path / "volumes").rglob("*"), MOST_FILES + 1)]
    aside = Aside(
        id=parts[0],
        set_id=parts[1],
        epoch=int(parts[2]),
        volumes=tuple(sorted(one.name for one in (path / "volumes").glob("*"))),
        at_ms=int(parts[3]),
    )
    if len(files) > MOST_FILES:
        return aside
    # No program can set a file's ctime back.
    written_ns = max((one.st_ctime_ns for one in files), default=0)
    return evolve(
        aside, size_bytes=sum(512 * one.st_blocks for one in files), written_ms=written_ns // 10**6
    )
