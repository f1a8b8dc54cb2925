"""A journal changes its data key while it is in use; then no file needs the old one."""

import asyncio
import errno
import os
from pathlib import Path

import pytest

from meshswarm.cluster.journal.journal import Journal, JournalWrite
from meshswarm.cluster.journal.recovery import KEYS
from meshswarm.cluster.journal.renewal import used_keys
from meshswarm.cluster.journal.scan import segment_name, segment_numbers
from meshswarm.errors import Unavailable
from meshswarm.formats.encryption.key_file import KeyFile
from meshswarm.ids import Index
from tests.cluster.journal.journal_world import (
    CLUSTER,
    CONF,
    NODE,
    WRAPPING,
    entries,
    hard_state,
    open_journal,
    recovered_snapshot,
    save,
    snapshot,
    written,
)

LAST = 400
READABLE = (b"@1...", b"meshsnp3")
"""In each entry; at the beginning of a snapshot, which is deflated."""


@pytest.fixture(autouse=True)
def small_segments(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("meshswarm.cluster.journal.segments.SEGMENT_BYTES", 8_192)


async def write(journal: Journal, first: int, last: int) -> None:
    for index in range(first, last + 1, 10):
        new = entries(index, index + 9, size=50)
        write = JournalWrite(token=1, entries=new, hard_state=hard_state(1, index + 9))
        await written(journal, write)


async def lived(directory: Path, *, is_encrypted: bool) -> Journal:
    """A journal of several segments with spares, and with a snapshot."""
    journal, _ = Journal.open(
        directory,
        cluster_id=CLUSTER,
        node_id=NODE,
        initial_conf=CONF,
        wrapping=WRAPPING if is_encrypted else None,
        reserved_bytes=1,
    )
    await write(journal, 1, 300)
    await save(journal, snapshot(300), keep=250)
    await write(journal, 301, LAST)
    return journal


def readable(directory: Path) -> set[str]:
    """The files in which entries or states can be read."""
    paths = (path for path in directory.rglob("*") if path.is_file())
    return {path.name for path in paths if any(text in path.read_bytes() for text in READABLE)}


async def check(directory: Path) -> None:
    """All that was written is there, for this process and the next one."""
    journal, recovered = open_journal(directory)
    assert recovered.damage is None
    assert recovered.notes == ()
    assert recovered.entries == entries(recovered.entries[0].index, LAST, size=50)
    assert recovered.entries[0].index == 51
    assert recovered_snapshot(directory, recovered) == snapshot(300)
    read = await journal.read(Index(1), Index(LAST + 1), 1 << 20)
    assert tuple(read) == recovered.entries
    await journal.close()


async def test_a_journal_of_an_earlier_release_goes_on_and_is_encrypted_on_request(
    tmp_path: Path,
) -> None:
    await (await lived(tmp_path, is_encrypted=False)).close()
    assert {"log-2", "log-3", "snapshot-300-1"} <= readable(tmp_path)
    journal, recovered = open_journal(tmp_path, reserved_bytes=1)
    assert (len(recovered.entries), journal.key) == (350, None)
    before = await journal.read(Index(1), Index(LAST + 1), 1 << 20)
    await journal.encrypt_anew()
    assert set() == readable(tmp_path)
    assert before == await journal.read(Index(1), Index(LAST + 1), 1 << 20)
    await journal.close()
    await check(tmp_path)


async def test_a_new_key_leaves_no_file_with_the_old_one(tmp_path: Path) -> None:
    await (await lived(tmp_path, is_encrypted=True)).close()
    assert set() == readable(tmp_path)
    keys = KeyFile.open(tmp_path / KEYS, WRAPPING)
    assert keys is not None
    old, new = keys.newest, keys.renew(now_ms=2)
    journal, _ = open_journal(tmp_path, reserved_bytes=1)
    assert {old.id} == used_keys(tmp_path)
    await journal.encrypt_anew()
    assert {new.id} == used_keys(tmp_path)
    assert (None, new) == (journal.ring.find(old.id), journal.key)
    await journal.encrypt_anew()
    await journal.close()
    await check(tmp_path)


async def test_commits_and_reads_go_on_while_a_key_is_renewed(tmp_path: Path) -> None:
    journal = await lived(tmp_path, is_encrypted=False)
    await journal.close()
    journal, _ = open_journal(tmp_path, reserved_bytes=1)
    async with asyncio.TaskGroup() as parts:
        parts.create_task(journal.encrypt_anew(), name="renewal")
        await write(journal, LAST + 1, LAST + 300)
        read = await journal.read(Index(60), Index(80), 1 << 20)
    assert entries(60, 79, size=50) == tuple(read)
    assert set() == readable(tmp_path)
    await journal.close()


async def test_without_space_the_old_files_stay_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    await (await lived(tmp_path, is_encrypted=False)).close()
    journal, _ = open_journal(tmp_path, reserved_bytes=1)

    def no_space(*_: object) -> None:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))

    with monkeypatch.context() as patch:
        patch.setattr("meshswarm.cluster.journal.segments.sync_file", no_space)
        with pytest.raises(Unavailable, match="the data key cannot be renewed"):
            await journal.encrypt_anew()
    assert [] == [name for name in os.listdir(tmp_path) if "copy" in name]
    await journal.close()
    await check(tmp_path)
    journal, _ = open_journal(tmp_path)
    await journal.encrypt_anew()
    await journal.close()
    assert set() == readable(tmp_path)


async def test_a_damaged_segment_keeps_its_key_and_its_damage(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    journal = await lived(tmp_path, is_encrypted=True)
    path = tmp_path / segment_name(segment_numbers(tmp_path)[1])
    whole = path.read_bytes()
    path.write_bytes(whole[:2_000] + bytes(50) + whole[2_050:])
    assert journal.keys is not None
    old, _ = journal.keys.newest, journal.keys.renew(now_ms=2)
    await journal.encrypt_anew()
    assert f"{path.name} is damaged, so its data key stays in use" in caplog.text
    assert journal.ring.find(old.id) == old
    await journal.close()
    journal, recovered = open_journal(tmp_path)
    assert recovered.damage is not None
    await journal.close()
