"""On real btrfs, a pool notices damaged data, and lets replaced data expire."""

import mmap
import secrets

import pytest

from meshswarm.errors import MeshswarmError
from meshswarm.features.standby.agent.btrfs.pool_copies import PoolCopies
from meshswarm.features.standby.agent.btrfs.pool_health import UNREADABLE
from tests.features.standby import test_btrfs_pool
from tests.support.btrfs_pools import MIB, SET

pytestmark = pytest.mark.docker

host = test_btrfs_pool.host


async def test_a_pool_that_takes_writes_but_cannot_read_them_is_sick(host):
    pool, marker = await host.owner(), secrets.token_bytes(MIB)
    (host.data(pool) / "table").write_bytes(marker)
    await pool.snapshot(SET, "1.1")
    with pool.root.with_suffix(".img").open("r+b") as file, mmap.mmap(file.fileno(), 0) as disk:
        disk[disk.find(marker[:64])] ^= 1
        disk.flush()

    seen = []
    for _ in range(2):
        with pytest.raises(MeshswarmError, match="Input/output error"):
            async with pool.sending(SET, "1.1", None) as pieces:
                _ = [one async for one in pieces]
        seen.append(pool.health.ailment())

    assert [None, UNREADABLE] == seen


async def test_an_aside_expires_unless_an_earlier_release_has_left_it(host):
    pool = await host.owner()
    await pool.retire(SET, keeps=True)
    (new,) = (pool.root / "asides").iterdir()
    (old := new.with_name("old.1.1")).mkdir()
    at_ms = int(new.suffix[1:])

    await PoolCopies(pool).expire(at_ms)
    assert new.exists()
    await PoolCopies(pool).expire(at_ms + 1)
    assert [old] == list(new.parent.iterdir())
