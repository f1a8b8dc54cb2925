"""Docker's own folder of a mirrored volume, as the scripts on a host use it."""

import asyncio
import subprocess
from collections.abc import Iterator

import pytest

from meshswarm.features.standby.agent.mirror.client import MirrorClient
from meshswarm.node.mirror_leftovers import other_users
from meshswarm.settings import load_settings
from tests.rig.test_standby import Scene
from tests.support.dev import eventually
from tests.support.docker_engine import IMAGE
from tools.rig.fleet import fleet

pytestmark = pytest.mark.engines


@pytest.fixture
def scene() -> Iterator[Scene]:
    small = {"MESHSWARM_AGENT_VOLUME_POOL_MAX_BYTES": str(512 << 20)}
    with fleet("a", live_restore=["a"], environment=small, has_pools=True) as hosts:
        yield Scene(hosts)


def test_dockers_folder_has_the_files_of_a_stopped_app_and_docker_cannot_delete_them(scene):
    hosts, engine = scene.hosts, scene.hosts.engines["a"]
    scene.deploy("new", standby=True)
    scene.shell("echo app > /new/file")
    data = engine.docker("volume", "inspect", "--format={{.Mountpoint}}", "t_new")

    def is_shown(text="app\nscript\n") -> bool:
        return text == engine.shell(f"cat {data}/file 2>/dev/null; true")

    scene.cli.run("stack", "rm", "t")
    eventually(lambda: not engine.docker("ps", "-aq"))
    assert is_shown("app\n")
    engine.shell(f"echo script >> {data}/file; sync -f {data}")

    # The engine unmounts once, and would delete all that a second mount shows.
    hosts.kill_node("a")
    engine.shell(f"mount --bind {data} {data}")
    for is_left in (True, False):
        with pytest.raises(RuntimeError, match="read-only file system"):
            engine.docker("volume", "rm", "--force", "t_new")
        assert is_left == is_shown()
    engine.docker("volume", "prune", "--force")
    with pytest.raises(subprocess.CalledProcessError):
        engine.shell(f"touch {data}/hidden")
    hosts.start_node("a")
    eventually(is_shown)
    assert '"team": "shop"' in engine.docker("volume", "inspect", "t_new")

    engine.stop()
    engine.start()
    eventually(is_shown)

    settings = load_settings(hosts.folder / "a.toml", hosts._environment_of("a"))
    mirror = MirrorClient(settings.node.data_dir / "agent", hosts.folder, "")
    killed = mirror.process
    asyncio.run(mirror.abort())
    eventually(lambda: mirror.process not in (None, killed))
    scene.deploy("new", standby=True)
    assert "app\nscript" == scene.shell("cat /new/file; echo again > /new/file")
    assert is_shown("again\n")

    assert [] == other_users(settings)
    engine.docker("run", "-d", "--name=mine", "--network=none", "-vt_new:/x", IMAGE, "sleep", "99")
    assert "container mine runs with the mirrored volume t_new" in other_users(settings)[0]
    engine.docker("rm", "--force", "mine")

    scene.cli.run("stack", "rm", "t")
    eventually(lambda: not hosts.running("t_db"))
    scene.cli.run("volume", "rm", "t_new")
    eventually(lambda: not scene.groups())
    assert "t_new" not in engine.shell("cat /proc/mounts") + engine.docker("volume", "ls")
