"""An engine that cannot save a container's state, as on a full disk, keeps listing the old one."""

import subprocess
from contextlib import closing, contextmanager

import pytest

from meshswarm.errors import Unavailable
from meshswarm.features.standby.agent.pools.live_volumes import PoolEngine
from tests.support.docker_engine import IMAGE

pytestmark = pytest.mark.docker


@contextmanager
def unsaved(container):
    """Keep the engine from writing to the container's folder."""
    folder = f"{container.client.info()['DockerRootDir']}/containers/{container.id}"
    subprocess.run(["chattr", "+i", folder], check=True)
    try:
        yield
    finally:
        subprocess.run(["chattr", "-i", folder], check=True)


def test_a_volume_is_free_once_its_task_has_ended_on_a_full_disk(ground):
    with closing(PoolEngine("", 1, ground.cluster, ground.node)) as engine:
        name, labels = ground.cluster, engine.own_labels
        engine.make_volume(name, labels)
        options = {"labels": labels, "volumes": [f"{name}:/data"], "network_mode": "none"}
        container = ground.client.containers.run(IMAGE, ["sleep", "600"], detach=True, **options)
        with pytest.raises(Unavailable, match="still runs"):
            engine.take_away(name)

        with unsaved(container):
            container.kill()
            container.reload()  # the engine answers once it has tried to save the state

        assert [container.id] == engine.tasks_mounting(name, may_run=False)
        engine.take_away(name)
        assert [] == ground.volumes()
