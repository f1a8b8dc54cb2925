"""The kept logs, the curves and the notes of replaced data since release 0.5 are read as they were.

`tests/cluster/test_released_data.py` says how the data was made.
"""

from types import SimpleNamespace
from unittest.mock import AsyncMock

import attrs
import pytest

from meshswarm.features.backup.agent.copies import ReplacedData
from meshswarm.features.kept_logs import agent as kept_logs
from meshswarm.features.vitals.leader import read_points
from meshswarm.formats import codec
from meshswarm.model.kept_logs import KeptLog
from meshswarm.model.volume_transfer import retained_name
from tests.features.kept_logs.test_log_keeper import running
from tests.support.released_data import facts, unpack_data_directory


@pytest.fixture(params=["0.5", "0.6"])
def release(request):
    return request.param


@pytest.fixture
def folder(release, tmp_path):
    unpack_data_directory(release, tmp_path)
    return tmp_path / "agent"


async def test_the_logs_of_removed_tasks_are_listed_and_read(release, folder, monkeypatch):
    monkeypatch.setattr(kept_logs, "now_ms", lambda: facts(release)["ended_ms"])  # or they expire
    files = sorted((folder / "kept-logs").iterdir())

    async def lines_of(row):
        chunks = keeper.tell_lines(SimpleNamespace(body={"targets": [row.task.id]}))
        return [line async for chunk in chunks for line in chunk.body["lines"]]

    async with running(folder / "kept-logs") as keeper:
        reply = await keeper.tell_list(SimpleNamespace(body={"targets": ["shop_web"]}))
        rows = codec.decode(b"".join(reply.payloads), list[KeptLog])
        logs = [await lines_of(row) for row in rows]

    assert ["", ""] == [row.gap for row in rows]
    assert [["grüße", "release 1"]] * 2 == list(map(sorted, logs)), "two streams have no order"
    assert files == sorted((folder / "kept-logs").iterdir()), "it deletes what it cannot read"


def test_the_curves_have_the_same_points(release, folder):
    kept = facts(release)
    read = {
        subject: list(map(attrs.asdict, read_points(folder / "curves", subject, kept["ended_ms"])))
        for subject in kept["curves"]
    }
    assert read == kept["curves"]
    assert all(read.values())


async def test_the_volume_that_a_restore_has_replaced_is_listed_and_never_expires(release, folder):
    (note,) = (folder / "replaced").iterdir()
    volume = retained_name("shop_uploads", note.stem)
    data = AsyncMock(**{"own_names.return_value": [volume], "place_of.return_value": None})

    (found,) = await ReplacedData(data, folder / "replaced").listed()

    assert ("shop_uploads", note.stem, False) == (found.name, found.transfer, found.expires)
    assert facts(release)["written_ms"]["700"] < found.at_ms < facts(release)["ended_ms"]
