"""Managers encrypt their data when all of them can, and lock it when the state says so."""

import re
import threading
import time
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from attrs import evolve

from meshswarm.api.backend import LOCAL_ADMIN
from meshswarm.cluster.journal.journal import Journal
from meshswarm.cluster.journal.renewal import used_keys
from meshswarm.cluster.keys import data_protection
from meshswarm.cluster.keys.data_protection import (
    LOOK_S,
    MAX_AGE_MS,
    RETRY_S,
    DataProtection,
    key_id_of,
    wrapping_for,
)
from meshswarm.cluster.members.membership import Membership
from meshswarm.formats.encryption.key_file import KeyFile, wrapping_key
from meshswarm.formats.pasted_line import UNLOCK_KEY, decode
from meshswarm.mesh import keys
from meshswarm.mesh.keys import raw
from meshswarm.mesh.peers import Lane, Peer, PeerRole
from meshswarm.model.node import NodeDescription, NodeRole
from meshswarm.store.commands import RegisterNode
from meshswarm.store.topics.cluster import UnlockCluster
from meshswarm.store.view import View, build_view
from tests.cluster.journal.journal_world import (
    CLUSTER,
    CONF,
    NODE,
    WRAPPING,
    JournalWrite,
    entries,
    hard_state,
    open_journal,
    written,
)
from tests.support.builders import node
from tests.support.http_api import serving
from tests.support.managers import OPS_PEER, Manager, Managers, managers, until
from tests.support.patience import PATIENCE_S

PEERS = [
    Peer(name=f"n{number}", role=PeerRole.MANAGER, public_key=keys.generate().public)
    for number in range(2)
]


def rows(*versions: str) -> View:
    """The rows of the first managers, which run these versions."""
    return build_view(
        View(),
        nodes=[
            evolve(
                node(peer.name),
                id=peer.id,
                description=NodeDescription(meshswarm_version=version),
            )
            for peer, version in zip(PEERS, versions, strict=False)
        ],
    )


class State:
    """The proposals of managers with these versions, which only read."""

    def __init__(self, *versions: str) -> None:
        self._view = rows(*versions)

    async def read(self) -> View:
        return self._view


def protection(journal: Journal, *versions: str) -> DataProtection:
    """That of the first of managers with these versions."""
    driver: Any = SimpleNamespace(core=SimpleNamespace(id=PEERS[0].id))
    endpoint: Any = SimpleNamespace(on_call=lambda *_, roles: None)
    proposals: Any = State(*versions)
    return DataProtection(driver, journal, proposals, endpoint, Membership.of(PEERS), WRAPPING)


async def test_a_log_without_encryption_is_encrypted_once_the_manager_has_registered(
    tmp_path: Path,
) -> None:
    journal, _ = Journal.open(tmp_path, cluster_id=CLUSTER, node_id=NODE, initial_conf=CONF)
    await written(
        journal, JournalWrite(token=1, entries=entries(1, 9), hard_state=hard_state(1, 9))
    )
    await journal.close()
    journal, _ = open_journal(tmp_path)
    assert journal.keys is not None
    early = protection(journal)
    assert RETRY_S == await early._tried(journal.keys)
    assert {b""} == used_keys(tmp_path)
    assert LOOK_S == await protection(journal, "0.6.0", "0.6.0")._tried(journal.keys)
    assert {journal.keys.newest.id} == used_keys(tmp_path)
    await journal.close()


async def test_an_old_key_is_replaced(tmp_path: Path) -> None:
    journal, _ = open_journal(tmp_path)
    held, own = journal.keys, protection(journal, "0.6.0", "0.6.0")
    assert held is not None
    now_ms = time.time_ns() // 1_000_000
    old = held.renew(now_ms - MAX_AGE_MS - 1)
    assert LOOK_S == await own._tried(held)
    assert held.newest != old
    assert held.made_at_ms >= now_ms
    assert {held.newest.id} == used_keys(tmp_path)
    await journal.close()


# --- locks ----------------------------------------------------------------------------------------


async def register(cluster: Managers) -> None:
    """Do what the managers' agents do."""
    leader = await cluster.leads()
    assert leader.manager_node is not None
    for member in cluster.members:
        command = RegisterNode(
            node_id=member.keys.id,
            name=member.name,
            role=NodeRole.MANAGER,
            address=member.address or "",
            incarnation=1,
            labels={},
            description=NodeDescription(meshswarm_version="0.6.0"),
        )
        await leader.propose(command)


def needed(manager: Manager) -> str | None:
    assert manager.manager_node is not None
    return manager.manager_node.protection.needs_key


def opens(tmp_path: Path, manager: Manager, unlock_key: bytes | None) -> bool:
    """Whether the manager could start with this key."""
    own = wrapping_key(raw(manager.keys.secret))
    return wrapping_for(tmp_path / manager.name, own, unlock_key) is not None


async def test_a_key_is_replaced_only_if_the_cluster_is_locked(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    async with managers(tmp_path, 1, clients=(OPS_PEER,)) as cluster:
        await register(cluster)
        assert 6 == await cluster.command("cluster", "lock", "--rotate")
        reported = capsys.readouterr()
        assert ("", True) == (reported.out, "the cluster is not locked" in reported.err)
        (manager,) = cluster.members
        assert not (await manager.read()).cluster_locks


async def test_a_key_that_arrives_while_the_manager_follows_the_previous_one_is_kept(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    has_begun, may_end, lock = threading.Event(), threading.Event(), KeyFile.lock

    def slow_lock(*arguments: Any) -> None:
        has_begun.set()
        may_end.wait(PATIENCE_S)
        lock(*arguments)

    monkeypatch.setattr(KeyFile, "lock", slow_lock)
    monkeypatch.setattr(data_protection, "RETRY_S", 0.05)
    async with managers(tmp_path, 1) as cluster:
        await register(cluster)
        (manager,) = cluster.members
        async with serving(manager) as backend:
            client = backend.client_of(LOCAL_ADMIN)
            for rotates, key in ((False, b"a" * 32), (True, b"b" * 32)):
                await client.call(Lane.CONTROL, "lock", {"rotate": rotates}, payloads=(key,))
                await until(has_begun.is_set)
        may_end.set()
        await until(lambda: needed(manager) == key_id_of(b"b" * 32))


async def test_a_manager_that_was_away_gets_the_unlock_key_from_the_others(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr(data_protection, "RETRY_S", 0.05)
    async with managers(tmp_path, clients=(OPS_PEER,)) as cluster:
        await register(cluster)
        first, second, away = cluster.members
        await away.stop()
        monkeypatch.setattr("meshswarm.actions.nodes.lock.FOLLOW_S", 3.0)
        assert 0 == await cluster.command("cluster", "lock")
        reported = capsys.readouterr()
        assert "n3 did not answer, and may not be locked yet" in reported.err
        (line,) = re.findall("msk1-.*", reported.out)
        unlock_key = decode(UNLOCK_KEY, line)
        await until(lambda: needed(first) == needed(second) == key_id_of(unlock_key))
        for manager in (first, second):
            assert (False, True) == (
                opens(tmp_path, manager, None),
                opens(tmp_path, manager, unlock_key),
            )
            assert not opens(tmp_path, manager, bytes(32))
        assert opens(tmp_path, away, None)
        away.start()
        await until(lambda: away.manager_node is not None and needed(away) == key_id_of(unlock_key))
        assert not opens(tmp_path, away, None)

        leader = await cluster.leads()
        assert leader.manager_node is not None
        await leader.propose(UnlockCluster())
        await until(lambda: {None} == {needed(manager) for manager in cluster.members})
        assert all(opens(tmp_path, manager, None) for manager in cluster.members)
