"""No task gets a part of an archive, and no archive goes over data. The engine is in memory."""

import asyncio
import io
import tarfile
from contextlib import asynccontextmanager, nullcontext

import pytest
from attrs import evolve

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.agent.runtimes.docker.engine.calls import GO_DIRECTORY, GO_LINK
from meshswarm.agent.runtimes.docker.volumes.content import Seeds
from meshswarm.agent.runtimes.docker.volumes.volume_engine import Filling
from meshswarm.agent.runtimes.interface import Board, RuntimeFailure
from meshswarm.model.file import FileForm, FileKind, FileUse
from meshswarm.model.task import Reason
from meshswarm.model.volume import Mount, MountKind
from tests.agent.assignments import assignment
from tests.support.builders import task_spec
from tests.support.images import tar_of


class Killed(BaseException):
    """The node's process has ended: it makes no further call."""


class Engine:
    """Has volumes with names of files. It is gone for the caller after `calls_left` calls."""

    def __init__(self, name):
        self.name, self.volumes, self.helpers, self.modes = name, {}, set(), {}
        self.calls_left, self.is_full = 1_000, False

    def _called(self):
        self.calls_left -= 1
        if self.calls_left < 0:
            raise Killed

    def volume(self, name):
        self._called()
        return {} if name in self.volumes else None

    def add_volume(self, name):
        self._called()
        self.volumes.setdefault(name, [])

    def drop_volume(self, name):
        self._called()
        if name != self.name or not self.helpers:
            self.volumes.pop(name, None)

    def create(self, name, config, platform):
        self.add_volume(self.name)
        self.helpers.add(name)

    def inspect(self, name):
        self._called()
        return {} if name in self.helpers else None

    def remove(self, name):
        self._called()
        self.helpers.discard(name)

    def containers(self, filters):
        return list(self.helpers)

    def mode_of(self, container, path):
        return self.modes.get(path)

    def read_files(self, container, path, piece_bytes):
        self._called()
        yield tar_of(dict.fromkeys(("volume", *self.volumes[self.name]), b""))

    def write_files(self, container, path, pieces):
        with tarfile.open(fileobj=io.BytesIO(b"".join(pieces()))) as archive:
            for name in archive.getnames():
                self._called()
                self.volumes[self.name].append(name)
                if self.is_full:
                    raise RuntimeFailure(Reason.DISK_FULL, "no space left on device")


@pytest.fixture
def engine(tmp_path):
    return Engine(str(tmp_path))


def filling(engine):
    return Filling(engine, Mount(kind=MountKind.VOLUME, source=engine.name, target="/d"), "x")


def fill(engine, *names):
    archive = tar_of(dict.fromkeys(names, b""))
    filling(engine).fill(lambda: iter((archive,)), is_large=False)


def fill_until(calls, engine, *names):
    engine.calls_left = calls
    try:
        fill(engine, *names)
    except Killed:
        return
    finally:
        engine.calls_left = 1_000


@pytest.mark.parametrize("calls", range(13))
def test_a_node_that_is_killed_at_any_call_leaves_one_whole_archive(engine, calls):
    fill_until(calls, engine, "a1", "a2")
    fill(engine, "b1", "b2")
    assert engine.volumes in ({engine.name: ["a1", "a2"]}, {engine.name: ["b1", "b2"]})
    assert not engine.helpers


@pytest.mark.parametrize("calls", range(6))
def test_data_survives_a_node_that_is_killed_while_it_looks_at_the_volume(engine, calls):
    engine.volumes[engine.name] = ["data"]
    fill_until(calls, engine, "a")
    fill(engine, "a")
    assert {engine.name: ["data"]} == engine.volumes


def test_a_full_disk_leaves_no_volume(engine):
    engine.is_full = True
    with pytest.raises(RuntimeFailure, match="no space left"):
        fill(engine, "a", "b")
    assert ({}, set()) == (engine.volumes, engine.helpers)


def test_a_partial_volume_whose_helper_was_pruned_is_neither_used_nor_removed(engine):
    fill_until(6, engine, "a1", "a2")
    engine.helpers.clear()
    with pytest.raises(RuntimeFailure, match="an earlier copy was interrupted"):
        fill(engine, "b")
    assert ["a1"] == engine.volumes[engine.name]


@pytest.mark.parametrize("subpath", ["link", "link/etc", "..", "folder/../..", "file", "/etc"])
def test_a_part_never_leads_out_of_its_volume(engine, subpath):
    engine.modes = {"/volume/link": GO_LINK, "/volume/folder": GO_DIRECTORY, "/volume/file": 0}
    with pytest.raises(RuntimeFailure, match="is not a plain folder"):
        filling(engine).require_part(subpath, is_folder=True)


@pytest.mark.parametrize(
    ("before", "is_kept", "after"),
    [(None, False, ["a"]), ([], False, ["a"]), ([], True, []), (["data"], False, ["data"])],
    ids=["new", "never used", "emptied by its service", "with data"],
)
async def test_a_large_archive_fills_only_a_volume_that_never_had_data(
    engine, tmp_path, monkeypatch, before, is_kept, after
):
    @asynccontextmanager
    async def fetched(digest, index, report):
        (tmp_path / "archive").write_bytes(tar_of({"a": b""}))
        yield tmp_path / "archive"

    monkeypatch.setattr("os.sync", list)
    engine.volumes = {} if before is None else {engine.name: list(before)}
    seeds = Seeds(engine, Calls("test", 1), Board(), "cluster", "node")
    seeds.fetched = fetched
    mount = evolve(filling(engine)._mount, project_path="d", content="sha256:1")
    task = assignment(runs=task_spec(mounts=(mount,)))
    async with seeds.sown(evolve(task, kept_volumes=(engine.name,) * is_kept), tmp_path):
        assert {engine.name: after} == engine.volumes


@pytest.mark.parametrize("is_large", [False, True])
async def test_files_without_a_time_get_the_present_one(engine, tmp_path, monkeypatch, is_large):
    """A web server would answer `304 Not Modified` for the changed files of each release."""
    files = {"a" * 200: b"long name", "empty": b"", "large": bytes(range(251)) * 9_000}
    (archive := tmp_path / "0").write_bytes(tar_of(files))
    written = []
    engine.write_files = lambda name, path, pieces: written.extend(pieces())
    monkeypatch.setattr("os.sync", list)
    seeds = Seeds(engine, Calls("test", 1), Board(), "cluster", "node")
    seeds.fetched = lambda *_: nullcontext(archive)
    if is_large:
        spec = task_spec(mounts=(Mount(kind=MountKind.PROJECT, target="/d", content="sha256:1"),))
    else:
        seed = FileUse(kind=FileKind.CONFIG, source="seed", target="/d", form=FileForm.SEED)
        spec = task_spec(mounts=(evolve(filling(engine)._mount, target="/d"),), files=(seed,))

    async with seeds.sown(assignment(runs=spec), tmp_path):
        with tarfile.open(fileobj=io.BytesIO(b"".join(written))) as sent:
            assert files == {x.name.split("/")[-1]: sent.extractfile(x).read() for x in sent}
            assert min(member.mtime for member in sent) >= int(archive.stat().st_mtime)


async def test_tasks_wait_until_the_new_folder_of_a_group_is_shown(engine, tmp_path, monkeypatch):
    """The mountpoint shows the replaced folder until then, and no mount on it succeeds."""
    (folder := tmp_path / "live/volumes/data").mkdir(parents=True)
    (tmp_path / "live/scratch").mkdir()
    (tmp_path / "0").write_bytes(tar_of({"a": b""}))
    monkeypatch.setattr("os.sync", list)
    monkeypatch.setattr("meshswarm.agent.volumes.folders.in_group", lambda _: folder)
    shown, create = [folder.stat().st_ino], engine.create

    def mount(*arguments):
        assert shown[-1] == folder.stat().st_ino
        create(*arguments)

    async def show(_):
        shown.append(folder.stat().st_ino)

    async def start():
        async with seeds.sown(assignment(runs=spec), tmp_path, show):
            mount("task", {}, None)

    engine.create, engine.containers, engine.is_running = mount, lambda _: [], bool
    engine.volume = lambda name: {"Name": name} if name == engine.name else None
    seeds = Seeds(engine, Calls("test", 1), Board(), "cluster", "node")
    seed = FileUse(kind=FileKind.CONFIG, source="seed", target="/d", form=FileForm.SEED)
    spec = task_spec(mounts=(evolve(filling(engine)._mount, target="/d"),), files=(seed,))
    async with asyncio.TaskGroup() as tasks:
        for name in ("first", "second"):
            tasks.create_task(start(), name=name)
    assert 2 == len(shown) == len(set(shown))
