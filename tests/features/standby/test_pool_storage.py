"""The file system of a pool of release 0.6: its space, and a pool that is left behind."""

import ctypes

import pytest

from meshswarm.agent.volumes.data import VolumeData
from meshswarm.features.standby.agent.old_pool import storage
from meshswarm.features.standby.agent.old_pool.storage import MIB
from meshswarm.features.standby.agent.pools import system
from meshswarm.features.volume_transfers.agent.steps import TransferStep
from meshswarm.model.volume_transfer import (
    TransferKind,
    TransferPhase,
    VolumeTransfer,
    staged_name,
)
from tests.features.standby import test_btrfs_pool
from tests.support.btrfs_pools import GROUP, has_space, sh

host = test_btrfs_pool.host

WRITE_AND_WAIT = 7
"""The flags with which sync_file_range(2) does what the kernel does with cached writes."""


@pytest.mark.docker
async def test_only_on_zfs_a_trimmed_pool_is_left_sparse(host, monkeypatch):
    old = await host.primary(size=2_000 * MIB, volume_pool_max_bytes=0)
    await old._grow(0)
    file = old.root.with_name("pool.img")
    sh("fstrim", str(old.root))
    monkeypatch.setattr(storage, "file_system_of", lambda _: "zfs")
    await old._grow(0)
    assert ("", True) == (await old.obstacle(), is_sparse(file))
    monkeypatch.setattr(storage, "file_system_of", lambda _: "ext4")
    await old._grow(0)
    assert not is_sparse(file)


def is_sparse(file):
    return 512 * file.stat().st_blocks < file.stat().st_size


@pytest.mark.docker
async def test_a_write_takes_its_space_whether_it_is_cached_written_back_or_committed(host):
    pool = await host.primary()

    async def free_mib():
        await pool._grow(0)
        return pool._storage.free_bytes // MIB

    before, whole = await free_mib(), ctypes.c_int64(0)
    with (host.data(pool) / "file").open("wb", buffering=0) as file:
        file.write(bytes(50 * MIB))
        cached = await free_mib()
        assert 0 == ctypes.CDLL(None).sync_file_range(file.fileno(), whole, whole, WRITE_AND_WAIT)
        written = await free_mib()
    system.sync(pool.root)
    assert [before - 50] * 3 == pytest.approx([cached, written, await free_mib()], abs=2)


@pytest.mark.docker
@pytest.mark.parametrize("has_rebooted", [False, True])
async def test_a_restored_cluster_leaves_the_pool_of_the_old_one_as_it_is(host, has_rebooted):
    old = await host.primary()
    (host.data(old) / "rows").write_text("newer than the backup")
    if has_rebooted:
        host.unmount()
    data, staged = VolumeData("", "restored", "n", "n1"), staged_name(host.name, "r")
    await data.create_own(staged)
    (await data.place_of(staged) / "rows").write_text("saved")
    warnings = []
    for phase in (TransferPhase.CHECKING, *[TransferPhase.COPYING] * 2, TransferPhase.CLEANING):
        row = VolumeTransfer(
            id="r",
            kind=TransferKind.RESTORE,
            names=(host.name,),
            source="n",
            target="n",
            phase=phase,
            retains=True,
        )
        await (step := TransferStep(row, data, None, has_space)).take()
        warnings.append(step.warning)
    data.close()
    assert (b"saved", None) == (host.shell("cat /data/rows"), host.volume()["Options"] or None)
    assert f"stays in {old.root} on n1" in warnings[0]
    await host.pool().contents(GROUP)  # mounts it again
    assert "newer than the backup" == (host.data(old) / "rows").read_text()
