"""Data directories of every release open, whole, in this one.

`released/VERSION.tar.xz` is the data directory of a manager of that release, stopped in order,
with a snapshot and the log behind it. That release itself computed the digest of its state.

- 0.1: a stack with a rollout, a job that ran and one on a schedule, configs and secrets with older
  contents in use.
- 0.2, which is encrypted: members, join tokens, a limited client, a stack, configs, a secret.
- 0.3: an autoscaled service, a secret, alert receivers, a pool, credentials, a registry login, a
  scheduled backup of a volume, and services and networks that were posted by Docker's API.
- 0.4: a stack with its revision, configs and a secret.

`released/0.3.backup` is what `cluster backup` of that release wrote for the same cluster.
"""

import asyncio
import hashlib
import json
import shutil
import tarfile
from pathlib import Path

import pytest

from meshswarm.agent.saved.state_file import MemoryFile
from meshswarm.agent.saved.state_keys import StateKeys
from meshswarm.cli.main import main
from meshswarm.cluster.journal.renewal import used_keys
from meshswarm.cluster.keys.secret_encryption import SecretEncryption
from meshswarm.cluster.manager_node import Identity, ManagerNode, Restored
from meshswarm.cluster.members.membership import Membership
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.formats import codec
from meshswarm.formats.encryption.key_file import KeyFile, wrapping_key
from meshswarm.mesh import keys
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.node.datadir import Owner
from meshswarm.raft.types import EntryKind
from meshswarm.store.apply import advance, apply
from meshswarm.store.versions import RELEASE, RELEASES
from meshswarm.store.view_encoding import encode_view, view_slices

STATES = {
    "0.1": (119, "3c8c690466d13fbe020f6e7b2c18c205"),
    "0.2": (154, "b3b7effe98d408c61c66ba4aefe69180"),
    "0.3": (110, "08b42563aeccc1e5fe5e3b3a09787f4d"),
    "0.4": (35, "ccadf8459037fc34bd4ff9d6efa088ce"),
}
"""By release: the last log entry, and the digest of the state that it leads to."""

SERVICES = {
    "0.1": ["shop_db", "shop_migrate", "shop_nightly-1", "shop_web"],
    "0.2": ["shop_db", "shop_web"],
    "0.3": ["shop_db", "shop_web"],
    "0.4": ["shop_db", "shop_web"],
}
"""By release: the services of the tasks that the agent has saved."""

BACKUP = Path(__file__).parent / "released" / "0.3.backup"

BACKUP_STATE = (108, "f25e8e9c109ecaa9d4f6f57b01fcab06")
"""The last log entry in the backup, and the fingerprint that release 0.3 printed for it."""


def test_data_of_each_earlier_release_is_kept():
    earlier = {(0, 1), *RELEASES} - {RELEASE}
    assert set(STATES) == {f"{major}.{minor}" for major, minor in earlier}


@pytest.fixture(params=STATES)
def release(request, tmp_path):
    with tarfile.open(Path(__file__).parent / "released" / f"{request.param}.tar.xz") as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)  # new in Python 3.11.4
        archive.extractall(tmp_path)
    return request.param


@pytest.fixture
def manager(release, tmp_path):
    pair = keys.load(tmp_path / "node.key")
    return Peer(name="n1", role=PeerRole.MANAGER, public_key=pair.public, address="127.0.0.1:1")


def _recovered(directory, manager) -> Restored:
    owner = codec.decode((directory / "owner").read_bytes(), Owner)
    identity = Identity(cluster_id=owner.cluster_id, node_id=owner.node_id, name=manager.name)
    return ManagerNode.recover(
        directory / "raft",
        identity,
        Membership.of([manager]),
        ClusterSettings(),
        wrapping_key(keys.raw(keys.load(directory / "node.key").secret)),
    )


def _applied(restored):
    view = restored.view
    for entry in restored.recovered.entries:
        if entry.index <= view.index:
            continue
        if entry.kind is EntryKind.NORMAL and entry.data:
            view = apply(view, index=entry.index, term=entry.term, data=entry.data).view
        else:
            view = advance(view, index=entry.index, term=entry.term)
    return view


async def test_a_manager_reads_the_state_of_every_release(release, manager, tmp_path):
    restored = _recovered(tmp_path, manager)
    view = _applied(restored)
    await restored.journal.close()
    digest = hashlib.blake2b(encode_view(view), digest_size=16).hexdigest()
    assert (restored.recovered.damage, view.index, digest) == (None, *STATES[release])


async def test_data_of_every_release_can_be_encrypted(release, manager, tmp_path):
    restored = _recovered(tmp_path, manager)
    await restored.journal.encrypt_anew()
    await restored.journal.close()
    files = [path for path in (tmp_path / "raft").iterdir() if path.is_file()]
    assert [] == [path.name for path in files if b"shop_web" in path.read_bytes()]
    assert {restored.journal.keys.newest.id} == used_keys(tmp_path / "raft")
    again = _recovered(tmp_path, manager)
    await again.journal.close()
    assert _applied(again) == _applied(restored)


async def test_a_manager_opens_the_secrets_of_every_release(release, manager, tmp_path):
    restored = _recovered(tmp_path, manager)
    view = _applied(restored)
    await restored.journal.close()
    pair = keys.load(tmp_path / "node.key")
    encryption = SecretEncryption(pair, lambda: (manager,), lambda: view, None, None, lambda: False)
    assert encryption.opened(view.secrets["token"]) == b"new"


def test_an_agent_remembers_the_tasks_of_every_release(release, tmp_path):
    owner = codec.decode((tmp_path / "owner").read_bytes(), Owner)
    wrapping = wrapping_key(keys.raw(keys.load(tmp_path / "node.key").secret))
    saved = StateKeys(KeyFile.open(tmp_path / "agent" / "keys", wrapping))
    memory = MemoryFile(tmp_path / "agent" / "state.cbor", owner.cluster_id, owner.node_id, saved)
    records = memory.load()
    names = sorted({record.assignment.task.service_name for record in records.values()})
    assert names == SERVICES[release]


@pytest.fixture
def backup(monkeypatch, tmp_path):
    monkeypatch.setenv("MESHSWARM_BACKUP_PASSPHRASE", "the passphrase of a test")
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    return str(BACKUP)


def test_a_backup_of_an_earlier_release_is_verified(backup, capsys):
    assert main(["cluster", "backup", "--verify", backup, "-o", "json"]) == 0
    shown = json.loads(capsys.readouterr().out)
    assert (shown["index"], shown["fingerprint"]) == BACKUP_STATE
    assert [shown[kind] for kind in ("stacks", "services", "jobs", "secrets")] == [2, 5, 1, 1]


async def test_a_backup_of_an_earlier_release_is_restored_whole(backup, tmp_path):
    data = tmp_path / "data"
    place = ["--config", str(tmp_path / "node.toml"), "--data-dir", str(data)]
    node = ["--name", "new", "--address", "127.0.0.1:1", "--runtime", "process", "--no-start"]
    assert await asyncio.to_thread(main, ["cluster", "restore", backup, *place, *node]) == 0
    pair = keys.load(Path(shutil.copy(tmp_path / "node.key", data)))
    new = Peer(name="new", role=PeerRole.MANAGER, public_key=pair.public, address="127.0.0.1:1")
    restored = _recovered(data, new)
    view = _applied(restored)
    await restored.journal.close()
    digest = hashlib.blake2b(b"".join(view_slices(restored.view)), digest_size=16).hexdigest()
    assert (restored.view.index, digest) == BACKUP_STATE
    assert sorted(node.name for node in view.nodes.values()) == ["old-n1"]
    assert view.services == restored.view.services
    encryption = SecretEncryption(pair, lambda: (new,), lambda: view, None, None, lambda: False)
    assert encryption.opened(view.secrets["token"]) == b"new"
