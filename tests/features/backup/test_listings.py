"""Real restic lists a repository with much WAL, and the manual's recipes clean it up."""

import asyncio
import os
import subprocess

import pytest

from meshswarm.errors import Conflict
from meshswarm.features.backup import repository
from meshswarm.features.backup import restic as program
from meshswarm.features.backup.decide.snapshots import MARK
from meshswarm.features.backup.decide.wal import DAY_MS, Batch
from meshswarm.features.backup.restic import Restic
from meshswarm.model.backup_messages import Repository
from tests.features.backup.test_restic import PART, stand_in
from tests.support.dev import eventually
from tests.support.restic_keys import clean_up_recipes, use_cheap_key
from tools.rig.packages import from_conda

pytestmark = pytest.mark.engines  # CI installs restic for the tests with this marker


@pytest.fixture
def restic(tmp_path):
    return Restic(Repository(url=str(tmp_path / "store"), password=b"secret"), tmp_path / "work")


@pytest.fixture
def store(restic, tmp_path):
    asyncio.run(restic.output("init"))
    use_cheap_key(tmp_path / "store", "secret")
    return tmp_path / "store"


async def ship(restic, *spans):
    """Save a batch of WAL for each `(line, start, end)`, which it reached on the day `end`."""
    (file := restic.folder.with_name("wal ü")).touch()
    for line, start, end in spans:
        batch = Batch(line=line, timeline=1, start=start, end=end, until_ms=end * DAY_MS)
        await repository.save_path(restic, PART, (MARK, *batch.tags), file)


async def spans_in(restic, *tags, superseded=0):
    listed = await repository.snapshots(restic, *tags, superseded=superseded)
    return [(x.batch.line, x.batch.start, x.batch.end) if x.batch else x.backup for x in listed]


async def test_a_list_of_any_length_is_read_without_its_superseded_wal(restic, store, monkeypatch):
    await ship(restic, ("x", 0, 1), ("x", 0, 3), ("y", 0, 1), ("x", 0, 2), ("x", 3, 4))
    monkeypatch.setattr(program, "MAX_OUTPUT_BYTES", 1_000)
    monkeypatch.setattr(program, "PIECE_BYTES", 1)

    assert [("x", 0, 3), ("y", 0, 1), ("x", 3, 4)] == await spans_in(restic)
    assert [("x", 0, 1), ("x", 0, 3), ("x", 3, 4)] == await spans_in(restic, "wal=x", superseded=1)
    assert [] == await spans_in(restic, "state")
    monkeypatch.setattr("meshswarm.features.backup.decide.snapshots.MAX_LISTED", 2)
    with pytest.raises(Conflict, match="more than 2 snapshots"):
        await spans_in(restic)


@pytest.mark.parametrize(
    ("answer", "words"),
    [
        ("""echo '[{"id": "a", "tags": [], "time": "2026-01-01T00:00:00Z"}'""", "not valid JSON"),
        (
            """echo '[{"id": "a", "tags": [], "time": "2026-01-01T00:00:00Z"}, {"id"]'""",
            "not valid JSON",
        ),
        ("true", "not valid JSON"),
        ("printf '[{'; echo 'Fatal: gone' >&2; exit 1", "gone"),
        ("exec yes", "too long"),
    ],
)
async def test_a_broken_list_is_never_taken_for_a_short_one(
    restic, tmp_path, monkeypatch, answer, words
):
    stand_in(tmp_path, monkeypatch, answer)
    with pytest.raises(Conflict, match=words):
        await repository.snapshots(restic)


async def test_unread_output_of_an_ended_restic_leaves_no_pipe_open(restic, tmp_path, monkeypatch):
    stand_in(tmp_path, monkeypatch, "echo unread")
    monkeypatch.setattr(program, "PIECE_BYTES", 1)

    async def give_up_late(process):
        await process.stdout.read(1)
        await asyncio.to_thread(eventually, lambda: process.returncode is not None)
        raise Conflict("too many")

    with pytest.raises(Conflict, match="too many"):
        async with restic.running("snapshots") as process:
            await give_up_late(process)
    assert process.stdout.at_eof()


async def test_the_recipes_of_the_manual_delete_old_and_superseded_wal(restic, store):
    await ship(restic, ("x", 0, 2), ("x", 2, 9), ("x", 2, 10), ("y", 2, 3), ("x", 10, 11))
    for day in ("19700103", "19700104"):
        await repository.save_path(
            restic, PART, (MARK, f"backup={day}T000000Z"), store / "../wal ü"
        )
    variables = {"RESTIC_REPOSITORY": str(store), "RESTIC_PASSWORD": "secret", "limit": "19700104"}
    variables["PATH"] = f"{from_conda('jq')}/bin:{os.environ['PATH']}"
    variables["RESTIC_CACHE_DIR"] = str(restic.folder)
    left = []

    for script in clean_up_recipes():
        command = ["bash", "-eo", "pipefail", "-c", script]
        await asyncio.to_thread(subprocess.run, command, env=variables, check=True)
        left.append(await spans_in(restic, superseded=9))

    needed = [("x", 2, 10), ("y", 2, 3), ("x", 10, 11), "19700104T000000Z"]
    assert [[("x", 2, 9), *needed], needed] == left
