"""A node with a low disk learns from its engine what fills the disk."""

import asyncio

import pytest

from meshswarm.agent.disk_space import Disk, DiskSpace
from meshswarm.agent.settings import AgentSettings
from meshswarm.features.disks.agent.inventory import EngineStorage
from meshswarm.features.disks.agent.watch import DiskWatch
from meshswarm.model.node import NodeDescription
from tests.docker.ground import HOST, started
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.docker


async def test_a_low_node_describes_its_images_containers_and_logs(ground, tmp_path):
    def full(path):
        return Disk(path=path, device=1, free_bytes=0, total_bytes=1 << 30)

    changed, facts = asyncio.Event(), NodeDescription(engine_version="1")
    watch = DiskWatch(DiskSpace(AgentSettings(), "n1", tmp_path, full), dict, changed.set)
    watch._storage = EngineStorage(HOST, {})
    async with (
        ground.running() as runtime,
        asyncio.timeout(PATIENCE_S),
        asyncio.TaskGroup() as group,
    ):
        await started(runtime, ground.spec("sleep 600"))
        await runtime.execute("t1", ("sh", "-c", "head -c 5000000 /dev/zero >/tmp/a"), PATIENCE_S)
        assert {} == (await watch.described(facts)).disk_use
        surveying = group.create_task(watch.use.run())
        await changed.wait()
        surveying.cancel()
    use = (await watch.described(facts)).disk_use
    watch._storage.close()
    assert use.keys() >= {"images", "containers' logs", "other files"}
    assert use["containers"] >= 5_000_000
