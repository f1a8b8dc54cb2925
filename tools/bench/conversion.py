"""Measure the conversion of a volume group of release 0.6, beside `rsync --checksum`. Takes root.

The volume has one large table, many uploads and two snapshots. Before each snapshot and before the
stop, 1,000 pages of the table are rewritten. The peer makes the same last pass into a plain folder.
"""

import argparse
import asyncio
import os
import sys
import tempfile
import time
from pathlib import Path
from random import Random

from attrs import evolve

from meshswarm.features.standby.agent.old_pool.trees import WRITE_NS
from meshswarm.ids import NodeId
from meshswarm.model.volume_group import VolumeGroup
from meshswarm.store.topics.volume_groups import KeepSnapshot
from tests.support.btrfs_pools import GROUP, MIB, Host, sh
from tests.support.converting_node import ConvertingNode
from tests.support.standby_world import StandbyWorld
from tools.bench.lab import emit
from tools.rig.engine import engine_obstacle

PAGE = 8 << 10


def fill(folder: Path, mib: int, files: int) -> None:
    """Write the table and the uploads."""
    with (folder / "table").open("wb") as table:
        table.writelines(os.urandom(MIB) for _ in range(mib))
    for number in range(files):
        (inner := folder / str(number % 256)).mkdir(exist_ok=True)
        (inner / str(number)).write_bytes(os.urandom(3_000))


def rewrite(table: Path, random: Random) -> None:
    """Rewrite scattered pages, as a database does."""
    with table.open("r+b") as file:
        for page in random.sample(range(table.stat().st_size // PAGE), 1_000):
            file.seek(page * PAGE)
            file.write(random.randbytes(PAGE))


async def measure(host: Host, mib: int, files: int) -> None:
    """Convert a group, and print the times."""
    pool = await host.primary(size=(2 * mib + files // 100 + 1_000) * MIB, volume_pool_max_bytes=0)
    row = VolumeGroup(id=GROUP, names=(host.name,), primary=NodeId("a"), started_epoch=1)
    view = StandbyWorld().view
    view = evolve(view, volume_sets=view.volume_sets.set(GROUP, evolve(row, is_ready=True)))
    node, data, random = ConvertingNode(host, view, GROUP), host.data(pool), Random(1)
    fill(data, mib, files)
    for _ in range(2):
        node.do(KeepSnapshot(id=GROUP))
        await node.work()
        rewrite(data / "table", random)
    peer = ("rsync", "-aHAX", "--inplace", "--no-whole-file", "--checksum", f"{data}/")
    sh(*peer, host.folder / "peer")
    await asyncio.sleep(WRITE_NS / 10**9)  # younger files count as changed
    times_s = [time.monotonic()]

    def before_stop() -> None:
        times_s.append(time.monotonic())
        rewrite(data / "table", random)
        times_s.append(time.monotonic())
        sh(*peer, host.folder / "peer")
        sh("sync", "--file-system", host.folder)
        times_s.append(time.monotonic())

    await node.convert(before_stop)
    if node.row.mirror is None:
        sys.exit(f"error: {node.row.failure}")
    figures = {"running_s": times_s[1] - times_s[0], "stopped_s": time.monotonic() - times_s[3]}
    figures["rsync_stopped_s"] = times_s[3] - times_s[2]
    rounded = {name: round(took_s, 1) for name, took_s in figures.items()}
    emit("conversion", "group", mib=mib, files=files, **rounded, load=round(os.getloadavg()[0], 1))


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="bench conversion", description=__doc__)
    parser.add_argument("--mib", type=int, default=2_000, help="the size of the table")
    parser.add_argument("--files", type=int, default=50_000, help="the number of uploads")
    wanted = parser.parse_args()
    if obstacle := engine_obstacle():
        sys.exit(f"error: {obstacle}")
    with tempfile.TemporaryDirectory() as folder:
        (pools := Path(folder, "pools")).mkdir()
        host = Host(pools)
        try:
            asyncio.run(measure(host, wanted.mib, wanted.files))
        finally:
            host.close()


if __name__ == "__main__":
    main()
