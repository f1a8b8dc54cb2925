"""A takeover cancels the work on a copy at any moment, and must then find a complete one."""

import asyncio
import errno
import os
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from unittest import mock

import pytest
from attrs import evolve

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.errors import MeshswarmError
from meshswarm.features.standby.agent.pools import system
from meshswarm.features.standby.agent.postgres import servers
from meshswarm.features.standby.agent.postgres.folders import Folders
from meshswarm.features.standby.agent.postgres.follower import CopyServer
from meshswarm.features.standby.agent.streams.copies import StreamCopies
from meshswarm.features.standby.agent.streams.servers import copy_name
from meshswarm.model.postgres import Server, Source
from meshswarm.model.registry import NeededImage
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.model.wal import Stream
from tests.support.managers import until

ROW = VolumeGroup(id="set", revision=2, names=("data",), primary="other")


def server(system_id):
    owner = {"uid": os.getuid(), "gid": os.getgid()}
    return Server(image=NeededImage(image="postgres"), folder=".", system=system_id, **owner)


@pytest.fixture
def node(tmp_path, monkeypatch):
    """The servers of a standby with an old copy. Its `pg_basebackup` succeeds at once."""
    containers = mock.AsyncMock(calls=Calls("test", 2), engine=mock.Mock())
    containers.passing = lambda *_: nullcontext()
    containers.running.return_value, containers.config.return_value = False, {}
    for name in ("_address", "_place"):
        monkeypatch.setattr(CopyServer, name, mock.Mock())
    monkeypatch.setattr(servers, "TEND_S", 0.01)
    settings = SimpleNamespace(volume_pool_dir=tmp_path, low_disk_percent=0, low_disk_bytes=0)
    me = SimpleNamespace(cluster_id="c", node_id="n", name="n")
    pool = Folders(settings, me, containers)
    old = pool.folder(ROW.id, "copy")
    old.create_volume("data", {}, server(1))
    old.save_files({})
    old.save("name", b"old")
    agent = SimpleNamespace(identity=me, session=SimpleNamespace(clock=SimpleNamespace(now_ms=int)))
    return servers.PostgresServers(agent, containers, pool, None)


async def test_the_new_copy_is_in_place_while_the_old_one_is_deleted(node):
    is_deleting = asyncio.Event()

    async def delete_slowly(*_):
        is_deleting.set()
        await asyncio.Future()

    (earlier := node.pool.root / "trash-of-an-earlier-process").mkdir()
    async with asyncio.TaskGroup() as tasks:
        tending = tasks.create_task(node.run())
        await until(lambda: not earlier.exists() and not any(node.pool.root.glob("trash-*")))
        with mock.patch.object(system, "run", delete_slowly):
            copying = tasks.create_task(node.follower(ROW.id).copy(ROW, Source(server=server(1))))
            await is_deleting.wait()
        copying.cancel()
        await asyncio.wait([copying])

        assert {copy_name(ROW)} == (await node.contents(ROW.id)).snapshots
        await until(lambda: not any(node.pool.root.glob("trash-*")))
        tending.cancel()


async def test_the_copy_of_another_database_is_retained(node):
    await node.follower(ROW.id).copy(ROW, Source(server=server(2)))

    assert {copy_name(ROW)} == (await node.contents(ROW.id)).snapshots
    assert ["old"] == [path.read_text() for path in node.pool.root.glob("asides/*/name")]


async def test_the_old_copy_stays_if_the_disk_refuses_to_rename_the_new_one(node, monkeypatch):
    rename = Path.rename

    def refuse(source, target):
        if (source.name, target.name) == ("incoming", "copy"):
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        return rename(source, target)

    monkeypatch.setattr(Path, "rename", refuse)
    with pytest.raises(MeshswarmError):
        await node.follower(ROW.id).copy(ROW, Source(server=server(1)))

    assert {"old"} == (await node.contents(ROW.id)).snapshots


@pytest.mark.parametrize("names", [{"new"}, set()], ids=["complete", "partial"])
async def test_the_next_process_puts_a_complete_new_copy_in_place(node, names):
    node.pool.folder(ROW.id, "copy").move(node.pool.root / "trash-of-a-killed-process")
    (incoming := node.pool.folder(ROW.id, "incoming")).create_volume("data", {}, server(1))
    for name in names:
        incoming.save("name", name.encode())

    await node.tidy(ROW)

    assert names == (await node.contents(ROW.id)).snapshots


@pytest.mark.parametrize(("sync", "retained_data"), [(None, 1), ("third", 0)])
async def test_a_dropped_primary_retains_its_data_unless_another_copy_exists(
    node, monkeypatch, sync, retained_data
):
    live, copy = (node.pool.folder(ROW.id, name) for name in ("live", "copy"))
    copy.move(live.path)
    live.save("epoch", b"1")
    monkeypatch.setattr(Folders, "hide", mock.AsyncMock())
    monkeypatch.setattr(CopyServer, "demote", lambda *_: asyncio.to_thread(live.move, copy.path))
    row = evolve(ROW, epoch=2, started_epoch=2, spare_epoch=1, base="b", stream=Stream(sync=sync))

    await StreamCopies("n", node, dict, None, None, str).drop(row)

    assert retained_data == len(list(node.pool.root.glob("asides/*/volumes/data")))
    assert not live.path.parent.exists()


@pytest.mark.parametrize("case", ["low disk", "enough space", "not spare", "other files"])
async def test_only_spare_old_data_gives_way_and_only_to_a_low_disk(tmp_path, monkeypatch, case):
    containers = mock.AsyncMock(calls=Calls("test", 2))
    me = SimpleNamespace(cluster_id="c", node_id="n", name="n")
    pool = Folders(SimpleNamespace(volume_pool_dir=tmp_path), me, containers)
    live = pool.folder(ROW.id, "live")
    live.create_volume("data", {}, evolve(server(1), folder="pg"))
    live.save("epoch", b"1")
    if case == "other files":
        (live.volumes()[0] / "upload").touch()
    await pool.retain(live)
    monkeypatch.setattr(pool, "spare_bytes", lambda: servers.SPARE_BYTES - (case != "enough space"))
    own = servers.PostgresServers(mock.Mock(), containers, pool, mock.Mock())
    own.spare = lambda: [(ROW.id, 2 if case == "not spare" else 1)]
    await own._give_way()
    assert (case != "low disk") == any(pool.root.glob("asides/*"))
