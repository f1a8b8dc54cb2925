"""The pool keeps its contract on real btrfs, with a real engine. Both pools share that engine."""

import asyncio
import io
import mmap
import os
import tarfile
from contextlib import AsyncExitStack
from pathlib import Path
from types import SimpleNamespace

import docker
import pytest
from attrs import evolve
from meshswarm.features.standby.agent.primaries import Primaries

from meshswarm.agent.runtimes.docker.engine.calls import Engine
from meshswarm.agent.runtimes.docker.volumes.volume_engine import Filling
from meshswarm.agent.volumes.data import VolumeData
from meshswarm.errors import Conflict, MeshswarmError, NotFound, Unavailable
from meshswarm.features.standby.agent.old_pool import btrfs, storage
from meshswarm.features.standby.agent.old_pool.btrfs_pool import BtrfsPool
from meshswarm.features.standby.agent.pools import live_volumes, system
from meshswarm.features.standby.agent.pools.health import use_of
from meshswarm.features.standby.agent.pools.interface import Contents
from meshswarm.features.standby.agent.pools.live_volumes import PoolEngine
from meshswarm.features.standby.agent.pools.retained_calls import RetainedCalls
from meshswarm.model.standby import (
    RETAINED_PREFIX,
    Change,
    KeptSnapshot,
    PoolFacts,
    Standby,
    VolumeGroup,
)
from meshswarm.model.volume import ARCHIVE_ROOT, Mount, MountKind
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


async def each(*pieces):
    for piece in pieces:
        yield piece


async def stream(pool, name, parent=None):
    async with pool.sending(GROUP, name, parent) as pieces:
        return b"".join([piece async for piece in pieces])


async def copy(source, target, name, parent=None):
    """Take a snapshot and copy it. Return the length of the stream."""
    await source.snapshot(GROUP, name)
    sent = await stream(source, name, parent)
    pieces = (sent[at : at + MIB] for at in range(0, len(sent), MIB))
    await target.receive(GROUP, name, parent, each(*pieces))
    return len(sent)


async def test_a_node_without_volume_groups_has_no_pool(host):
    pool = host.pool()
    assert (PoolFacts(), Contents()) == (await pool.look(), await pool.contents(GROUP))
    await pool.delete(GROUP, [])
    assert [] == list(host.folder.iterdir())


async def test_a_missing_program_is_named_with_its_package(host, monkeypatch):
    monkeypatch.setattr(storage, "find", lambda program: "btrfs" not in program)
    assert "a program is missing: install btrfs-progs" == (await host.pool().look()).obstacle


async def test_a_disk_without_space_is_an_obstacle_and_keeps_no_volume_in_a_volume_group(host):
    sh("mount", "--mkdir", "-t", "tmpfs", "-o", "size=100M", "tmpfs", str(host.folder / "small"))
    pool = host.pool(volume_pool_dir=str(host.folder / "small/pools"))
    assert "no space for a volume pool" in (await pool.look()).obstacle
    primary = Primaries("a", pool, dict, int)
    row = VolumeGroup(id=GROUP, names=(host.name,), primary="a", changes={host.name: Change.ADOPT})
    with pytest.raises(Conflict, match="no space for a volume pool"):
        await primary.work(row)
    report = await primary.work(
        evolve(row, names=(), changes={host.name: Change.RELEASE}, revision=2)
    )
    assert (2, "") == (report.revision, report.obstacle)


async def test_nodes_that_share_an_engine_take_a_volume_over_from_each_other(host):
    primary, standby = await host.primary(), host.pool("b")
    await copy(primary, standby, "1-1-0")
    await standby.check_absent(GROUP, [host.name])
    await standby.begin(GROUP, 2, "1-1-0")
    await standby.attach(GROUP, host.name, adopts=False, must_exist=True)
    await primary.retire(GROUP, keeps=True)
    assert str(host.data(standby)) == host.volume()["Options"]["device"]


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


async def test_only_differences_are_sent_whichever_node_owns_the_volume_group(host):
    primary, standby = await host.primary(), host.pool("b")
    fill(host.data(primary))
    assert await copy(primary, standby, "1-1-0") > 2 * MIB
    parent = "1-1-0"
    for epoch in (2, 3, 4):
        await primary.retire(GROUP, keeps=False)
        primary, standby = standby, primary
        await primary.begin(GROUP, epoch, parent)
        await primary.attach(GROUP, host.name, adopts=False, must_exist=True)
        host.shell(f"echo {epoch} >> /data/epochs", remove=True)
        sh("cp", "--reflink", str(host.data(primary) / "big"), str(host.data(primary) / str(epoch)))
        name = f"{epoch}-1-0"
        assert await copy(primary, standby, name, parent) < 10_000
        copied = standby.root / "sets" / GROUP / "snapshots" / name / "data/volumes" / host.name
        assert facts_of(host.data(primary)) == facts_of(copied)
        for pool in (primary, standby):
            await pool.delete(GROUP, [parent])
        parent = name
    assert "2\n3\n4\n" == (host.data(primary) / "epochs").read_text()
    assert Contents(snapshots=frozenset({parent})) == await standby.contents(GROUP)


async def test_cut_and_damaged_streams_leave_nothing(host):
    primary, standby = await host.primary(), host.pool("b")
    fill(host.data(primary))
    await primary.snapshot(GROUP, "1-1-0")
    whole = await stream(primary, "1-1-0")
    flipped = whole[:MIB] + bytes([whole[MIB] ^ 1]) + whole[MIB + 1 :]

    async def broken():
        yield whole
        raise Unavailable("a part did not arrive")

    # The stream's header has 17 bytes, and its last command 10.
    bad = [each(stream) for stream in (b"", whole[:17], whole[:MIB], whole[:-10], flipped)]
    for pieces in (*bad, broken()):
        with pytest.raises(MeshswarmError):
            await standby.receive(GROUP, "1-1-0", None, pieces)
        assert Contents() == await standby.contents(GROUP)
        assert "" == sh("btrfs", "subvolume", "list", str(standby.root))
    await standby.receive(GROUP, "1-1-0", None, each(whole))
    assert {"1-1-0"} == (await standby.contents(GROUP)).snapshots


async def test_each_write_counts_as_a_change_and_nothing_else_does(host):
    pool = await host.primary()
    path = host.data(pool) / "file"
    path.write_bytes(bytes(8192))
    with path.open("r+b", buffering=0) as file, mmap.mmap(file.fileno(), 0) as mapped:
        writes = [
            lambda: mapped.write(b"a"),
            lambda: mapped.write(b"b"),
            lambda: file.write(b"c"),
            lambda: os.setxattr(path, "user.x", b"y"),
            path.unlink,
        ]
        for number, write in enumerate(writes):
            name = f"1-{number}-0"
            await pool.snapshot(GROUP, name)
            await pool.delete(GROUP, [f"1-{number - 1}-0"])
            path.read_bytes()
            await stream(pool, name)
            assert set() == await pool.changed({GROUP: name})
            write()
            assert {GROUP} == await pool.changed({GROUP: name})


async def test_a_pool_that_broke_before_its_next_commit_does_not_count_as_unchanged(host):
    with device(host.folder) as loop:
        pool = await host.primary(volume_pool_device=loop)
        await pool.snapshot(GROUP, "1-1-0")
        with (host.data(pool) / "file").open("wb", buffering=0) as file:
            file.write(b"confirmed")
            os.fsync(file.fileno())
        sh("truncate", "--size=1M", str(host.folder / "disk"))
        sh("losetup", "--set-capacity", loop)
        with pytest.raises(OSError, match="Input/output error"):
            system.sync(pool.root)
        assert {GROUP} == await pool.changed({GROUP: "1-1-0"})
        host.unmount()


async def test_a_file_grows_for_a_copy_until_its_limit_and_then_spares_some_space(
    host, monkeypatch
):
    monkeypatch.setattr(storage, "headroom", lambda _: 128 * MIB)
    primary = await host.primary(volume_pool_max_bytes=0)
    standby = host.pool("b", volume_pool_max_bytes=400 * MIB)
    file = standby.root.with_name("pool.img")

    async def write(name):
        await primary._grow(200 * MIB)
        (host.data(primary) / name).write_bytes(b"x" * (200 * MIB))

    await write("one")
    await copy(primary, standby, "1-1-0")
    assert 256 * MIB < file.stat().st_size <= min(400 * MIB, 512 * file.stat().st_blocks)
    assert "" == standby.facts.low_space
    await write("two")
    with pytest.raises(Conflict, match="no space for the copy"):
        await copy(primary, standby, "1-2-0", "1-1-0")
    assert "free" in standby.facts.low_space
    assert {"1-1-0"} == (await standby.contents(GROUP)).snapshots


async def test_the_use_of_a_pool_tells_live_data_snapshots_and_old_data_apart(host):
    primary, standby = await host.primary(), host.pool("b")
    for name, size_mib in (("deleted", 40), ("live", 20)):
        (host.data(primary) / name).write_bytes(os.urandom(size_mib * MIB))
    await primary.snapshot(GROUP, "1-1-0")
    (host.data(primary) / "deleted").unlink()
    await copy(primary, standby, "1-2-0")
    (primary.root / "asides" / "old").write_bytes(os.urandom(60 * MIB))
    system.sync(primary.root)

    def tens_of_mib(pool):
        found = {kind: used // (10 * MIB) for kind, used in use_of([pool.root]).items()}
        return {kind: used for kind, used in found.items() if used}

    assert tens_of_mib(primary) == {"live data": 2, "snapshots": 4, "retained old data": 6}
    assert tens_of_mib(standby) == {"live data": 2}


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
    pool = host.pool()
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
    pool = host.pool()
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
    *chunks, end = [piece async for piece in retained_data.read(order(retained["id"], host.name))]
    archive = b"".join(chunk.payloads[0] for chunk in chunks)
    with tarfile.open(fileobj=io.BytesIO(archive)) as tar:
        assert (len(archive), b"words") == (end.body, tar.extractfile("./last").read())
    for wrong in (order("..", host.name), order(retained["id"], "..")):
        with pytest.raises(NotFound):
            await anext(retained_data.read(wrong))
    with pytest.raises(Conflict, match="name all volumes"):
        await retained_data.remove(order(retained["id"], "other"))
    await retained_data.remove(order(retained["id"], host.name))
    monkeypatch.setattr(f"{BtrfsPool.__module__}.LOOK_S", 0.001)
    async with asyncio.TaskGroup() as group:
        running = group.create_task(pool.run(), name="pool")
        await asyncio.to_thread(eventually, lambda: not any(host.folder.iterdir()))
        running.cancel()


async def test_only_a_blank_device_is_formatted(host):
    with device(host.folder) as loop:
        await host.primary(volume_pool_device=loop)
        host.unmount()
        assert Contents(epoch=1) == await host.pool(volume_pool_device=loop).contents(GROUP)
        host.unmount()
        other = host.pool("b", volume_pool_device=loop)
        assert "is not blank" in (await other.look()).obstacle
        # Data without a signature may be valuable too. It takes force if a host of another test
        # has started meanwhile, whose namespace has a copy of the mount.
        sh("wipefs", "--all", "--force", loop)
        with pytest.raises(Conflict, match="is not blank"):
            await other.begin(GROUP, 1, None)


async def test_a_folder_on_btrfs_needs_no_file(host):
    with device(host.folder) as loop:
        sh("mkfs.btrfs", "--quiet", loop)
        sh("mount", "--mkdir", loop, str(host.folder / "own"))
        there = {"volume_pool_dir": str(host.folder / "own/pools")}
        primary, standby = await host.primary(**there), host.pool("b", **there)
        await copy(primary, standby, "1-1-0")
        host.shell("echo x > /data/x", remove=True)
        await copy(primary, standby, "1-2-0", "1-1-0")
        assert [primary.root] == list(primary.root.parent.iterdir())
        assert {"1-1-0", "1-2-0"} == (await standby.contents(GROUP)).snapshots


async def test_subvolumes_in_a_volume_stop_the_copies_loudly_and_are_never_deleted(host):
    pool, standbys = await host.primary(), (Standby(node_id="b"),)
    row = VolumeGroup(id=GROUP, names=(host.name,), primary="a", is_ready=True, standbys=standbys)
    primary, inner = Primaries("a", pool, lambda: {GROUP: row}, int), str(host.data(pool) / "inner")
    poll = {"node_id": "b", "sets": {GROUP: {"revision": 1, "snapshots": []}}}
    await primary.work(row)
    sh("btrfs", "subvolume", "create", inner)
    assert {} == (await primary.answer_poll(SimpleNamespace(body=poll))).body
    with pytest.raises(Conflict, match="subvolumes"):
        await primary.work(row)
    sh("btrfs", "subvolume", "delete", inner)
    assert GROUP in (await primary.answer_poll(SimpleNamespace(body=poll))).body
    assert await primary.work(row) is None
    sh("btrfs", "subvolume", "create", inner)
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
    await Primaries("a", pool, dict, int).work(row)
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
    await Primaries("a", pool, dict, int).work(row)
    await pool.retire(GROUP, keeps=False)
    host.unmount()
    pool = host.pool()
    row = VolumeGroup(
        id="other", names=(host.name,), primary="a", changes={host.name: Change.ADOPT}
    )
    await Primaries("a", pool, dict, int).work(row)
    folder = Path(host.volume()["Options"]["device"])
    assert ("other", before) == (folder.parents[2].name, facts_of(folder))
