"""Set the scores by which the kernel chooses its victims, and read its counters.

Refusals are ignored: without root or in a container, only some scores can be changed.
"""

import os
import re
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

PROC, CGROUPS = Path("/proc"), Path("/sys/fs/cgroup")

_MEMORY_V1, _MEMORY_V2 = re.compile(r"(?m)^[0-9]+:(memory):/(.*)"), re.compile(r"(?m)^0:():/(.*)")


def protect_self(score: int) -> None:
    """Lower this process's score to `score`, or else to 0. A negative score that it has stays."""
    file = PROC / "self/oom_score_adj"
    for wanted in (score, 0):
        with suppress(OSError):
            if int(file.read_text()) >= 0:
                file.write_text(str(wanted))


def expose(pid: int, score: int) -> None:
    """Raise the score of a process and of its descendants. Later children inherit it."""
    waiting = [str(pid)]
    while waiting:
        folder = PROC / waiting.pop()
        with suppress(OSError):  # also if the process has ended
            if int((folder / "oom_score_adj").read_text()) < score:
                (folder / "oom_score_adj").write_text(str(score))
                for children in folder.glob("task/*/children"):
                    waiting += children.read_text().split()


def counters() -> tuple[int, int]:
    """Return how many processes the kernel has killed for memory, and how often the host had none.

    Kills include those at a container's own limit, which leave the second number as it is. A host
    that is a container itself has no memory at the limit of a cgroup around this process.
    """
    shortages = _sum(PROC / "vmstat", r"allocstall\w* ")
    for line in (PROC / "self/cgroup").read_text().splitlines():
        _, controllers, path = line.split(":", 2)
        own = Path(path.lstrip("/"))
        for group in (own, *own.parents):
            if not controllers:
                shortages += _sum(CGROUPS / group / "memory.events.local", "oom ")
            elif controllers == "memory":
                shortages += _sum(CGROUPS / "memory" / group / "memory.failcnt", "")
    return _sum(PROC / "vmstat", "oom_kill "), shortages


def counters_of(names: Iterable[str]) -> dict[str, tuple[int, int]]:
    """Return `counters` for each cgroup that has processes and one of these names in its path.

    Only cgroup v2 counts how often a cgroup had no memory. With v1, the second number stays 0.
    """
    paths = {folder.name: folder for group in memory_groups() for folder in (group, *group.parents)}

    def read(group: Path) -> tuple[int, int]:
        return kills_in(group), _sum(group / "memory.events", "oom ")

    return {name: read(paths[path]) for name in names for path in paths if name in path}


def memory_groups() -> set[Path]:
    """Return the folders of the memory cgroups that have processes."""
    paths = set()
    for pid in filter(str.isdigit, os.listdir(PROC)):
        with suppress(OSError):  # the process has ended
            groups = (PROC / pid / "cgroup").read_text(errors="replace")
            if found := _MEMORY_V1.search(groups) or _MEMORY_V2.search(groups):
                paths.add((found[1], found[2]))
    return {CGROUPS.joinpath(*path) for path in paths}


def kills_in(group: Path) -> int:
    """Return how many processes of a cgroup the kernel has killed for memory."""
    return sum(_sum(group / name, "oom_kill ") for name in ("memory.oom_control", "memory.events"))


def limit_file(group: Path) -> Path:
    """Return the file with a cgroup's memory limit."""
    v1 = group / "memory.limit_in_bytes"
    return v1 if v1.exists() else group / "memory.max"


def held_bytes(group: Path) -> int:
    """Return the memory of a cgroup's processes, without the caches that the kernel can drop."""
    return _sum(group / "memory.stat", "(?:total_rss|total_shmem) ") or _sum(
        group / "memory.stat", "(?:anon|shmem) "
    )


def available_bytes() -> int:
    """Return the memory that new programs can get, also if the host is a container with a limit."""
    limits = {top: _sum(limit_file(top), "") for top in (CGROUPS, CGROUPS / "memory")}
    left = [limit - held_bytes(top) for top, limit in limits.items() if limit]
    return min([1024 * _sum(PROC / "meminfo", "MemAvailable: +", " kB"), *left])


def _sum(file: Path, key: str, unit: str = "") -> int:
    with suppress(OSError):  # not every kernel and cgroup has the file
        return sum(map(int, re.findall(rf"(?m)^{key}([0-9]+){unit}$", file.read_text())))
    return 0
