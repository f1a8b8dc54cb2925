"""A node starts again in a new role, unless somebody wants it to stop."""

import asyncio
from contextlib import asynccontextmanager

from attrs import evolve

from meshswarm.model.node import NodeRole
from meshswarm.model.roster import Roster
from meshswarm.node.role import Again, RoleWatch
from meshswarm.node.start import RosterFile
from tests.support.managers import until

WORKER = Roster(role=NodeRole.WORKER, managers=())
MANAGER = evolve(WORKER, role=NodeRole.MANAGER)


@asynccontextmanager
async def watching(tmp_path):
    """The parts that follow rosters on a running worker."""
    async with asyncio.TaskGroup() as group:
        made = RoleWatch(RosterFile(tmp_path), {}, NodeRole.WORKER, asyncio.Event())
        task = group.create_task(made.run(), name="role")
        yield made
        task.cancel()


async def test_a_new_role_is_saved_before_the_node_starts_again(tmp_path):
    async with watching(tmp_path) as watch:
        watch.take(WORKER)
        watch.take(MANAGER)
        await watch._stop.wait()
        assert watch.again(None) == Again("as a manager", None)
        assert RosterFile(tmp_path).load().roster == MANAGER


async def test_whoever_stops_a_node_that_is_about_to_start_again_stops_it(tmp_path):
    async with watching(tmp_path) as watch:
        watch.take(MANAGER)
        await watch._stop.wait()
        watch.stop_for_good()
        assert watch.again(None) is None


async def test_a_role_that_a_full_disk_does_not_take_changes_nothing_yet(tmp_path, monkeypatch):
    async with watching(tmp_path) as watch:
        tried = []

        def fail(file, stored):
            tried.append(stored.roster)
            raise OSError(28, "No space left on device")

        with monkeypatch.context() as full:
            full.setattr(RosterFile, "save", fail)
            watch.take(MANAGER)
            await until(lambda: tried == [MANAGER])
        assert not watch._stop.is_set()
        watch.take(MANAGER)
        await watch._stop.wait()


async def test_a_removed_node_stops_although_its_disk_is_full(tmp_path, monkeypatch):
    async with watching(tmp_path) as watch:

        def fail(file, stored):
            raise OSError(28, "No space left on device")

        monkeypatch.setattr(RosterFile, "save", fail)
        watch.take(evolve(WORKER, is_removed=True))
        await watch._stop.wait()
        assert watch.is_removed
