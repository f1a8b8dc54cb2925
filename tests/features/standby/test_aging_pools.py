"""On real btrfs, a pool notices damaged data, lets replaced data expire, and does not grow."""

import asyncio
import errno
import itertools
import mmap
import os
import secrets
from pathlib import Path
from random import Random

import pytest

from meshswarm.errors import MeshswarmError
from meshswarm.features.standby.agent.old_pool import btrfs, storage
from meshswarm.features.standby.agent.pools import system
from meshswarm.features.standby.agent.pools.health import UNREADABLE
from meshswarm.features.standby.agent.pools.retained import retained_in
from meshswarm.features.standby.agent.pools.retained_calls import PoolCopies
from meshswarm.model.backup import Origin, OriginKind
from tests.features.standby import test_btrfs_pool
from tests.support.btrfs_pools import GROUP, MIB, sh
from tests.support.patience import PATIENCE_S
from tests.support.seeds import sampled

pytestmark = pytest.mark.docker

host = test_btrfs_pool.host


async def test_a_pool_that_takes_writes_but_cannot_read_them_is_unhealthy(host):
    pool, marker = await host.primary(), secrets.token_bytes(MIB)
    (host.data(pool) / "table").write_bytes(marker)
    await pool.snapshot(GROUP, "1.1")
    with pool.root.with_suffix(".img").open("r+b") as file, mmap.mmap(file.fileno(), 0) as disk:
        disk[disk.find(marker[:64])] ^= 1
        disk.flush()

    seen = []
    for _ in range(2):
        with pytest.raises(MeshswarmError, match="Input/output error"):
            async with pool.sending(GROUP, "1.1", None) as pieces:
                _ = [piece async for piece in pieces]
        seen.append(pool.health.condition())

    assert [None, UNREADABLE] == seen


async def test_retained_data_does_not_expire_even_if_release_0_6_has_marked_it(host):
    pool = await host.primary()
    await pool.retire(GROUP, keeps=True)
    (new,) = (pool.root / "asides").iterdir()
    (old := new.with_name("old.1.1")).mkdir()
    (old / "expires").touch()

    assert [False, False] == [retained.expires for retained in retained_in(new.parent)]


async def test_a_retained_snapshot_outlasts_its_group_and_can_be_opened(host):
    pool = await host.primary()
    (host.data(pool) / "table").write_text("then")
    await pool.snapshot(GROUP, "kept-7-1000")
    for _ in range(2):
        await pool.retain(GROUP, "kept-7-1000", "keepme")
    await pool.retire(GROUP, keeps=False)
    await pool.delete(GROUP, ["kept-7-1000"])

    (retained,) = retained_in(pool.root / "asides")
    assert (GROUP, 1000, "keepme") == (retained.group_id, retained.at_ms, retained.snapshot_label)
    origin = Origin(kind=OriginKind.ASIDE, node_id="a", key=retained.id, at_ms=retained.at_ms)
    assert await PoolCopies(pool, host.mirrors(), dict).open(
        origin, host.name, "staging", host.name
    )
    assert b"then" == host.shell("cat /data/table", remove=True)


def settled_use(pool):
    """Return the bytes of the pool's file, chunks, data and metadata, and its subvolumes."""
    sh("btrfs", "filesystem", "sync", pool.root)  # this also wakes the cleaner of deleted snapshots
    sh("btrfs", "subvolume", "sync", "-s1", pool.root)
    system.sync(pool.root)
    name = sh("findmnt", "--noheadings", "--first-only", "--output=UUID", pool.root)
    counters = Path("/sys/fs/btrfs", name, "allocation")
    return {
        "file": pool.root.with_suffix(".img").stat().st_size,
        "chunks": btrfs.allocation(pool.root)[0],
        "data": int((counters / "data/bytes_used").read_text()),
        "metadata": int((counters / "metadata/bytes_used").read_text()),
        "subvolumes": len(sh("btrfs", "subvolume", "list", pool.root).splitlines()),
    }


@pytest.mark.timeout(3_600)
@pytest.mark.parametrize("rounds", sampled([20, 700]))
async def test_three_times_as_many_copies_leave_both_pools_as_large_as_before(host, rounds):
    """Each round rewrites pages of a table, replaces a file, and copies the difference."""
    primary = await host.primary(volume_pool_max_bytes=0)
    standby, random = host.pool("b", volume_pool_max_bytes=0), Random(1)
    (table := host.data(primary) / "table").write_bytes(random.randbytes(MIB))
    seen, parent = [], None
    for number in range(1, 3 * rounds + 1):
        with table.open("r+b") as file:
            for page in random.sample(range(128), 32):
                file.seek(8_192 * page)
                file.write(random.randbytes(8_192))
        table.with_name(f"upload-{number}").write_bytes(random.randbytes(200_000))
        table.with_name(f"upload-{number - 10}").unlink(missing_ok=True)
        await test_btrfs_pool.copy(primary, standby, name := f"1.{number}", parent)
        for pool in (primary, standby):
            await pool.delete(GROUP, [parent] if parent else [])
            await pool._tend()
        parent = name
        if number in (rounds, 3 * rounds):
            seen.append([await asyncio.to_thread(settled_use, side) for side in (primary, standby)])

    for early, late in zip(*seen, strict=True):
        assert late.pop("chunks") - early.pop("chunks") < early["file"] // 9  # one may be spare
        assert pytest.approx(early, rel=0.4) == late


async def fragmented_pool(host):
    """Return a pool that was full once. Few files are left, but they lie in all of its chunks."""
    pool = await host.primary(volume_pool_max_bytes=400 * MIB)
    folder = host.data(pool)

    def fill():
        for number in itertools.count():
            with (folder / f"large-{number}").open("wb") as file:
                os.posix_fallocate(file.fileno(), 0, 2 * MIB)

    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        fill()
    system.sync(folder)
    for path in folder.glob("large-*[1-9]"):
        path.unlink()
    system.sync(folder)
    return pool


def add_small_files(pool, folder):
    """Write 500 files whose content btrfs keeps in its metadata."""
    for _ in range(500):
        (folder / secrets.token_hex(8)).write_bytes(b"x" * 2_000)
    system.sync(pool.root)


async def test_a_pool_without_space_for_metadata_is_full_although_df_shows_free_space(host):
    pool = await fragmented_pool(host)

    def fill():
        while True:
            add_small_files(pool, host.data(pool))

    with pytest.raises(OSError, match=os.strerror(errno.ENOSPC)):
        fill()
    system.sync(pool.root)
    await pool._tend()

    assert 0 == pool._storage.free_bytes
    assert pool.facts.low_space


async def test_a_pool_that_cannot_grow_gives_sparse_chunks_to_its_metadata(host, monkeypatch):
    monkeypatch.setattr(storage, "COMPACT_S", 0.01)
    pool = await fragmented_pool(host)
    first_bytes = btrfs.metadata_chunks(pool.root)[1]

    async def has_space():
        await pool._tend()
        free, whole = btrfs.metadata_chunks(pool.root)
        allocated, total = btrfs.allocation(pool.root)
        return free >= whole // 4 + 8 * MIB or total - allocated >= total // 20

    async with asyncio.TaskGroup() as group:
        compacting = group.create_task(pool.keep_compacting(), name="compaction")
        for _ in range(first_bytes // MIB):
            add_small_files(pool, host.data(pool))
            async with asyncio.timeout(PATIENCE_S):
                while not await has_space():  # noqa: ASYNC110 -- the kernel sends no event
                    await asyncio.sleep(0.05)
        compacting.cancel()

    free, whole = btrfs.metadata_chunks(pool.root)
    assert whole - free > first_bytes
    assert "" == pool.facts.low_space
