"""Describe the folders `asides/SET.EPOCH.TIME` of a pool. Each is a former `live`. Calls block.

A former kept snapshot is `asides/SET.kept-INDEX.0.TIME`, and has its label in `LABEL_FILE`.
"""

import re
from collections import Counter
from functools import lru_cache
from pathlib import Path

from attrs import evolve

from meshswarm.features.standby.agent.pools import system
from meshswarm.model.volume_group import KEPT_PREFIX
from meshswarm.model.volume_group_messages import RetainedData

MOST_FILES = 100_000
"""Retained data with more files has no known size and no known last write."""

LABEL_FILE = "snapshot-label"

_ID = re.compile(r"(.+?)(\.kept-[0-9]+)?\.([0-9]+)\.([0-9]+)")


def id_of_snapshot(group_id: str, name: str) -> str:
    """Return the name of the folder that retains a snapshot."""
    head, _, taken_ms = name.rpartition("-")
    head = head if name.startswith(KEPT_PREFIX) else f"{KEPT_PREFIX}0"
    return f"{group_id}.{head}.0.{taken_ms}"


def retained_in(folder: Path) -> list[RetainedData]:
    """Return the retained data in this folder, the newest first."""
    found = (_described(path) for path in folder.glob("*"))
    return sorted(filter(None, found), key=lambda retained: -retained.at_ms)


def retained_of(folder: Path, group_id: str, epoch: int) -> RetainedData | None:
    """Return the data of this epoch of a volume group; None if the folder lacks it."""
    return next(map(_described, folder.glob(f"{group_id}.{epoch}.*")), None)


@lru_cache(maxsize=1_000)  # nothing writes to retained data
def _described(path: Path) -> RetainedData | None:
    if (parts := _ID.fullmatch(path.name)) is None:
        return None
    retained = RetainedData(
        id=parts[0],
        group_id=parts[1],
        epoch=int(parts[3]),
        volumes=tuple(sorted(volume.name for volume in (path / "volumes").glob("*"))),
        at_ms=int(parts[4]),
        snapshot_label=_label_in(path) if parts[2] else None,
    )
    sizes, written_ms = _measured(path / "volumes")
    size_bytes = None if written_ms is None else sum(sizes.values())
    written_ms = written_ms and min(written_ms, retained.at_ms)  # a conversion renews each ctime
    return evolve(retained, sizes=sizes, size_bytes=size_bytes, written_ms=written_ms)


def _label_in(path: Path) -> str:
    """Return the label of a former snapshot. A mirror's clone gets it only after its mount."""
    return (path / LABEL_FILE).read_text() if (path / LABEL_FILE).exists() else ""


def publish(clone: Path, retained: Path, label: str) -> None:
    """Turn the writable clone of a kept snapshot into retained data, durably and in one step."""
    (clone / LABEL_FILE).write_text(label)
    system.sync(clone)
    clone.rename(retained)
    system.sync(retained)


def snapshot_sizes(groups: Path) -> dict[str, dict[str, int]]:
    """Return the sizes of the volumes in each kept snapshot, by `SET/SNAPSHOT`."""
    found = groups.glob("*/snapshots/kept-*/data/volumes")
    return {f"{path.parts[-5]}/{path.parts[-3]}": _measured(path)[0] for path in found}


@lru_cache(maxsize=1_000)
def _measured(volumes: Path) -> tuple[dict[str, int], int | None]:
    """Return the size of each volume and the last write; neither if there are too many files."""
    sizes, written_ns = Counter[str](), 0
    for number, path in enumerate(volumes.rglob("*")):
        if number == MOST_FILES:
            return {}, None
        facts = path.lstat()
        sizes[path.parts[len(volumes.parts)]] += 512 * facts.st_blocks
        written_ns = max(written_ns, facts.st_ctime_ns)  # no program can set a ctime back
    return dict(sizes), written_ns // 10**6
