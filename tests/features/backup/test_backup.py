"""A backup of a busy cluster is its state at one log index, and says so."""

import asyncio
import json
import shutil
from pathlib import Path

import pytest
from attrs import asdict

from meshswarm.cli.main import main
from meshswarm.cluster.consensus.state_hash import Fingerprint, state_fingerprint
from meshswarm.cluster.keys.secret_encryption import Sealed
from meshswarm.cluster.manager_node import Identity, ManagerNode, Restored
from meshswarm.cluster.members.membership import Membership
from meshswarm.features.backup.file import BackupReader, restore
from meshswarm.features.backup.keys import BackupSecret
from meshswarm.formats.encryption.key_file import wrapping_key
from meshswarm.ids import ClusterId, Index
from meshswarm.mesh.keys import raw
from meshswarm.model.credential import CredentialKind
from meshswarm.model.registry import RegistryLogin, sealed_name
from meshswarm.store.commands import PutConfig, PutSecret
from meshswarm.store.topics.credentials import PutRegistryLogin
from meshswarm.store.view import View
from tests.support.http_api import new_client, new_secret
from tests.support.managers import OPS_PEER, Manager, Managers, idle_service, managers, until


def remembered(cluster: Managers) -> dict[Index, View]:
    """Every state that the managers publish from now on, by index."""
    views: dict[Index, View] = {}
    for member in cluster.members:
        assert member.manager_node is not None
        feed = member.manager_node.driver.feed
        publish = feed.publish

        def note(view: View, changed: object, publish=publish) -> None:
            views[view.index] = view
            publish(view, changed)

        feed.publish = note
    return views


async def write(cluster: Managers, until_done: asyncio.Event) -> None:
    """Change the state without a pause."""
    number = 0
    while not until_done.is_set():
        number += 1
        leader = await cluster.leads()
        assert leader.manager_node is not None
        await leader.propose(idle_service(f"s{number}"))
        data = number.to_bytes(4, "big") * 200
        await leader.propose(PutConfig(name=f"c{number}", data=data))


@pytest.fixture
def key_file(tmp_path: Path) -> str:
    path = tmp_path / "backup.key"
    path.write_bytes(b"k" * 32)
    return f"--key-file={path}"


async def test_a_backup_under_load_has_the_sources_fingerprint(
    tmp_path: Path, key_file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "now.backup"
    done = asyncio.Event()
    async with managers(tmp_path, clients=(OPS_PEER,)) as cluster, asyncio.TaskGroup() as tasks:
        await cluster.leads()
        views = remembered(cluster)
        tasks.create_task(write(cluster, done))
        await until(lambda: len(views) > 100)
        assert 0 == await cluster.command("cluster", "backup", str(file), key_file)
        newest = max(views)
        await until(lambda: max(views) > newest)
        done.set()
    assert "backed up the state at entry" in capsys.readouterr().err
    assert 0 == main(["cluster", "backup", "--verify", str(file), key_file, "-o", "json"])
    reported = json.loads(capsys.readouterr().out)
    source = views[Index(reported["index"])]
    assert len(source.services) == reported["services"] > 10
    assert len(source.configs) == reported["configs"] > 10
    digest = bytes.fromhex(reported["fingerprint"])
    expected = state_fingerprint(source)
    assert Fingerprint(expected.kind, source.index, digest) == expected
    assert file.stat().st_mode & 0o777 == 0o600


def state_at_start(manager: Manager, cluster: Managers, directory: Path) -> Restored:
    """What this stopped manager would start with."""
    identity = Identity(cluster_id=ClusterId("test"), node_id=manager.keys.id, name=manager.name)
    membership = Membership.of(cluster.peers(), cluster.founders)
    wrapping = wrapping_key(raw(manager.keys.secret))
    return ManagerNode.recover(directory, identity, membership, cluster.settings, wrapping)


async def store_secrets(leader: Manager) -> tuple[Sealed, RegistryLogin]:
    """Store a secret, a login for a registry, and a client's token."""
    assert leader.manager_node is not None
    sealed = await leader.manager_node.encryption.seal("db", b"correct horse")
    await leader.propose(PutSecret(name="db", **asdict(sealed)))
    fields = asdict(
        await leader.manager_node.encryption.seal(sealed_name("registry.test"), b"sesame")
    )
    login = RegistryLogin(host="registry.test", username="ada", **fields)
    await leader.propose(PutRegistryLogin(login=login))
    await new_secret(leader, await new_client(leader, "anna"), CredentialKind.TOKEN)
    return sealed, login


async def test_a_new_manager_begins_with_exactly_that_state_and_opens_its_secrets(
    tmp_path: Path, key_file: str, capsys: pytest.CaptureFixture[str]
) -> None:
    file = tmp_path / "now.backup"
    async with managers(tmp_path, clients=(OPS_PEER,)) as cluster:
        leader = await cluster.leads()
        manager_node = leader.manager_node
        assert manager_node is not None
        sealed, login = await store_secrets(leader)
        authority = await manager_node.encryption.derived(b"tls")
        views = remembered(cluster)
        await leader.propose(idle_service("web"))
        assert 0 == await cluster.command("cluster", "backup", str(file), key_file)
        views[manager_node.driver.feed.view.index] = manager_node.driver.feed.view
    with file.open("rb") as data:
        reader = BackupReader(data, BackupSecret.key_file(b"k" * 32))
        slices = list(reader.slices())
    async with managers(tmp_path / "new", count=1) as cluster:
        (first,) = cluster.members
        await cluster.leads()
        await first.stop()
        shutil.rmtree(tmp_path / "new" / "n1")
        made = state_at_start(first, cluster, tmp_path / "new" / "n1")
        identity = Identity(cluster_id=ClusterId("test"), node_id=first.keys.id, name="n1")
        await restore(made.journal, reader, slices, identity, first.keys.public, "h:1")
        await made.journal.close()
        made = state_at_start(first, cluster, tmp_path / "new" / "n1")
        await made.journal.close()
        assert state_fingerprint(views[made.view.index]) == state_fingerprint(made.view)
        first.start()
        await until(lambda: first.role == "Leader")
        assert first.manager_node is not None
        view = await first.read()
        assert view.service_named("web") is not None
        assert b"correct horse" == first.manager_node.encryption.opened(view.secrets["db"])
        assert (authority, 0) == (
            await first.manager_node.encryption.derived(b"tls"),
            len(view.credentials),
        )
        login = view.registry_logins[login.host]
        assert b"sesame" == first.manager_node.encryption.unsealed(
            sealed_name(login.host), login.sealed, login.key_id
        )
        assert {first.keys.id} == view.secrets_keys[sealed.key_id].sealed_for.keys()
