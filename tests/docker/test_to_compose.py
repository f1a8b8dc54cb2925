"""A real engine hands a stack's data to the official Compose, also after an interruption."""

import json
import os
import subprocess
import sysconfig
from contextlib import closing
from pathlib import Path

import pytest

from meshswarm.agent.runtimes.docker.containers.spec import VOLUME_LABEL, slot_labels
from meshswarm.agent.runtimes.docker.images.image_engine import ImageEngine
from meshswarm.agent.volumes import folders, host_folders
from meshswarm.errors import Conflict
from meshswarm.features.compose_projects import giving
from meshswarm.features.compose_projects.messages import Departure, UnnamedSlot
from meshswarm.features.images.agent.blob_cache import BlobCache
from meshswarm.features.images.agent.engine_store import EngineStore
from meshswarm.model.given_names import RENEWAL
from tests.support.docker_engine import IMAGE

pytestmark = pytest.mark.docker

COMPOSE = Path(sysconfig.get_path("scripts"), "docker-compose")
PATHS = ("/named", "/given", "/unnamed", "/own")


class Stack:
    """The volumes that a removed stack has left, each with a file that has its path."""

    def __init__(self, ground, folder):
        self.ground, self.name, self.folder = ground, ground.cluster, folder
        self.engine = giving.GivingEngine("", 1, ground.cluster, ground.node)
        (folder / "own").mkdir(parents=True)
        (folder / "own" / "outdated").touch()
        unnamed = slot_labels("id", 1) | {VOLUME_LABEL: "/unnamed"}
        self.volumes = {path: self.volume(path) for path in PATHS if path != "/unnamed"}
        self.volumes["/unnamed"] = self.volume("/unnamed", unnamed | {RENEWAL: "7"})
        self.renewed = self.volume("/renewed", unnamed)
        mounts = ["named:/named", "/given", "/unnamed", "./own:/own"]
        command = ["sh", "-c", f"cat {' '.join(f'{x}/file' for x in PATHS)}; stat -c %u /named"]
        service = {"image": IMAGE, "volumes": mounts, "command": command, "network_mode": "none"}
        file = {"name": self.name, "services": {"db": service}, "volumes": {"named": {}}}
        (folder / "compose.yml").write_text(json.dumps(file))

    def volume(self, path, labels=None):
        name = f"{self.name}_{path[1:]}"
        self.engine.add_volume(name, self.engine.own_labels | (labels or {}))
        folder = Path(self.engine.volume(name)["Mountpoint"])
        (folder / "file").write_text(f"{path}\n")
        os.chown(folder, 70, 70)
        return name

    def departure(self, own="own"):
        given = {"/given": self.volumes["/given"]}
        slot = UnnamedSlot(
            service="db", number=1, image=IMAGE, given=given, service_id="id", renewal="7"
        )
        return Departure(
            project=self.name,
            directory=str(self.folder),
            mark="1",
            services=("db",),
            volumes=(self.volumes["/named"],),
            folders={self.volumes["/own"]: str(self.folder / own)},
            unnamed=(slot,),
        )

    def compose(self, *words):
        done = subprocess.run([COMPOSE, *words], cwd=self.folder, capture_output=True, text=True)
        assert 0 == done.returncode, done.stderr
        return done


@pytest.fixture
def stack(ground, tmp_path):
    made = Stack(ground, tmp_path / "project")
    yield made
    made.compose("down", "-v")
    made.engine.close()


def test_compose_finds_all_data(stack, monkeypatch):
    """Each exchange and each removal fails once, just after it has taken effect."""
    seen = set()

    def failing_once(work):
        def interrupted(*arguments):
            work(*arguments)
            if (step := str((work, arguments[-1]))) not in seen and stack.name in str(arguments):
                seen.add(step)
                raise KeyboardInterrupt

        return interrupted

    monkeypatch.setattr(folders, "exchange", failing_once(folders.exchange))
    monkeypatch.setattr(stack.engine, "drop_volume", failing_once(stack.engine.drop_volume))
    for _ in range(9):
        with pytest.raises(KeyboardInterrupt):
            stack.engine.give(stack.departure())
    assert [] == stack.engine.give(stack.departure())
    assert [stack.renewed] == stack.ground.volumes(), "only retained data has our labels"
    done = stack.compose("up", "--no-log-prefix", "--pull=never")
    assert [*PATHS, "70"] == [
        line for line in done.stdout.splitlines() if line[:1] in "/7" and line
    ]
    assert "not created by" not in done.stderr
    files = [path.relative_to(stack.folder) for path in stack.folder.glob("own*/*")]
    assert ["own.before-compose-1/outdated", "own/file"] == sorted(map(str, files))


def test_the_whole_folder_stays_in_place_and_loses_no_file(stack):
    source = Path(stack.engine.volume(stack.volumes["/own"])["Mountpoint"])
    for name, older, newer in (("edited", source, stack.folder), ("written", stack.folder, source)):
        (older / name).write_text("old")
        os.utime(older / name, (1, 1))
        (newer / name).write_text("new")
    (retained,) = map(Path, stack.engine.give(stack.departure(own=".")))
    assert ["new", "new"] == [(stack.folder / name).read_text() for name in ("edited", "written")]
    assert {"edited": "old", "written": "old"} == {
        x.name: x.read_text() for x in retained.iterdir()
    }
    assert all((stack.folder / name).exists() for name in ("file", "own/outdated"))


async def test_the_cluster_never_removes_a_name_that_it_has_given_away(ground, tmp_path):
    digest, name = f"sha256:{'1' * 64}", f"{ground.cluster}:latest"
    with closing(ImageEngine("")) as engine:
        store = EngineStore(engine, BlobCache(tmp_path), None, tmp_path / "names", ground.cluster)
        store._tag(digest, IMAGE, name)
        await store.give_away(IMAGE, ground.cluster)
        await store.remove(digest, is_dry=False)
        found = engine.inspect(name)
        engine.untag(name)
    assert found is not None


def test_obstacles_are_found_before_anything_changes(stack, monkeypatch):
    def full(folder, what, size_bytes):
        raise Conflict(f"{what} does not fit")

    before = stack.ground.volumes()
    stack.compose("create")
    monkeypatch.setattr(host_folders, "require_space", full)
    own, space = stack.engine.obstacles(stack.departure())
    assert (True, True) == (f"docker rm {stack.name}-db-1" in own, stack.volumes["/own"] in space)
    with pytest.raises(Conflict):
        stack.engine.give(stack.departure())
    assert before == stack.ground.volumes()
