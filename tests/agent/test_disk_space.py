"""When a disk counts as low, and whether more data fits."""

from pathlib import Path

import pytest

from meshswarm.agent.disk_space import Disk, DiskLow, DiskSpace
from meshswarm.agent.settings import AgentSettings

GIB = 1 << 30


def space_of(total: float, free: list[float]) -> DiskSpace:
    """One disk for engine and data, on which the last value of `free` is free, in GiB."""

    def measure(path: Path) -> Disk:
        left = int(free[-1] * GIB)
        return Disk(path=path, device=1, free_bytes=left, total_bytes=int(total * GIB))

    space = DiskSpace(AgentSettings(), "n1", Path("/data"), measure)
    space.engine_root = Path("/engine")
    return space


@pytest.mark.parametrize(
    ("total", "free", "is_low"), [(4000, 20, False), (4000, 1, True), (4, 1, False), (4, 0.3, True)]
)
async def test_a_disk_is_low_below_both_limits(total: float, free: float, is_low: bool) -> None:
    space = space_of(total, [free])
    await space.look()
    assert bool(space.low) is is_low


async def test_the_report_only_changes_at_transitions_and_does_not_flap() -> None:
    free: list[float] = []
    space, said = space_of(100, free), []
    for now in (2.1, 1.9, 0.5, 2.1, 2.6, 2.1):
        free.append(now)
        await space.look()
        said.append(space.low)
    low = "free space at /engine fell below 2.0 GiB"
    assert ["", low, low, low, "", ""] == said


async def test_sizes_on_one_disk_add_up() -> None:
    space = space_of(100, [5])
    await space.require("app", engine_bytes=2 * GIB)
    with pytest.raises(DiskLow, match=r"n1 has too little disk space for app: it needs 4\.0 GiB"):
        await space.require("app", engine_bytes=2 * GIB, data_bytes=2 * GIB)
