"""A manager reports its clock, and which of the others it does not reach."""

import time
from pathlib import Path

from tests.support.managers import Manager, managers, until


def unreached(manager: Manager) -> list[str]:
    assert manager.manager_node is not None
    found = manager.manager_node.status()["unreached"]
    assert isinstance(found, dict)
    assert all(isinstance(reason, str) and reason for reason in found.values())
    return list(found)


async def test_a_manager_reports_its_clock_and_whom_it_does_not_reach(tmp_path: Path) -> None:
    async with managers(tmp_path) as cluster:
        first, *others = cluster.members
        await until(lambda: all(member.follows for member in cluster.members))
        await until(lambda: unreached(first) == [])
        assert first.manager_node is not None
        before_ms = time.time_ns() // 1_000_000
        clock_ms = first.manager_node.status()["clock_ms"]
        assert isinstance(clock_ms, int)
        assert before_ms <= clock_ms <= time.time_ns() // 1_000_000
        await others[1].stop()
        for member in (first, others[0]):  # each notices for itself
            await until(lambda member=member: unreached(member) == [others[1].name])
