"""A real mirror process whose pool lies on `volume_pool_device`, which is a loop device here."""

import os
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from hashlib import file_digest
from pathlib import Path

import pytest

from meshswarm.agent.settings import AgentSettings
from meshswarm.errors import Unavailable
from meshswarm.features.standby.agent.mirror import kernel
from meshswarm.features.standby.agent.mirrored import host
from meshswarm.features.standby.mirror.interface import MIB
from meshswarm.ids import NodeId
from tests.support.mirrors import GROUP, MirrorLog, MirrorNode, lack, sh

pytestmark = [pytest.mark.chaos, pytest.mark.skipif(bool(lack()), reason=lack())]

ME = NodeId("abcdefghijklmnop")


@asynccontextmanager
async def on_device(folder: Path, size: int = 512 * MIB) -> AsyncIterator[MirrorNode]:
    """Yield a node with a blank device. Its process does not run yet."""
    node = MirrorNode(folder, ME)
    with kernel.opened(node.folder / "disk.img", os.O_RDWR | os.O_CREAT) as file:
        os.ftruncate(file, size)
        loop, node.device = kernel.attach_loop(file)
    try:
        yield node
    finally:
        await node.remove()
        os.close(loop)


def obstacle_of(node: MirrorNode) -> str:
    settings = AgentSettings(volume_pool_dir=str(node.disk), volume_pool_device=node.device)
    return host.lack_for_mirrors(settings, node.disk / "pool", ME)


async def check_that_data_lasts(node: MirrorNode) -> None:
    assert "" == obstacle_of(node)
    await node.start()
    log = MirrorLog([node])
    folder = await log.begin()
    (folder / "file").write_text("first")
    snapshot = await node.client.snapshot(GROUP)
    (folder / "file").write_text("second")
    await node.client.stop()

    assert "" == obstacle_of(node)
    await node.start()
    await log.tell(node)
    assert "second" == ((await node.client.mount(GROUP)).folder / "file").read_text()
    assert [snapshot] == await node.client.snapshots(GROUP)
    assert {"asides", "devices", "sets"} == {path.name for path in (node.disk / "pool").iterdir()}


async def test_a_blank_device_gets_xfs(tmp_path, monkeypatch):
    monkeypatch.setattr(host, "file_system_of", lambda path: "zfs")
    async with on_device(tmp_path) as node:
        await check_that_data_lasts(node)
        assert "xfs" == await sh("blkid", "--probe", "-ovalue", "-sTYPE", node.device)


@pytest.mark.skipif(not shutil.which("mkfs.btrfs"), reason="install btrfs-progs")
async def test_the_images_lie_beside_a_mounted_pool_of_release_0_6(tmp_path):
    async with on_device(tmp_path) as node:
        old = node.folder / "old"
        await sh("mkfs.btrfs", "--quiet", "--label", f"meshswarm-{ME}", node.device)
        await sh("mount", "-o", "noatime,nodiscard,X-mount.mkdir", node.device, old)
        try:
            (old / "sets").mkdir()
            await check_that_data_lasts(node)
            assert {"sets", "mirror"} == {path.name for path in old.iterdir()}
            assert (old / "mirror/groups" / GROUP / "image").exists()
        finally:
            await sh("umount", old)
        await node.client.sync(GROUP)  # the end of the old pool leaves the mirror's mount alone


@pytest.mark.parametrize(
    "filling",
    [
        "mkfs.ext4 -q $0",
        "mkfs.xfs -q -L ms-another $0",
        "printf data | dd of=$0 bs=1k seek=900 conv=notrunc,fsync",
    ],
)
async def test_other_data_on_the_device_is_left_alone(tmp_path, filling):
    def digest() -> bytes:
        with Path(node.device).open("rb") as file:
            return file_digest(file, "sha1").digest()

    async with on_device(tmp_path, 320 * MIB) as node:
        await sh("sh", "-c", filling, node.device)
        before = digest()
        assert f"{node.device} is not blank, so it is left alone" in obstacle_of(node)
        with pytest.raises(Unavailable, match="is not blank"):
            await node.start()
        assert before == digest()


async def test_a_device_that_is_small_or_missing_is_named(tmp_path):
    async with on_device(tmp_path, 100 * MIB) as node:
        assert "has less than 400 MiB" in obstacle_of(node)
        node.device = str(tmp_path / "missing")
        assert "is not a block device" in obstacle_of(node)


def test_a_pool_in_its_folder_stays_there(tmp_path):
    (tmp_path / "images.xfs").touch()
    assert "" == host.limits_of(AgentSettings(volume_pool_device="/dev/absent"), tmp_path).device
