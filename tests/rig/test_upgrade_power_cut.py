"""`cluster upgrade` from release 0.6.0, with a power cut of a primary during its conversion."""

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest

from meshswarm.actions.hosts.layout import UNIT
from meshswarm.features.standby.agent.mirror import kernel
from tests.rig.test_upgrade import COPIED, PSQL, Cluster, Database
from tests.support.dev import eventually
from tests.support.released import released
from tests.support.servers import all_ready, listed, reporting, state_of
from tools.rig import postgres
from tools.rig.database import more_writes
from tools.rig.servers import kept

pytestmark = [pytest.mark.servers, pytest.mark.engines]

ON_DEVICE = Database("ondevice", "true", 5433)

BALLAST = "create table ballast as select repeat(n::text, 200) from generate_series(1, 80000) n"
"""It makes the conversion long enough for a power cut in its middle."""


@pytest.fixture
def device(tmp_path: Path) -> Iterator[str]:
    """A blank disk, which the servers see too."""
    with kernel.opened(tmp_path / "disk", os.O_RDWR | os.O_CREAT | os.O_EXCL) as file:
        os.ftruncate(file, 4 << 30)
        loop, path = kernel.attach_loop(file)
    (tmp_path / "disk").unlink()
    yield path
    os.close(loop)


@pytest.fixture
def cluster(tmp_path: Path, device: str) -> Iterator[Cluster]:
    """The old release has one database on `a`, and one in the `volume_pool_device` of `b`."""
    assert postgres.install() is None
    tree = released(tmp_path, kept.LAST_RELEASE)
    with kept.cluster(kept.LAST_RELEASE) as site, reporting(site):
        setting = f"[Service]\nEnvironment=MESHSWARM_AGENT_VOLUME_POOL_DEVICE={device}"
        site["b"].run(f'mkdir {UNIT}.d; echo "$1" > {UNIT}.d/own.conf', setting)
        site["b"].run("systemctl daemon-reload; systemctl restart meshswarm")
        made = Cluster(site, tree, (COPIED, ON_DEVICE))
        eventually(partial(all_ready, site))
        made.settle(COPIED, "a")
        made.settle(ON_DEVICE, "b")
        made.note("first")
        made.old("volume", "snapshot", "create", COPIED.volume)
        assert "" == made.sql(COPIED, BALLAST)
        made.note("second")
        eventually(made.is_in_sync)
        yield made


def test_the_conversion_continues_and_loses_no_confirmed_row(cluster: Cluster, device: str) -> None:
    site = cluster.site

    def is_half_converted() -> bool:
        assert not upgrade.done(), upgrade.result()
        (row,) = (x for x in state_of(site).volume_sets.values() if COPIED.volume in x.names)
        assert row.mirror is None, "the conversion was too quick"
        return bool(row.conversion and row.conversion.positions)

    with ThreadPoolExecutor() as threads, cluster.writing("b", "c") as writers:
        upgrade = threads.submit(site.try_, "cluster", "upgrade", "--yes", "--timeout=10m")
        while not upgrade.done() and "0.6.0" in {x["version"] for x in listed(site, "node", "ls")}:
            more_writes(writers[COPIED])
        while not is_half_converted():
            more_writes(writers[COPIED], 2)
        site["a"].cut_power()
        # The standby's copy is older than the confirmed rows, so it must not take over.
        eventually(lambda: "down" in {row["state"] for row in listed(site, "node", "ls")})
        more_writes(writers[ON_DEVICE], 200)
        site.boot("a")
        assert 0 == upgrade.result().returncode, upgrade.result().stderr
        for writer in writers.values():
            more_writes(writer)

    for database, writer in writers.items():
        found = cluster.rows(database) - writer.in_doubt
        assert {write.number for write in writer.confirmed} == found
        assert "first\nsecond\n" == cluster.sql(database, "table notes")
    assert "80000\n" == cluster.sql(COPIED, "select count(*) from ballast")
    assert all(row.mirror and row.synchronous for row in state_of(site).volume_sets.values())
    opening = ("backup", "open", COPIED.service, cluster.copy_named(COPIED.service, "snapshot"))
    assert "first\n" == site.meshswarm(*opening, "--", *PSQL, "table notes")
    looking = f"mount {device} /mnt; ls /mnt/mirror/groups/*/image; umount /mnt"
    assert site["b"].run(looking).endswith("/image")
