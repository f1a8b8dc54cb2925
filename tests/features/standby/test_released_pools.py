"""The volume pools since release 0.4 are used as they are, by the primary and by its standby.

`tests/cluster/test_released_data.py` says what the pools hold, and how they were made.
"""

import asyncio
import subprocess
from contextlib import closing, suppress
from pathlib import Path
from types import SimpleNamespace

import docker
import pytest
from meshswarm.features.standby.agent.primaries import Primaries

from meshswarm.agent.settings import AgentIdentity, AgentSettings
from meshswarm.features.standby.agent.old_pool.btrfs_pool import BtrfsPool
from meshswarm.features.standby.agent.pools.interface import Contents
from meshswarm.features.standby.agent.pools.retained_calls import RetainedCalls
from meshswarm.model.node import NodeRole
from tests.support.released_data import last_state, owner_of, unpack_volumes
from tests.support.volume_files import facts_of

pytestmark = pytest.mark.docker

VOLUME = "shop_data"

COPIED = {"0.4": "3-7-1798450655066", "0.5": "3-6-1799099847589", "0.6": "2-4-1799417352838"}
"""By release: the last snapshot that the standby has fetched. Its name begins with the epoch."""


@pytest.fixture
def released(release, tmp_path):
    """Yield the group's row, the pools of its primary and its standby, and the engine's client."""
    unpack_volumes(release, tmp_path, "pools", "files")
    rows = asyncio.run(last_state(release, tmp_path / "data")).volume_sets.values()
    (row,) = (group for group in rows if VOLUME in group.names)
    settings = AgentSettings(
        volume_pool_dir=str(tmp_path / "pools"), volume_pool_max_bytes=256 << 20
    )

    def pool_of(node_id):
        me = AgentIdentity(
            node_id=node_id,
            name=node_id,
            role=NodeRole.WORKER,
            cluster_id=owner_of(tmp_path / "data").cluster_id,
            incarnation=1,
        )
        return BtrfsPool(settings, me, lambda _: {}, None, lambda: None)

    pools = pool_of(row.primary), pool_of(row.standbys[0].node_id)
    with closing(docker.from_env(use_context=False)) as engine:
        yield row, *pools, engine
        with suppress(docker.errors.NotFound):
            engine.api.remove_volume(VOLUME)
    for pool in pools:
        pool._engine.close()
        if pool.root.is_mount():
            subprocess.run(["umount", "--lazy", pool.root], check=True)


def shown_by(engine):
    """Return the folder that the engine's volume shows."""
    return Path(engine.volumes.get(VOLUME).attrs["Options"]["device"])


@pytest.mark.parametrize(("release", "copied"), COPIED.items(), ids=list(COPIED))
async def test_both_pools_open_whole_and_go_on_with_differences(released, copied, tmp_path):
    row, primary, standby, engine = released
    written = {path.name: facts_of(path) for path in (tmp_path / "files").iterdir()}
    kept = [snapshot.name for snapshot in row.kept]

    def in_snapshot(pool, name):
        return facts_of(pool.root / "sets" / row.id / "snapshots" / name / "data/volumes" / VOLUME)

    snapshots = frozenset({*kept, copied})
    assert Contents(epoch=int(copied[0]), snapshots=snapshots) == await primary.contents(row.id)
    assert Contents(snapshots=snapshots) == await standby.contents(row.id)
    for pool in (primary, standby):
        assert written["kept"] == in_snapshot(pool, kept[0])
        assert written[VOLUME] == in_snapshot(pool, copied)
    (retained,) = (await RetainedCalls(primary).listed(SimpleNamespace())).body
    assert written["aside"] == facts_of(
        primary.root / "asides" / retained["id"] / "volumes" / VOLUME
    )

    primaries = Primaries(row.primary, primary, lambda: {row.id: row}, int)
    assert await primaries.work(row) is None, "the primary has nothing to change or to report"
    assert written[VOLUME] == facts_of(shown_by(engine))
    assert "shop" == engine.volumes.get(VOLUME).attrs["Labels"]["team"]

    (shown_by(engine) / "upgraded").write_text("written after the upgrade")
    latest = facts_of(shown_by(engine))
    holding = {"revision": row.revision, "snapshots": sorted(snapshots)}
    poll = {"node_id": row.standbys[0].node_id, "sets": {row.id: holding}}
    newest = (await primaries.answer_poll(SimpleNamespace(body=poll))).body[row.id]["newest"]
    async with primary.sending(row.id, newest, copied) as pieces:
        difference = b"".join([piece async for piece in pieces])
    assert len(difference) < 2_000, "the volume has at least 20,000 bytes"

    async def arriving():
        yield difference

    await standby.receive(row.id, newest, copied, arriving())
    await standby.begin(row.id, row.epoch + 1, newest)
    await standby.attach(row.id, VOLUME, adopts=False, must_exist=True)
    assert shown_by(engine).is_relative_to(standby.root)
    assert latest == facts_of(shown_by(engine))
