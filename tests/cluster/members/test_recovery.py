"""One manager goes on after the others were lost, and they never go on without it."""

import shutil
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.cluster.manager_node import Identity, ManagerNode
from meshswarm.cluster.members.membership import Membership
from meshswarm.cluster.members.recovery import Survivor, recover, survivor_of
from meshswarm.errors import Corrupt, NotFound
from meshswarm.formats.encryption.key_file import wrapping_key
from meshswarm.ids import ClusterId
from meshswarm.mesh.keys import raw
from meshswarm.raft.types import ConfState
from meshswarm.store.view import View
from tests.support.managers import FAST, Manager, Managers, idle_service, managers, until


def view_of(manager: Manager) -> View:
    assert manager.manager_node is not None
    return manager.manager_node.driver.feed.view


async def put(manager: Manager, name: str) -> None:
    assert manager.manager_node is not None
    await manager.propose(idle_service(name))


async def recovered(cluster: Managers, manager: Manager, directory: Path) -> Survivor:
    """Do what `cluster recover` does on this stopped manager."""
    identity = Identity(cluster_id=ClusterId("test"), node_id=manager.keys.id, name=manager.name)
    membership = Membership.of(cluster.peers(), cluster.founders)
    wrapping = wrapping_key(raw(manager.keys.secret))
    restored = ManagerNode.recover(directory, identity, membership, cluster.settings, wrapping)
    try:
        survivor = survivor_of(restored, identity, membership)
        await recover(restored, survivor, identity, manager.address or "")
    finally:
        await restored.journal.close()
    return survivor


async def test_a_survivor_goes_on_and_the_others_return_with_empty_disks(tmp_path: Path) -> None:
    async with managers(tmp_path) as cluster:
        await put(await cluster.leads(), "before")
        n1, n2, n3 = cluster.members
        await until(lambda: all("before" in view_of(m).service_ids for m in cluster.members))
        for member in cluster.members:
            await member.stop()
        for lost in ("n2", "n3"):
            shutil.rmtree(tmp_path / lost)
        survivor = await recovered(cluster, n1, tmp_path / "n1")
        assert ("n2", "n3") == survivor.others
        n1.start()
        await until(lambda: n1.role == "Leader")
        await put(n1, "after")
        assert {"before", "after"} == set(view_of(n1).service_ids)
        n2.start()
        n3.start()
        await until(lambda: n1.manager_node is not None and len(voters(n1)) == 3)
        await until(lambda: "after" in view_of(n2).service_ids)
        await n1.stop()
        await put(await cluster.leads(), "without n1")


def voters(manager: Manager) -> tuple[str, ...]:
    assert manager.manager_node is not None
    return manager.manager_node.driver.core.status().conf.voters


async def test_only_a_settled_voter_among_at_most_two_is_vital(tmp_path):
    async with managers(tmp_path) as cluster:
        three = (await cluster.leads()).manager_node.driver.core.status()
    other = next(voter for voter in three.conf.voters if voter != three.id)
    two = evolve(three, conf=ConfState((three.id, other)), recovering=False)
    learner = evolve(two, conf=ConfState((other,), (three.id,)))
    doubtful = evolve(two, is_changing=True), evolve(two, recovering=True)
    assert [two] == [status for status in (two, three, learner, *doubtful) if status.is_vital]


async def test_the_old_majority_gives_way_with_all_that_it_had(tmp_path: Path) -> None:
    async with managers(tmp_path) as cluster:
        await cluster.leads()
        n1, n2, n3 = cluster.members
        await until(lambda: all(view_of(m).index > 0 for m in cluster.members))
        await n1.stop()
        await put(await cluster.leads(), "unknown to n1")
        await n2.stop()
        await n3.stop()
        await recovered(cluster, n1, tmp_path / "n1")
        n1.start()
        await until(lambda: n1.role == "Leader")
        await put(n1, "later")
        n2.start()
        n3.start()
        await until(lambda: n2.failure is not None and n3.failure is not None)
        for old in (n2, n3):
            assert isinstance(old.failure, ExceptionGroup)
            (error,) = old.failure.exceptions
            assert isinstance(error, Corrupt)
            assert "was recovered without this manager, says n" in error.message
        assert n1.role == "Leader"
        n2.start()
        n3.start()
        await until(lambda: len(voters(n1)) == 3)
        await until(lambda: all("later" in view_of(m).service_ids for m in (n1, n2, n3)))
        assert "unknown to n1" not in view_of(n2).service_ids
        for old in ("n2", "n3"):
            assert (tmp_path / f"{old}.outdated-1" / "journal.mark").exists()


async def test_an_epoch_outlives_the_log_and_reaches_new_disks_by_a_snapshot(
    tmp_path: Path,
) -> None:
    settings = evolve(FAST, snapshot_entries=100, trailing_entries=10)
    async with managers(tmp_path, settings=settings) as cluster:
        await put(await cluster.leads(), "before")
        n1, n2, _ = cluster.members
        await until(lambda: "before" in view_of(n1).service_ids)
        for member in cluster.members:
            await member.stop()
        shutil.rmtree(tmp_path / "n2")
        await recovered(cluster, n1, tmp_path / "n1")
        n1.start()
        await until(lambda: n1.role == "Leader")
        epoch = epoch_of(n1)
        for number in range(250):
            await put(n1, f"s{number}")
        assert n1.manager_node is not None
        await until(lambda: n1.manager_node is not None and first_index(n1) > 20)
        await n1.stop()
        n1.start()
        await until(lambda: n1.role == "Leader")
        assert epoch == epoch_of(n1)
        n2.start()
        await until(lambda: n2.manager_node is not None and "s249" in view_of(n2).service_ids)
        assert epoch == epoch_of(n2)
        await until(lambda: n2.keys.id in voters(n1))
        await n2.stop()
        n2.start()
        await until(lambda: n2.manager_node is not None and n2.follows)
        assert epoch == epoch_of(n2)


def epoch_of(manager: Manager) -> int:
    assert manager.manager_node is not None
    epoch = manager.manager_node.driver.core.status().conf.epoch
    assert epoch > 0
    return epoch


def first_index(manager: Manager) -> int:
    assert manager.manager_node is not None
    return manager.manager_node.driver.core.status().first_index


async def test_a_manager_without_data_has_nothing_to_go_on_with(tmp_path: Path) -> None:
    async with managers(tmp_path) as cluster:
        n1 = cluster.members[0]
        with pytest.raises(NotFound, match="has no data"):
            await recovered(cluster, n1, tmp_path / "empty")
