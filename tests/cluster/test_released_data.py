"""Data directories of every release open, whole, in this one.

`released/VERSION.tar.xz` is the data directory of a manager of that release, stopped in order,
with a snapshot and the log behind it. That release itself computed the digest of its state.

- 0.1: a stack with a rollout, a job that ran and one on a schedule, configs and secrets with older
  contents in use.
- 0.2, which is encrypted: members, join tokens, a limited client, a stack, configs, a secret.
- 0.3: an autoscaled service, a secret, alert receivers, a pool, credentials, a registry login, a
  scheduled backup of a volume, and services and networks that were posted by Docker's API.
- 0.4: stack revisions, a volume group with a standby and kept snapshots, a path of a host, a pushed
  image, last words of a job, a git source, an alert, a backup plan, a backup and a drill.
- 0.5: groups with `standby: true` and `standby: postgres`, their moves and kept snapshots, an
  archive of WAL, two backups, a restore, the entry, and an observation of its requests.
- 0.6: the same, with an unnamed volume that has got a name, a folder of the project, a client that
  is limited to a stack, and the cluster's default for standbys.

`released/VERSION.backup` is what `cluster backup` of that release wrote for the same cluster.

The cluster of 0.4 had two hosts of `tools.rig.fleet`, which ran `git archive b1a5b4e7` with
btrfs-progs 6.2 and restic 0.14. Its commands wrote `released/0.4-volumes.tar.xz` too:

- `pools/` has the pool files of the primary and the standby, copied after both hosts were ended.
  Each has three kept snapshots and the last copy. The primary's also has the live data, and the
  data that `volume snapshot restore` has retained.
- `repository/` has one backup: the state, the image, two volumes and the path of the host.
- `files/` has copies by `cp -a` of the data that was written, with owners, modes, links and
  attributes. `kept` is the content of the first kept snapshot, and `aside` that of the retained
  data.

`tools/keep_release.py` wrote the files of 0.5 with the code of 78622f10, which is release 0.5.13,
and those of 0.6 with 7d990b63, both with PostgreSQL 17. Their archives of volumes have the same
folders, and also the pools and the WAL of a database. The program says how to run it for the next
release.

The files `tests/features/**/test_released_*.py` open the pools, the repositories, the kept logs
and the curves.
"""

import asyncio
import hashlib
import json
import shutil
from pathlib import Path

import pytest

from meshswarm.agent.saved.state_file import MemoryFile
from meshswarm.agent.saved.state_keys import StateKeys
from meshswarm.cli.main import main
from meshswarm.cluster.journal.renewal import used_keys
from meshswarm.cluster.keys.secret_encryption import SecretEncryption
from meshswarm.errors import Conflict
from meshswarm.formats.encryption.key_file import KeyFile, wrapping_key
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.raft.types import EntryKind
from meshswarm.store.commands import decode_command
from meshswarm.store.log_entry import LogEntry
from meshswarm.store.news import known_to
from meshswarm.store.versions import RELEASE, Behind
from meshswarm.store.view import View
from meshswarm.store.view_encoding import encode_view, view_slices
from tests.support.released_data import (
    FOLDER,
    PASSPHRASE,
    applied,
    facts,
    owner_of,
    recovered,
    unpack_data_directory,
)
from tests.support.schema import RELEASED

STATES = {
    "0.1": (119, "3c8c690466d13fbe020f6e7b2c18c205"),
    "0.2": (154, "b3b7effe98d408c61c66ba4aefe69180"),
    "0.3": (110, "08b42563aeccc1e5fe5e3b3a09787f4d"),
    "0.4": (151, "4a8c37bb148deda8898b39f1c8bf05a8"),
    "0.5": tuple(facts("0.5")["state"]),
    "0.6": tuple(facts("0.6")["state"]),
}
"""By release: the last log entry, and the digest of the state that it leads to."""

SERVICES = {
    "0.1": ["shop_db", "shop_migrate", "shop_nightly-1", "shop_web"],
    "0.2": ["shop_db", "shop_web"],
    "0.3": ["shop_db", "shop_web"],
    "0.4": ["blog_web", "shop_db", "shop_web"],
    "0.5": ["meshswarm-entry", "shop_db", "shop_files", "shop_web"],
    "0.6": ["meshswarm-entry", "shop_db", "shop_files", "shop_web"],
}
"""By release: the services of the tasks that the agent has saved."""

BACKUPS = {
    "0.3": (108, "f25e8e9c109ecaa9d4f6f57b01fcab06"),
    "0.4": (148, "c7884e5c4b12aa8cd0877c7377c6afaa"),
    "0.5": tuple(facts("0.5")["backup"]),
    "0.6": tuple(facts("0.6")["backup"]),
}
"""By release: the last log entry in the backup, and the fingerprint that the release printed."""

COUNTS = {"0.3": [2, 5, 1, 1], "0.4": [2, 4, 2, 1], "0.5": [1, 5, 0, 1], "0.6": [1, 5, 0, 1]}
"""By release: the numbers of stacks, services, jobs and secrets in the backup."""

OLD_NODES = {"0.3": ["old-n1"], **{key: ["old-n1", "old-n2"] for key in ("0.4", "0.5", "0.6")}}


def test_data_of_each_earlier_release_is_kept():
    assert set(STATES) == set(RELEASED) == {f"0.{minor}" for minor in range(1, RELEASE[1])}


@pytest.fixture(params=STATES)
def release(request):
    return request.param


@pytest.fixture
def manager(release, tmp_path):
    return unpack_data_directory(release, tmp_path)


async def test_a_manager_reads_the_state_of_every_release(release, manager, tmp_path):
    restored = recovered(tmp_path, manager)
    view = applied(restored)
    await restored.journal.close()
    digest = hashlib.blake2b(encode_view(view), digest_size=16).hexdigest()
    assert (restored.recovered.damage, view.index, digest) == (None, *STATES[release])


@pytest.mark.parametrize("release", ["0.3", "0.4", "0.5", "0.6"])
async def test_the_whole_log_leads_to_the_same_state_as_the_snapshot(release, manager, tmp_path):
    restored = recovered(tmp_path, manager)
    await restored.journal.close()
    assert 1 == restored.recovered.entries[0].index < restored.view.index
    assert encode_view(applied(restored, View())) == encode_view(applied(restored))


@pytest.mark.parametrize("release", ["0.4", "0.5", "0.6"])
async def test_beside_a_manager_of_a_release_all_its_commands_pass_unchanged(
    release, manager, tmp_path
):
    restored = recovered(tmp_path, manager)
    await restored.journal.close()
    entries = (entry for entry in restored.recovered.entries if entry.kind is EntryKind.NORMAL)
    commands = [
        decode_command(LogEntry.decoded(entry.data).command) for entry in entries if entry.data
    ]
    assert len(commands) > 100
    assert commands == [
        known_to(command, Behind(name="n2", version=release)) for command in commands
    ]


async def test_data_of_every_release_can_be_encrypted(release, manager, tmp_path):
    restored = recovered(tmp_path, manager)
    await restored.journal.encrypt_anew()
    await restored.journal.close()
    files = [path for path in (tmp_path / "raft").iterdir() if path.is_file()]
    assert [] == [path.name for path in files if b"shop_web" in path.read_bytes()]
    assert {restored.journal.keys.newest.id} == used_keys(tmp_path / "raft")
    again = recovered(tmp_path, manager)
    await again.journal.close()
    assert applied(again) == applied(restored)


async def test_a_manager_opens_the_secrets_of_every_release(release, manager, tmp_path):
    restored = recovered(tmp_path, manager)
    view = applied(restored)
    await restored.journal.close()
    pair = keys.load(tmp_path / "node.key")
    encryption = SecretEncryption(pair, lambda: (manager,), lambda: view, None, None, lambda: False)
    assert encryption.opened(view.secrets["token"]) == b"new"


def test_an_agent_remembers_the_tasks_of_every_release(release, tmp_path):
    unpack_data_directory(release, tmp_path)
    owner = owner_of(tmp_path)
    wrapping = wrapping_key(keys.raw(keys.load(tmp_path / "node.key").secret))
    saved = StateKeys(KeyFile.open(tmp_path / "agent" / "keys", wrapping))
    memory = MemoryFile(tmp_path / "agent" / "state.cbor", owner.cluster_id, owner.node_id, saved)
    records = memory.load()
    names = sorted({record.assignment.task.service_name for record in records.values()})
    assert names == SERVICES[release]


@pytest.fixture
def backup(release, monkeypatch, tmp_path):
    monkeypatch.setenv("MESHSWARM_BACKUP_PASSPHRASE", PASSPHRASE)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return str(FOLDER / f"{release}.backup")


@pytest.mark.parametrize("release", BACKUPS)
def test_a_backup_of_an_earlier_release_is_verified(release, backup, capsys):
    assert main(["cluster", "backup", "--verify", backup, "-o", "json"]) == 0
    shown = json.loads(capsys.readouterr().out)
    assert (shown["index"], shown["fingerprint"]) == BACKUPS[release]
    assert [shown[kind] for kind in ("stacks", "services", "jobs", "secrets")] == COUNTS[release]


@pytest.mark.parametrize("release", BACKUPS)
async def test_a_backup_of_an_earlier_release_is_restored_whole(release, backup, tmp_path):
    data = tmp_path / "data"
    place = ["--config", str(tmp_path / "node.toml"), "--data-dir", str(data)]
    node = ["--name", "new", "--address", "127.0.0.1:1", "--runtime", "process", "--no-start"]
    assert await asyncio.to_thread(main, ["cluster", "restore", backup, *place, *node]) == 0
    pair = keys.load(Path(shutil.copy(tmp_path / "node.key", data)))
    new = Peer(name="new", role=PeerRole.MANAGER, public_key=pair.public, address="127.0.0.1:1")
    restored = recovered(data, new)
    view = applied(restored)
    await restored.journal.close()
    digest = hashlib.blake2b(b"".join(view_slices(restored.view)), digest_size=16).hexdigest()
    assert (restored.view.index, digest) == BACKUPS[release]
    assert sorted(node.name for node in view.nodes.values()) == OLD_NODES[release]
    assert view.services == restored.view.services
    encryption = SecretEncryption(pair, lambda: (new,), lambda: view, None, None, lambda: False)
    assert encryption.opened(view.secrets["token"]) == b"new"


@pytest.mark.parametrize("release", ["0.4"])
def test_a_restore_leaves_alone_what_an_uninstall_has_left(backup, tmp_path, monkeypatch):
    data = tmp_path / "data"
    left = [data / "agent/volume-backups/t_data/one", data / "notes.txt"]
    left[0].parent.mkdir(parents=True)
    for file in left:
        file.write_text("kept")
    place = ["--config", str(tmp_path / "node.toml"), "--data-dir", str(data)]
    node = ["--name", "new", "--address", "127.0.0.1:1", "--runtime", "process", "--no-start"]

    async def fail(*_, **__):
        raise Conflict("the disk is full")

    with monkeypatch.context() as patch:
        patch.setattr("meshswarm.cli.backup.cluster_backup.restore_state", fail)
        assert 6 == main(["cluster", "restore", backup, *place, *node])
    assert left == sorted(path for path in data.rglob("*") if path.is_file())
    assert 0 == main(["cluster", "restore", backup, *place, *node])
    assert ["kept", "kept"] == [file.read_text() for file in left]
