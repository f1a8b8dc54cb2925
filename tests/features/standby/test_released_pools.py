"""The volume pools since release 0.4 run on as they are, and are converted with all their data.

`tests/cluster/test_released_data.py` says what the pools hold, and how they were made.
"""

import asyncio
import subprocess
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest
from attrs import evolve

from meshswarm.features.standby.agent.pools.interface import Contents
from meshswarm.features.standby.agent.pools.retained_calls import RetainedCalls
from tests.support.btrfs_pools import Host, sh
from tests.support.converting_node import ConvertingNode
from tests.support.released_data import last_state, owner_of, unpack_volumes
from tests.support.volume_files import facts_of

pytestmark = pytest.mark.docker

VOLUME = "shop_data"

COPIED = {"0.4": "3-7-1798450655066", "0.5": "3-6-1799099847589", "0.6": "2-4-1799417352838"}
"""By release: the last snapshot that the standby has fetched. Its name begins with the epoch."""


@pytest.fixture
def released(release, is_on_device, tmp_path):
    """Yield the primary, and the pool of its standby."""
    unpack_volumes(release, tmp_path, "pools", "files")
    view = asyncio.run(last_state(release, tmp_path / "data"))
    (row,) = (group for group in view.volume_sets.values() if VOLUME in group.names)
    host = Host(tmp_path / "pools", owner_of(tmp_path / "data").cluster_id)
    host.name, settings = VOLUME, {}
    with ExitStack() as ending:
        if is_on_device:
            file = next(host.folder.glob(f"*-{row.primary}/pool.img")).rename(tmp_path / "device")
            sh("truncate", "--size=2G", file)
            settings["volume_pool_device"] = loop = sh("losetup", "--find", "--show", file)
            ending.callback(subprocess.run, ["losetup", "--detach", loop], check=True)
            sh("mount", "--mkdir", loop, place := tmp_path / "resized")
            sh("btrfs", "filesystem", "resize", "max", place)
            sh("umount", place)
        ending.callback(host.close)
        yield ConvertingNode(host, view, row.id, **settings), host.pool(row.standbys[0].node_id)


@pytest.mark.parametrize(
    ("release", "is_on_device"), [*((release, False) for release in COPIED), ("0.6", True)]
)
async def test_both_pools_open_whole_and_the_primary_is_converted(release, released, tmp_path):
    node, standby = released
    row, old, copied = node.row, node.pool, COPIED[release]
    written = {path.name: facts_of(path) for path in (tmp_path / "files").iterdir()}
    names = kept, *_ = [snapshot.name for snapshot in row.kept]

    def shown():
        return Path(node.host.volume()["Options"]["device"])

    async def retained():
        (part,) = (await RetainedCalls(old, node.mirrors).listed(SimpleNamespace())).body
        return part["id"], part["at_ms"], part["epoch"]

    snapshots = frozenset({*names, copied})
    assert Contents(epoch=int(copied[0]), snapshots=snapshots) == await old.contents(row.id)
    assert Contents(snapshots=snapshots) == await standby.contents(row.id)
    assert written["kept"] == facts_of(standby.data_of(row.id, kept) / "volumes" / VOLUME)
    assert written[VOLUME] == facts_of(standby.data_of(row.id, copied) / "volumes" / VOLUME)
    assert await node.work() is None, "the primary has nothing to change or to report"
    assert written[VOLUME] == facts_of(shown())
    part, latest = await retained(), {}

    def write_last():
        (shown() / "upgraded").write_text("written during the conversion")
        latest.update(facts_of(shown()))

    await node.convert(before_stop=write_last)
    await node.convert_retained()

    assert shown().is_relative_to(node.mirrors.root)
    assert latest == facts_of(shown())
    assert "shop" == node.host.volume()["Labels"]["team"]
    assert row.kept == tuple(evolve(snapshot, position=0) for snapshot in node.row.kept)
    assert [x.position for x in node.row.kept] == await node.mirrors.snapshots(row.id)
    snapshot = await node.mirrors.show_snapshot(row.id, node.row.kept[0].position)
    assert written["kept"] == facts_of(snapshot / "volumes" / VOLUME)
    assert part == await retained()
    assert written["aside"] == facts_of(node.mirrors.root / "asides" / part[0] / "volumes" / VOLUME)
    assert [] == [
        path for name in ("sets", "asides", "trash") for path in old.root.glob(f"{name}/*")
    ]
