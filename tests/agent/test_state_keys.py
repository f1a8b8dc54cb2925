"""What an agent saves can be read with its key file only; without it, the agent begins anew."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from meshswarm.agent.files.files_dir import FilesRoot, home_of
from meshswarm.agent.runtimes.interface import RuntimeFailure
from meshswarm.agent.runtimes.process.runtime import root_of
from meshswarm.agent.runtimes.process.task_dir import Record, TaskDir
from meshswarm.agent.saved.state_file import MemoryFile
from meshswarm.agent.saved.state_keys import LockableKeys, StateKeys
from meshswarm.agent.task_record import TaskRecord
from meshswarm.errors import Denied
from meshswarm.formats.encryption.key_file import DataKey, KeyFile, wrapping_key
from meshswarm.ids import ClusterId, TaskId
from tests.agent.assignments import NODE, assignment, spec

NODE_KEY, OTHER = wrapping_key(b"the node's key"), wrapping_key(b"another key")
CLUSTER, T1 = ClusterId("cluster"), TaskId("t1")
WANTED = assignment(runs=spec(environment={"PASSWORD": "hunter2"}))


def opened(directory: Path, own: DataKey = NODE_KEY) -> LockableKeys:
    return LockableKeys(directory, own, memory())


def memory() -> FilesRoot:
    """Where the agents of these tests keep secrets."""
    return FilesRoot(home_of(""), NODE)


@pytest.fixture(autouse=True)
def without_memory() -> Iterator[None]:
    yield
    memory().forget()


def save(directory: Path, keys: StateKeys) -> None:
    file = MemoryFile(directory / "state.cbor", CLUSTER, NODE, keys)
    file.save({T1: TaskRecord(task_id=T1, assignment=WANTED)})
    record = Record(cluster_id=CLUSTER, node_id=NODE, assignment=WANTED)
    TaskDir(root_of(directory), T1).create(record, keys)


def saved(directory: Path, keys: StateKeys) -> tuple[object, object]:
    """The assignments in the state file, and the one in the task's directory."""
    records = MemoryFile(directory / "state.cbor", CLUSTER, NODE, keys).load()
    record = TaskDir(root_of(directory), T1).record(keys)
    return [
        task_record.assignment for task_record in records.values()
    ], record and record.assignment


def test_an_agents_next_process_reads_what_nobody_else_can(tmp_path: Path) -> None:
    save(tmp_path, opened(tmp_path, NODE_KEY))
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert ["keys", "record.cbor", "state.cbor"] == sorted(path.name for path in files)
    assert [] == [path for path in files if b"hunter2" in path.read_bytes()]
    assert ([WANTED], WANTED) == saved(tmp_path, opened(tmp_path, NODE_KEY))


def test_what_an_earlier_release_saved_is_read(tmp_path: Path) -> None:
    save(tmp_path, StateKeys())
    assert ([WANTED], WANTED) == saved(tmp_path, opened(tmp_path, NODE_KEY))


@pytest.mark.parametrize("loss", ["gone", "damaged", "another"])
def test_with_lost_keys_an_agent_begins_anew(
    tmp_path: Path, loss: str, caplog: pytest.LogCaptureFixture
) -> None:
    save(tmp_path, opened(tmp_path, NODE_KEY))
    if loss == "gone":
        (tmp_path / "keys").unlink()
    if loss == "damaged":
        (tmp_path / "keys").write_bytes(b"rubbish")
    keys = opened(tmp_path, OTHER if loss == "another" else NODE_KEY)
    assert ([], None) == saved(tmp_path, keys)
    assert "forgot my assignments" in caplog.text
    save(tmp_path, keys)
    assert ([WANTED], WANTED) == saved(tmp_path, keys)


def test_a_locked_agent_reads_its_files_until_the_host_restarts(tmp_path: Path) -> None:
    keys = opened(tmp_path)
    save(tmp_path, keys)
    before = keys.ring.keys
    keys.follow(is_locked=True)
    assert [] == [key for key in keys.ring.keys if key in before], "the disk may still have those"
    assert ([WANTED], WANTED) == saved(tmp_path, keys)
    assert ([WANTED], WANTED) == saved(tmp_path, opened(tmp_path))
    assert KeyFile.open(tmp_path / "keys", wrapping_key(memory().state_key.read_bytes()))
    with pytest.raises(Denied):
        KeyFile.open(tmp_path / "keys", NODE_KEY)
    memory().forget()
    keys = opened(tmp_path)
    assert ([], None) == saved(tmp_path, keys)
    save(tmp_path, keys)
    assert ([WANTED], WANTED) == saved(tmp_path, opened(tmp_path))
    with pytest.raises(Denied):
        KeyFile.open(tmp_path / "keys", NODE_KEY)


def test_an_unlocked_agent_needs_no_memory(tmp_path: Path) -> None:
    keys = opened(tmp_path)
    save(tmp_path, keys)
    for is_locked in (True, True, False, False):
        keys.follow(is_locked=is_locked)
    memory().forget()
    assert ([WANTED], WANTED) == saved(tmp_path, opened(tmp_path))


def test_without_a_place_in_memory_nothing_is_locked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = opened(tmp_path)
    save(tmp_path, keys)
    monkeypatch.setattr("meshswarm.agent.files.files_dir.file_system_of", lambda _: "ext4")
    with pytest.raises(RuntimeFailure, match="files_dir to a directory on a tmpfs"):
        keys.follow(is_locked=True)
    assert ([WANTED], WANTED) == saved(tmp_path, opened(tmp_path))
