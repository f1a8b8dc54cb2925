"""Single files are replaced under running tasks only if no program can be hurt."""

import sqlite3
from contextlib import closing
from unittest.mock import AsyncMock, Mock

import pytest

from meshswarm.agent.volumes import folders
from meshswarm.agent.volumes.host_folders import are_idle
from meshswarm.features.volume_transfers.agent.steps import TransferStep
from meshswarm.model.volume_transfer import TransferKind, TransferPhase, VolumeTransfer


@pytest.fixture
def live(tmp_path):
    (tmp_path / "live/a").mkdir(parents=True)
    (tmp_path / "live/a/photo").write_text("day")
    return tmp_path / "live"


def database(path, *rows):
    with closing(sqlite3.connect(path)) as connection, connection:
        connection.execute("create table t (x)")
        connection.executemany("insert into t values (?)", [(row,) for row in rows])


def test_a_missing_path_and_a_file_that_is_only_read_are_idle(live):
    with (live / "a/photo").open():
        assert are_idle(live, ["a/photo", "a/gone", "gone/too"])


def test_a_file_that_is_open_for_writing_is_not_idle(live):
    with (live / "a/photo").open("a"):
        assert not are_idle(live, ["a/photo"])


@pytest.mark.parametrize("path", ["a", "link", "app.data", "app.data-wal"])
def test_folders_links_and_the_files_of_sqlite_are_not_idle(live, path):
    database(live / "app.data")
    (live / "link").symlink_to("a/photo")
    assert not are_idle(live, [path])


def test_a_reader_keeps_the_whole_old_file_and_a_second_attempt_does_no_harm(live, tmp_path):
    (tmp_path / "copy/a").mkdir(parents=True)
    (tmp_path / "copy/b/c").mkdir(parents=True)
    for path in ("a/photo", "b/c/note"):
        (tmp_path / "copy" / path).write_text("night")
    with (live / "a/photo").open() as reader:
        for _ in range(2):
            folders.graft(live, tmp_path / "copy", ["a/photo", "b/c"], in_use=True)
        assert reader.read() == "day"
    assert [(live / name).read_text() for name in ("a/photo", "b/c/note")] == ["night"] * 2
    assert sorted(path.name for path in tmp_path.iterdir()) == ["copy", "live"]


def test_a_parent_stays_the_same_folder_when_it_is_renamed(live):
    with folders.parent_of(live, "a/photo") as parent:
        (live / "a").rename(live / "b")
        (live / "a").mkdir()
        assert (parent / "photo").read_text() == "day"


async def test_an_sqlite_file_needs_a_stop_and_loses_the_present_journal(live, tmp_path):
    staged, retained = tmp_path / "live.restore-r", tmp_path / "live.before-r"
    staged.mkdir()
    database(staged / "app.db", "night")
    (live / "app.db-wal").write_text("of a deleted database")

    async def graft(name, source, *more):
        folders.graft(tmp_path / name, tmp_path / source, *more)

    def step(phase, **more):
        row = VolumeTransfer(
            id="r",
            kind=TransferKind.RESTORE,
            names=("live",),
            source="n",
            target="n",
            phase=phase,
            paths={"live": ("app.db",)},
            **more,
        )
        data = Mock(graft=graft, check_unused=AsyncMock(), create_retained=AsyncMock())
        data.folder_of = AsyncMock(side_effect=tmp_path.joinpath)
        return TransferStep(row, data, None, AsyncMock())

    await (check := step(TransferPhase.CHECKING, keeps_running=True)).take()
    assert not check.keeps_running
    await step(TransferPhase.COPYING).take()
    assert [path.name for path in live.glob("app*")] == ["app.db"]
    assert [path.name for path in retained.iterdir()] == ["app.db-wal"]
