"""A database with `standby: postgres` of 0.5 and 0.6 opens: from both pools, and from its WAL.

`tests/cluster/test_released_data.py` says how the data was made.
"""

import asyncio
from contextlib import closing
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from attrs import evolve

from meshswarm.actions.backups.restoring import planned
from meshswarm.agent.settings import AgentSettings
from meshswarm.agent.volumes.data import VolumeData
from meshswarm.features.backup.agent.fetching import Fetcher
from meshswarm.features.backup.restic import Restic
from meshswarm.features.standby.agent.pools.interface import Contents
from meshswarm.features.standby.agent.postgres.archive import PostgresDatabases
from meshswarm.features.standby.agent.postgres.containers import Containers
from meshswarm.features.standby.agent.postgres.folders import Folders
from meshswarm.features.standby.agent.postgres.servers import PostgresServers
from meshswarm.features.standby.agent.streams.servers import copy_name
from meshswarm.model.backup_messages import Repository
from meshswarm.model.service import RuntimeKind
from meshswarm.model.volume_transfer import staged_name
from tests.support.released_data import PASSPHRASE, facts, last_state, owner_of, unpack_volumes
from tests.support.seeds import sampled
from tools.rig import postgres
from tools.rig.engine import Engine
from tools.rig.rig import raised

pytestmark = pytest.mark.engines

VOLUME, LAST_ROW = "shop_rows", 700


@pytest.fixture(scope="module", params=sampled(["0.6", "0.5"]))
def release(request):
    return request.param


@pytest.fixture(scope="module")
def kept(release, tmp_path_factory):
    """The last state of the cluster, its pools and its repository, and an engine with the image."""
    assert postgres.install() is None
    folder = tmp_path_factory.mktemp("released")
    unpack_volumes(release, folder, "pools", "repository")
    view = asyncio.run(last_state(release, folder / "data"))
    (row,) = (group for group in view.volume_sets.values() if group.policy.streams)
    cluster_id = owner_of(folder / "data").cluster_id
    with raised("a") as rig:
        (engine := Engine(rig, "a")).boot()
        postgres.put_image(engine)
        yield SimpleNamespace(
            folder=folder, view=view, row=row, cluster_id=cluster_id, engine=engine
        )


def servers_of(kept, node_id):
    """Return the part of a node's agent that keeps streamed volume groups, and that agent."""
    images = SimpleNamespace(obtain=AsyncMock(side_effect=lambda spec, _: spec.image))
    agent = SimpleNamespace(
        identity=SimpleNamespace(cluster_id=kept.cluster_id, node_id=node_id, name=node_id),
        settings=AgentSettings(
            docker_host=kept.engine.url, volume_pool_dir=str(kept.folder / "pools")
        ),
        runtimes={RuntimeKind.DOCKER: SimpleNamespace(pinned=images)},
        traffic=None,
        records={},
    )
    containers = Containers(agent)
    pool = Folders(agent.settings, agent.identity, containers)
    return PostgresServers(agent, containers, pool, None), agent


def rows_up_to(last):
    return set(range(1, last + 1))


async def test_the_primary_starts_with_all_rows(kept):
    row, (servers, _) = kept.row, servers_of(kept, kept.row.primary)
    with closing(servers.containers.engine):
        assert Contents(epoch=row.epoch) == await servers.contents(row.id)
        await servers.attach(row.id, VOLUME, adopts=False, must_exist=True)

    assert rows_up_to(LAST_ROW) == postgres.numbers_in(kept.engine, VOLUME)


async def test_the_synchronous_copy_takes_over_with_all_rows(kept):
    row, (servers, _) = kept.row, servers_of(kept, kept.row.stream.sync)
    with closing(servers.containers.engine):
        assert Contents(snapshots=frozenset({copy_name(row)})) == await servers.contents(row.id)
        await servers.begin(row.id, row.epoch + 1, copy_name(row))

    (live,) = servers.pool.folder(row.id, "live").volumes()
    assert rows_up_to(LAST_ROW) == postgres.numbers_in(kept.engine, live)


@pytest.mark.parametrize(
    ("at", "last"),
    [("200", 200), ("400", 400), (None, 500), ("600", 600)],
    ids=["before the move", "after the move", "the last backup", "after the last backup"],
)
async def test_a_restore_has_exactly_the_rows_of_its_time(release, kept, tmp_path, at, last):
    until_ms = at and facts(release)["written_ms"][at]
    (row,) = planned(kept.view, "shop_db", until_ms=until_ms)
    row, (servers, agent) = evolve(row, id=f"r{last}", attempt=1), servers_of(kept, row.node_id)
    access = Repository(url=str(kept.folder / "repository"), password=PASSPHRASE.encode())
    data = VolumeData(kept.engine.url, kept.cluster_id, row.node_id, "n1")
    fetcher = Fetcher(
        data=data, space=AsyncMock(), databases=PostgresDatabases(agent, servers, dict, data)
    )
    with closing(servers.containers.engine), closing(data):
        await fetcher.fetch(Restic(access, tmp_path), row)

    assert rows_up_to(last) == postgres.numbers_in(kept.engine, staged_name(VOLUME, row.staging))
