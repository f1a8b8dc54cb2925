"""How a task starts PostgreSQL, what is refused, and how a node reads the database's files."""

import pytest

from meshswarm.errors import Conflict, NotFound
from meshswarm.features.standby.agent.postgres import databases
from meshswarm.features.standby.agent.postgres.data_folder import DataFolder
from meshswarm.features.standby.launch import launch_of
from meshswarm.features.standby.synchrony import MIB, wal_to_keep
from meshswarm.model.postgres import Mark
from meshswarm.model.service import TaskSpec
from meshswarm.model.volume import Mount, MountKind

HOME = "/var/lib/postgresql"
OLD = {"Cmd": ["postgres"], "Env": [f"PGDATA={HOME}/data"], "Volumes": {f"{HOME}/data": {}}}
NEW = {"Cmd": ["postgres"], "Env": [f"PGDATA={HOME}/18/docker"], "Volumes": {HOME: {}}}


def task(target=f"{HOME}/data", **fields):
    return TaskSpec(mounts=(Mount(kind=MountKind.VOLUME, source="data", target=target),), **fields)


@pytest.mark.parametrize(
    ("given", "image", "folder"),
    [
        (task(f"{HOME}/data/"), OLD, "."),
        (task(environment={"PGDATA": f"{HOME}/data/pg/"}), OLD, "pg"),
        (task(HOME, command=("-c", "fsync=ON", "--wal-level=logical")), NEW, "18/docker"),
    ],
)
def test_the_data_is_found_in_the_volume(given, image, folder):
    assert folder == launch_of(given, image).folder


@pytest.mark.parametrize(
    ("given", "image", "words"),
    [
        (task(HOME), OLD, "outside its named volume"),
        (task(), NEW, "outside its named volume"),
        (task(command=("sh", "-c", "postgres")), OLD, "as the official image does"),
        (task(entrypoint=("postgres",)), OLD, "as the official image does"),
        (task(command=("postgres", "-F")), OLD, "`fsync` is off"),
        (task(command=("-cSynchronous_Commit=remote_write",)), OLD, "is remote_write"),
        (task(command=("--max-wal-senders=0",)), OLD, "at least 5"),
        (task(command=("-c", "wal_keep_size=64")), OLD, "the cluster must set it"),
        (task(environment={"POSTGRES_INITDB_WALDIR": "/wal"}), OLD, "separate folder"),
    ],
)
def test_what_a_stream_cannot_protect_is_refused(given, image, words):
    with pytest.raises(Conflict, match=words):
        launch_of(given, image)


def test_kept_wal_grows_with_the_lag_up_to_a_quarter_of_the_space():
    kept = [wal_to_keep(lag, 10_000 * MIB) // MIB for lag in (0, 300 * MIB, 1 << 40, None)]
    assert [256, 1_024, 2_048, 2_048] == kept


@pytest.fixture
def data(tmp_path):
    (tmp_path / "volume/pg_wal").mkdir(parents=True)
    (tmp_path / "volume/PG_VERSION").write_text("17")
    return DataFolder(tmp_path / "volume", ".")


def test_no_link_leads_to_the_files_of_the_host(data, tmp_path):
    (secret := tmp_path / "host.key").write_text("secret")
    (data.volume / "pg_hba.conf").symlink_to(secret)
    (data.volume / "conf.d").symlink_to(tmp_path)
    assert {} == data.configuration()

    files = {"pg_hba.conf": b"rules", "ssl/server.crt": b"chain"}
    data.configure(files | {"../host.key": b""})
    assert (files, "secret") == (data.configuration(), secret.read_text())


def test_only_the_history_of_recent_timelines_stays(data):
    names = [f"{timeline:08X}.history" for timeline in range(2, 300)]
    (wal := data.volume / "pg_wal").mkdir(exist_ok=True)
    for name in (*names, segment := "0" * 24):
        (wal / name).touch()
    data.trim_history()
    assert [segment, *names[-101:]] == data.names("pg_wal")


def test_wal_is_copied_in_batches_from_the_newest_timeline(data, tmp_path, monkeypatch):
    monkeypatch.setattr(databases, "BATCH_BYTES", 2 * MIB)
    names = [f"{line:08X}{number:016X}" for line, number in ((1, 4), (1, 5), (2, 5), (2, 6))]
    for name in names:
        (data.volume / "pg_wal" / name).write_bytes(bytes(MIB))
    mark = Mark(position=6 * MIB + 50, flushed=6 * MIB + 90, timeline=2, at_ms=1)

    assert 6 * MIB == databases.copy_wal(data, tmp_path / "one", 4 * MIB + 7, mark)
    assert {names[0], names[2]} == {path.name for path in (tmp_path / "one").iterdir()}
    assert mark.position == databases.copy_wal(data, tmp_path / "two", 6 * MIB, mark)
    with pytest.raises(NotFound):
        databases.copy_wal(data, tmp_path / "three", 3 * MIB, mark)
