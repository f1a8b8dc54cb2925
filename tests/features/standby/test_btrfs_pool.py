"""A pool of release 0.6 keeps its contract on real btrfs, with a real engine."""

import asyncio
import os
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import AsyncMock

import docker
import pytest

from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.docker.volumes.volume_engine import Filling
from meshswarm.agent.volumes.data import VolumeData
from meshswarm.errors import Conflict, Unavailable
from meshswarm.features.standby.agent.old_pool import btrfs, storage
from meshswarm.features.standby.agent.old_pool.btrfs_pool import BtrfsPool
from meshswarm.features.standby.agent.old_pool.groups import OldPrimaries
from meshswarm.features.standby.agent.pools import live_volumes, system
from meshswarm.features.standby.agent.pools.health import use_of
from meshswarm.features.standby.agent.pools.interface import Contents
from meshswarm.features.standby.agent.pools.live_volumes import PoolEngine
from meshswarm.features.standby.agent.pools.retained_calls import RetainedCalls
from meshswarm.model.volume import ARCHIVE_ROOT, Mount, MountKind
from meshswarm.model.volume_group import (
    RETAINED_PREFIX,
    Change,
    KeptSnapshot,
    VolumeGroup,
)
from tests.support.btrfs_pools import GROUP, MIB, Host, device, sh
from tests.support.dev import eventually
from tests.support.docker_engine import IMAGE
from tests.support.images import tar_of
from tests.support.volume_files import facts_of, fill

pytestmark = pytest.mark.docker


@pytest.fixture
def host(tmp_path):
    made = Host(tmp_path / "pools")
    made.folder.mkdir()
    yield made
    made.close()


async def test_a_node_without_volume_groups_has_no_pool(host):
    pool = host.pool()
    assert "this release creates none" in await pool.obstacle()
    assert Contents() == await pool.contents(GROUP)
    await pool.delete(GROUP, [])
    assert [] == list(host.folder.iterdir())


async def test_the_image_fills_a_new_volume_and_a_missing_pool_starts_nothing(host):
    pool = await host.primary()
    host.shell("true", at="/bin", remove=True)
    assert (host.data(pool) / "busybox").exists()
    assert "shop" == host.volume()["Labels"]["team"]
    host.unmount()
    with pytest.raises(docker.errors.APIError, match="no such file"):
        host.shell("true")
    assert Contents(epoch=1) == await host.pool().contents(GROUP), "as after a reboot"
    assert b"" != host.shell("ls /data")


async def test_a_file_grows_until_its_limit_and_then_spares_some_space(host, monkeypatch):
    monkeypatch.setattr(storage, "headroom", lambda _: 128 * MIB)
    pool = await host.primary(size=256 * MIB, volume_pool_max_bytes=400 * MIB)
    await pool.require_space("one", 200 * MIB)
    (host.data(pool) / "one").write_bytes(b"x" * (200 * MIB))

    file = pool.root.with_name("pool.img").stat()
    assert 256 * MIB < file.st_size <= min(400 * MIB, 512 * file.st_blocks)
    with pytest.raises(Conflict, match="no space for two"):
        await pool.require_space("two", 200 * MIB)


async def test_the_use_of_a_pool_tells_live_data_snapshots_and_old_data_apart(host):
    primary = await host.primary()
    for name, size_mib in (("deleted", 40), ("live", 20)):
        (host.data(primary) / name).write_bytes(os.urandom(size_mib * MIB))
    await primary.snapshot(GROUP, "1-1-0")
    (host.data(primary) / "deleted").unlink()
    (primary.root / "asides" / "old").write_bytes(os.urandom(60 * MIB))
    system.sync(primary.root)

    def tens_of_mib(pool):
        found = {kind: used // (10 * MIB) for kind, used in use_of([pool.root]).items()}
        return {kind: used for kind, used in found.items() if used}

    assert tens_of_mib(primary) == {"live data": 2, "snapshots": 4, "retained old data": 6}


class Killed(BaseException):
    """Ends a call without running its handlers of errors."""


@pytest.fixture
def left(monkeypatch):
    """Return a list whose one number says after how many more steps a move is killed."""
    left = [-1]

    def mortal(step):
        def stepped(*arguments):
            result = step(*arguments)
            left[0] -= 1
            if left[0] == 0:
                raise Killed
            return result

        return stepped

    async def half_copy(self, source, target, copy=live_volumes.LiveVolume._copy):
        await copy(self, source, target)
        (target / "big").rename(target / "half")
        mortal(lambda: None)()
        (target / "half").rename(target / "big")
        os.utime(target, ns=(source.stat().st_atime_ns, source.stat().st_mtime_ns))

    monkeypatch.setattr(system, "sync", mortal(system.sync))
    monkeypatch.setattr(live_volumes.LiveVolume, "_copy", half_copy)
    for name in ("take_away", "point", "make_volume"):
        monkeypatch.setattr(PoolEngine, name, mortal(getattr(PoolEngine, name)))
    return left


@pytest.mark.parametrize("first", ["adopt", "release"])
async def test_a_move_between_engine_and_pool_may_end_after_any_step(host, left, first):
    """After each interruption, the user may also have changed their mind."""
    pool = host.old_pool()
    plain = Path(host.api.volumes.create(host.name, labels={"old": "yes"}).attrs["Mountpoint"])
    fill(plain)
    facts = facts_of(plain)
    await pool.begin(GROUP, 1, None)

    async def move(how, steps=-1):
        left[0] = steps
        if how == "adopt":
            await pool.attach(GROUP, host.name, adopts=True, must_exist=True)
        else:
            await pool.release(GROUP, host.name, keeps=True)
        assert facts == facts_of(host.data(pool) if how == "adopt" else plain)
        assert (how == "adopt") == bool(host.volume()["Options"]) == host.data(pool).exists()
        assert {"old": "yes"} == host.volume()["Labels"]

    other = "release" if first == "adopt" else "adopt"
    for steps in range(1, 100):
        for then in (first, other):
            await move(other)
            try:
                await move(first, steps)
            except Killed:
                await move(then)
            else:
                assert steps > 5
                return
    pytest.fail("the move never ends")


async def test_volumes_that_are_used_foreign_or_too_large_stay_as_they_are(host):
    pool = host.old_pool()
    await pool.begin(GROUP, 1, None)
    with pytest.raises(Conflict, match="is gone"):
        await pool.attach(GROUP, host.name, adopts=True, must_exist=True)
    container = host.start("sleep 1000")
    with pytest.raises(Unavailable, match="still runs"):
        await pool.attach(GROUP, host.name, adopts=True, must_exist=True)
    container.remove(force=True)
    with pytest.raises(Conflict, match="another volume"):
        await pool.attach(GROUP, host.name, adopts=False, must_exist=False)
    with pytest.raises(Conflict, match="another volume"):
        await pool.check_absent(GROUP, [host.name])
    sh("fallocate", "--length=400M", f"{host.volume()['Mountpoint']}/large")
    with pytest.raises(Conflict, match="no space"):
        await pool.attach(GROUP, host.name, adopts=True, must_exist=True)
    assert not host.volume()["Options"]


async def test_a_pruned_volume_returns_and_a_backup_is_restored_into_the_pool(host):
    pool, data = await host.primary(), VolumeData("", "c", "a", "a")
    fill(host.data(pool))
    facts, staged = facts_of(host.data(pool)), f"{host.name}-staged"
    host.api.volumes.get(host.name).remove()
    await pool.show(GROUP, [host.name, "other"])
    await data.check_plain(host.name)
    await data.create(staged, {})
    async with data.reading(host.name) as pieces:
        await data.write(staged, pieces)
    (host.data(pool) / "later").touch()
    await data.replace(host.name, staged)
    assert facts == facts_of(host.data(pool))
    large = Path(host.api.volumes.get(staged).attrs["Mountpoint"], "large")
    await asyncio.to_thread(large.write_bytes, b"x" * (300 * MIB))
    with pytest.raises(Conflict, match="full"):
        await data.replace(host.name, staged)
    data.close()
    assert facts == facts_of(host.data(pool)), "a restore that fails changes nothing"


async def test_data_is_retained_until_it_is_removed_and_then_the_pool_goes(host, monkeypatch):
    pool = await host.primary()
    (host.data(pool) / "last").write_text("words")
    await pool.retire(GROUP, keeps=True)
    await pool.delete(GROUP, [])
    assert [] == host.api.volumes.list(filters={"name": host.name})
    retained_data = RetainedCalls(pool)

    def order(retained_id, *volumes):
        return SimpleNamespace(body={"id": retained_id, "volumes": list(volumes)})

    (retained,) = (await retained_data.listed(SimpleNamespace())).body
    assert (GROUP, 1, [host.name]) == (
        retained["set_id"],
        retained["epoch"],
        list(retained["volumes"]),
    )
    with pytest.raises(Conflict, match="name all volumes"):
        await retained_data.remove(order(retained["id"], "other"))
    await retained_data.remove(order(retained["id"], host.name))
    monkeypatch.setattr(f"{BtrfsPool.__module__}.LOOK_S", 0.001)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(pool.run(), name="pool")
        await asyncio.to_thread(eventually, lambda: not any(host.folder.iterdir()))
        running.cancel()


async def test_a_pool_on_a_device_is_found_after_a_reboot_and_only_by_its_node(host):
    with device(host.folder) as loop:
        sh("mkfs.btrfs", "--quiet", "--label", "meshswarm-a", loop)
        await host.pool(volume_pool_device=loop).begin(GROUP, 1, None)
        host.unmount()
        assert Contents(epoch=1) == await host.pool(volume_pool_device=loop).contents(GROUP)
        assert Contents() == await host.pool("b", volume_pool_device=loop).contents(GROUP)
        host.unmount()


async def test_subvolumes_in_a_volume_stop_snapshots_loudly_and_are_never_deleted(host):
    pool = await host.primary()
    sh("btrfs", "subvolume", "create", inner := str(host.data(pool) / "inner"))
    with pytest.raises(Conflict, match="subvolumes"):
        await pool.snapshot(GROUP, "kept-1-1")
    await pool.retire(GROUP, keeps=False)
    assert list(pool.root.glob("asides/*/volumes/*/inner"))
    await pool.begin(GROUP, 3, f"{RETAINED_PREFIX}1")
    assert (True, []) == (btrfs.is_subvolume(Path(inner)), list(pool.root.glob("asides/*")))
    assert 3 == (await pool.contents(GROUP)).epoch


async def test_the_sweep_spares_the_snapshot_of_a_backup_that_begins_meanwhile(host, monkeypatch):
    pool = await host.primary()
    for name in ("0-earlier", f"backup-{GROUP}"):
        (pool.root / "trash" / name).mkdir()
    destroy, snapshots = pool._destroy, []

    async def begin_backup_first(path):
        monkeypatch.undo()
        snapshots.append(await backups.enter_async_context(pool.frozen(GROUP)))
        await destroy(path)

    monkeypatch.setattr(pool, "_destroy", begin_backup_first)
    async with AsyncExitStack() as backups, pool.used():
        await pool._tend()
        assert [True] == [snapshot.exists() for snapshot in snapshots]


async def test_a_volume_that_has_left_its_volume_group_does_not_return_with_a_snapshot(host):
    pool, kept = await host.primary(), KeptSnapshot(name="kept-1-1", names=(host.name, "left"))
    host.data(pool).with_name("left").mkdir()
    await pool.snapshot(GROUP, kept.name)
    row = VolumeGroup(
        id=GROUP, names=(host.name,), primary="a", epoch=2, base=kept.name, kept=(kept,)
    )
    await OldPrimaries("a", pool, AsyncMock()).work(row)
    assert [host.data(pool)] == list(host.data(pool).parent.iterdir())


async def test_no_snapshot_has_a_part_of_the_files_that_fill_a_volume(host):
    pool, engine = await host.primary(), Engine("", 1)
    archive = tar_of({f"{ARCHIVE_ROOT}/{name}": bytes(MIB) for name in "ab"})

    def pieces():
        yield archive[: 3 * MIB // 2]
        eventually(lambda: any(host.data(pool).parents[1].rglob("a")))
        assert [] == list(host.data(pool).iterdir())
        yield archive[3 * MIB // 2 :]

    filling = Filling(engine, Mount(kind=MountKind.VOLUME, source=host.name, target="/d"), IMAGE)
    await asyncio.to_thread(filling.fill, pieces, is_large=True)
    engine.close()
    assert b"a\nb\n" == host.shell("ls /data", remove=True)


async def test_a_volume_passes_from_one_volume_group_to_another_across_a_reboot(host):
    pool = await host.primary()
    fill(host.data(pool))
    before = facts_of(host.data(pool))
    leaving = {host.name: Change.RELEASE}
    row = VolumeGroup(id=GROUP, names=(), primary="a", changes=leaving, revision=2, started_epoch=1)
    await OldPrimaries("a", pool, AsyncMock()).work(row)
    await pool.retire(GROUP, keeps=False)
    host.unmount()
    pool = host.pool()
    row = VolumeGroup(
        id="other", names=(host.name,), primary="a", changes={host.name: Change.ADOPT}
    )
    await OldPrimaries("a", pool, AsyncMock()).work(row)
    folder = Path(host.volume()["Options"]["device"])
    assert ("other", before) == (folder.parents[2].name, facts_of(folder))
