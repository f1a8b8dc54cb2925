"""When a leadership ends, the log has what is needed to tell why."""

import logging
import re
import time
from pathlib import Path

import pytest

from meshswarm.cluster.consensus.leader_fitness import ElectionNotes
from meshswarm.cluster.journal.files import JournalDisk
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.ids import NodeId
from tests.support.managers import managers, until

A, B = NodeId("a"), NodeId("b")


def test_the_line_has_the_silences_pauses_and_writes_of_the_last_seconds(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    caplog.set_level(logging.INFO)
    now_s = 100.0
    monkeypatch.setattr("meshswarm.cluster.journal.files.time.monotonic", lambda: now_s)
    disk = JournalDisk(tmp_path, 0)
    notes = ElectionNotes(disk, ClusterSettings(), lambda: now_s)
    notes.led_by(A)
    notes.ticked(3.0)
    notes.broke(B)
    now_s = 110.0
    notes.heard(A)
    with disk.working:
        now_s = 110.25
    notes.ticked(0.3)
    notes.broke(A)
    notes.led_by(A)
    now_s = 111.1  # no tick has measured this pause yet
    notes.heard(B)
    for leader in (None, B):
        notes.led_by(leader)
    assert [
        "leadership ended leader=a silent_s=a:1.10,b:0.00 broken_links=a "
        "longest_pause_s=0.80 all_pauses_s=1.10 slowest_write_s=0.25"
    ] == caplog.messages


async def test_a_leader_that_was_held_up_says_for_how_long(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO)
    async with managers(tmp_path) as cluster:
        await cluster.leads()
        caplog.clear()
        time.sleep(1.1)  # noqa: ASYNC251 -- the stall is the fault
        await until(lambda: "leadership ended" in caplog.text)
    found = re.search(r"silent_s=\w+:\S+ .* longest_pause_s=(\S+)", caplog.text)
    assert found is not None
    assert float(found[1]) >= 1.0
