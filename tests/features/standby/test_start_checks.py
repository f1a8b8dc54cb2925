"""A failover candidate checks whether it could start the services, and reports changes."""

import asyncio

import pytest

from meshswarm.features.standby.agent import start_checks
from meshswarm.store.assignments import group_assignments_of
from tests.support.standby_world import B, C, StandbyWorld, standby_report


async def test_a_replaced_standby_checks_until_it_passes(monkeypatch):
    async def no_time(_):
        checks.take(group_assignments_of(world.view, B.id))
        if not checks.groups:
            raise asyncio.CancelledError  # as the keeper does

    monkeypatch.setattr(asyncio, "sleep", no_time)
    world, results, reports = StandbyWorld.with_db(), ["db: no path", "db: no path", ""], []

    async def check(specs, moving):
        assert (["db"], {"data"}) == (list(specs), moving)
        return results.pop(0)

    async def propose(report):
        world.do(report)
        reports.append((report.obstacle, world.standbys()))

    checks = start_checks.StartChecks(B.id, check, propose)
    checks.take(group_assignments_of(world.view, B.id))
    with pytest.raises(asyncio.CancelledError):
        await checks.keep_checking(checks.groups[world.row.id])
    assert [("db: no path", "c"), ("", "c")] == reports
    assert () == group_assignments_of(world.view, B.id)


async def test_a_new_copy_is_not_called_whole_before_its_check_but_is_offered():
    world, reported = StandbyWorld.with_db(), asyncio.Event()
    world.slow = {C.id}
    world.check(B)

    async def check(specs, moving):
        return "db: no path"

    async def propose(report):
        reported.set()

    checks = start_checks.StartChecks(C.id, check, propose)
    checks.take(group_assignments_of(world.view, C.id))
    whole = standby_report(world.row, C.id)
    assert checks.holds_back(whole)
    assert not checks.holds_back(standby_report(world.row, C.id, takeover=1, snapshot="1-1-0"))
    async with asyncio.TaskGroup() as group:
        checking = group.create_task(checks.keep_checking(checks.groups[world.row.id]))
        await reported.wait()
        assert not checks.holds_back(whole)
        checking.cancel()
