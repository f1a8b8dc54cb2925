"""When a disk counts as low, and whether more data fits."""

import asyncio
import tempfile
from contextlib import closing
from pathlib import Path

import pytest

from meshswarm.agent import disk_space
from meshswarm.agent.disk_space import Disk, DiskLow, DiskSpace, UseSurvey
from meshswarm.agent.settings import AgentSettings
from meshswarm.features.images.agent.saved_archive import SavedImage

GIB = 1 << 30


def space_of(total: float, free: list[float]) -> DiskSpace:
    """One disk for engine and data, on which the last value of `free` is free, in GiB."""

    def measure(path: Path) -> Disk:
        left = int(free[-1] * GIB)
        return Disk(path=path, device=1, free_bytes=left, total_bytes=int(total * GIB))

    space = DiskSpace(AgentSettings(), "n1", Path("/data"), measure)
    space.engine_root = Path("/engine")
    return space


@pytest.mark.parametrize(
    ("total", "free", "is_low"), [(4000, 20, False), (4000, 1, True), (4, 1, False), (4, 0.3, True)]
)
async def test_a_disk_is_low_below_both_limits(total: float, free: float, is_low: bool) -> None:
    space = space_of(total, [free])
    await space.look()
    assert bool(space.low) is is_low


async def test_the_report_only_changes_at_transitions_and_does_not_flap() -> None:
    free: list[float] = []
    space, said = space_of(100, free), []
    for now in (2.1, 1.9, 0.5, 2.1, 2.6, 2.1):
        free.append(now)
        await space.look()
        said.append(space.low)
    low = "free space at /engine fell below 2.0 GiB"
    assert ["", low, low, low, "", ""] == said


async def test_sizes_on_one_disk_add_up() -> None:
    space = space_of(100, [5])
    await space.require("app", engine_bytes=2 * GIB)
    with pytest.raises(DiskLow, match=r"n1 has too little disk space for app: it needs 4\.0 GiB"):
        await space.require("app", engine_bytes=2 * GIB, data_bytes=2 * GIB)


async def test_images_count_on_the_disk_of_containerd_and_volumes_do_not() -> None:
    free = {"engine": 50, "images": 5, "data": 50}

    def measure(path: Path) -> Disk:
        device, left = list(free).index(path.name), free[path.name] * GIB
        return Disk(path=path, device=device, free_bytes=left, total_bytes=100 * GIB)

    space = DiskSpace(AgentSettings(), "n1", Path("/data"), measure)
    space.engine_root, space.image_root = Path("/engine"), Path("/images")
    await space.require("a volume", engine_bytes=4 * GIB)
    with pytest.raises(DiskLow, match="at /images"):
        await space.require("an image", image_bytes=4 * GIB)
    free["images"] = 1
    await space.look()
    assert "free space at /images fell below 2.0 GiB" == space.low


def test_a_client_keeps_images_on_a_disk_unless_tmpdir_names_a_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(disk_space, "LARGE_FILES", str(tmp_path))
    monkeypatch.setenv("TMPDIR", usual := tempfile.gettempdir())
    assert usual == disk_space.scratch_folder()
    monkeypatch.delenv("TMPDIR")
    with closing(SavedImage()) as saved:
        assert tmp_path == Path(f"/proc/self/fd/{saved._file.fileno()}").readlink().parent
    monkeypatch.setattr(disk_space, "LARGE_FILES", str(tmp_path / "missing"))
    assert usual == disk_space.scratch_folder()


@pytest.mark.parametrize(
    ("low", "kinds"),
    [
        ("engine", {"volumes", "containers' logs", "other files"}),
        ("images", {"images", "build cache", "other files"}),
        ("data", {"node's data", "volume pool", "other files"}),
    ],
)
async def test_only_what_lies_on_the_low_disk_counts_as_filling_it(tmp_path, low, kinds):
    for name in ("engine/containers/a/log", "images/a", "data/node/log", "data/pools/a/pool/b"):
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_bytes(b"x" * 100_000)

    def measure(path):
        is_low = path.is_relative_to(tmp_path / low)
        return Disk(path=path, device=is_low, free_bytes=0 if is_low else GIB, total_bytes=GIB)

    settings = AgentSettings(volume_pool_dir=str(tmp_path / "data/pools"))
    space = DiskSpace(settings, "n1", tmp_path / "data/node", measure)
    space.engine_root, space.image_root = tmp_path / "engine", tmp_path / "images"
    await space.look()
    assert kinds == space.use(lambda: {"images": 5, "build cache": 6, "volumes": 7}).keys()


async def test_a_disk_is_measured_once_while_it_is_low_and_again_after_a_failure(monkeypatch):
    monkeypatch.setattr(disk_space, "SURVEY_LOOK_S", 0.001)
    calls, changes = [], asyncio.Queue()
    lows = iter([True] * 20)

    def measure():
        calls.append(1)
        if len(calls) == 1:
            raise OSError("no answer")
        return {"images": 5}

    survey = UseSurvey(
        lambda: len(calls) < 2 or next(lows, False),
        measure,
        lambda: changes.put_nowait(survey.found),
    )
    async with asyncio.TaskGroup() as group:
        running = group.create_task(survey.run())
        assert [{"images": 5}, {}] == [await changes.get(), await changes.get()]
        running.cancel()
    assert len(calls) == 2
