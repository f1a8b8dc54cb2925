"""Managers whose disks are unhealthy: they give leadership away, promise nothing, and come back."""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.cluster.consensus.leader_fitness import LeaderFitness
from meshswarm.cluster.journal.files import JournalDisk
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.errors import Corrupt, NoRoom, Unavailable
from meshswarm.ids import NodeId
from meshswarm.model.service import RuntimeKind, ServiceSpec, TaskSpec
from meshswarm.store.commands import Command, PutService
from meshswarm.store.outcome import Outcome
from tests.support.faulty_disks import FaultyDisk
from tests.support.managers import FAST, Manager, Managers, managers, until
from tests.support.patience import PATIENCE_S
from tests.support.raft_script import Script


def _put(name: str) -> PutService:
    """A command that only the journal's own thread writes."""
    task = TaskSpec(runtime=RuntimeKind.PROCESS, command=("sleep", "9" * 20_000))
    return PutService(spec=ServiceSpec(name=name, replicas=0, task=task))


@asynccontextmanager
async def _led(
    tmp_path: Path, settings: ClusterSettings = FAST
) -> AsyncIterator[tuple[Managers, Manager, list[Manager]]]:
    async with managers(tmp_path, settings=settings) as cluster:
        first = await cluster.leads()
        await first.propose(_put("before"))  # outlasts a change of the leader
        leader = await cluster.leads()
        yield cluster, leader, [member for member in cluster.members if member is not leader]


async def _propose(manager: Manager, name: str) -> None:
    assert manager.manager_node is not None
    await manager.manager_node.proposals.propose(_put(name))


def _faulty_disk(manager: Manager) -> FaultyDisk:
    assert manager.manager_node is not None
    return FaultyDisk(manager.manager_node._journal)


async def _holds(manager: Manager, *names: str) -> bool:
    assert manager.manager_node is not None
    view = await manager.read()
    return set(names) == set(view.service_ids)


def _unfit_because(manager: Manager) -> str | None:
    assert manager.manager_node is not None
    return manager.manager_node.driver.fitness.unfit_because


# --- a disk that hangs ----------------------------------------------------------------------------


async def test_a_leader_whose_disk_hangs_is_replaced_and_comes_back(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with _led(tmp_path) as (_, leader, others):
        disk = _faulty_disk(leader)
        disk.hang()
        await _propose(leader, "by the others' acknowledgements")
        await until(lambda: any("Leader" == other.role for other in others))
        assert "Leader" != leader.role
        assert "its disk does not answer" == _unfit_because(leader)
        assert "the disk has been at one write" in caplog.text
        successor = next(other for other in others if "Leader" == other.role)
        await _propose(successor, "meanwhile")
        disk.heal()
        await until(lambda: _unfit_because(leader) is None and leader.follows)
        assert await _holds(leader, "before", "by the others' acknowledgements", "meanwhile")


async def test_a_follower_whose_disk_hangs_holds_nobody_up(tmp_path: Path) -> None:
    async with _led(tmp_path) as (cluster, leader, others):
        disk = _faulty_disk(others[0])
        disk.hang()
        await _propose(leader, "meanwhile")
        await until(lambda: _unfit_because(others[0]) is not None)
        disk.heal()
        await until(lambda: _unfit_because(others[0]) is None)
        assert cluster.leader is not None
        assert await _holds(others[0], "before", "meanwhile")


# --- a disk that is full --------------------------------------------------------------------------


async def test_a_leader_whose_disk_is_full_steps_down_and_comes_back(tmp_path: Path) -> None:
    async with _led(tmp_path) as (_, leader, others):
        disk = _faulty_disk(leader)
        disk.fill()
        await _propose(leader, "did not fit here")
        await until(lambda: any("Leader" == other.role for other in others))
        assert "Leader" != leader.role
        assert "its disk is full" == _unfit_because(leader)
        successor = next(other for other in others if "Leader" == other.role)
        await _propose(successor, "meanwhile")
        disk.heal()
        await until(lambda: _unfit_because(leader) is None and leader.follows)
        assert await _holds(leader, "before", "did not fit here", "meanwhile")
        assert leader.failure is None


async def test_a_follower_whose_disk_is_full_acknowledges_nothing_and_grants_no_vote(
    tmp_path: Path,
) -> None:
    async with _led(tmp_path, evolve(FAST, proposal_timeout_s=1.0)) as (_, leader, others):
        full, third = others
        assert leader.manager_node is not None
        assert full.manager_node is not None
        disk = _faulty_disk(full)
        disk.fill()
        for number in range(3):
            await _propose(leader, f"s{number}")
        await until(lambda: _unfit_because(full) == "its disk is full")
        status = leader.manager_node.driver.core.status()
        lag = next(status.last_index - p.match for p in status.peers if p.id == full.keys.id)
        assert lag > 0, "what does not fit is not acknowledged"
        await leader.stop()
        # A majority is there, but one of the two cannot note whom it votes for.
        with pytest.raises(Unavailable):
            await _propose(third, "no quorum")
        assert "Leader" not in (full.role, third.role)
        disk.heal()
        await until(lambda: {full.role, third.role} == {"Leader", "Follower"})
        await _propose(full, "after")
        assert await _holds(full, "before", "s0", "s1", "s2", "after")
        assert full.failure is None


async def test_all_disks_full_refuse_writes_and_recover_without_anyones_help(
    tmp_path: Path,
) -> None:
    async with _led(tmp_path, evolve(FAST, proposal_timeout_s=1.0)) as (cluster, leader, _):
        disks = [_faulty_disk(member) for member in cluster.members]
        for disk in disks:
            disk.fill()
        with pytest.raises(Unavailable):
            await _propose(leader, "who knows")
        await until(lambda: cluster.leader is None)
        for disk in disks:
            disk.heal()
        members = cluster.members
        await until(lambda: {"Leader", "Follower"} == {member.role for member in members})
        await until(lambda: all(member.follows for member in members))
        await _propose(leader, "after")
        assert {"before", "after"} <= set(await _view(leader))
        assert [None] * 3 == [member.failure for member in cluster.members]


async def _view(manager: Manager) -> list[str]:
    assert manager.manager_node is not None
    return sorted((await manager.read()).service_ids)


async def test_a_leader_short_of_space_hands_over_to_one_that_has_some(tmp_path: Path) -> None:
    async with _led(tmp_path) as (cluster, leader, others):
        crowded, with_space = others
        for member in (leader, crowded):
            assert member.manager_node is not None
            member.manager_node._journal.disk._ask_free_bytes = lambda _: -1
        await until(lambda: cluster.leader is with_space)
        await _propose(leader, "where there is room")


async def _refusal(manager: Manager) -> str:
    """Return why a write is refused for lack of space. A busy host may lack a leader meanwhile."""
    async with asyncio.timeout(PATIENCE_S):
        while True:
            with pytest.raises(Unavailable) as refused:
                await _propose(manager, "refused")
            if isinstance(refused.value, NoRoom):
                return refused.value.message


async def test_where_no_disk_has_space_the_leader_stays_and_refuses_writes(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with _led(tmp_path) as (cluster, _, _):
        nodes = [member.manager_node for member in cluster.members if member.manager_node]
        # Before its first report, a manager counts as full although it has space.
        await until(lambda: all(len(node._heard._with_space) == 2 for node in nodes))
        for node in nodes:
            node._journal.disk._ask_free_bytes = lambda _: -1
        await until(lambda: not any(node._heard._with_space for node in nodes))
        caplog.clear()  # until now, another manager may have seemed to have space
        for member in cluster.members:
            reported = await _refusal(member)
        assert "handing leadership over" not in caplog.text
        assert re.match(r"manager n[123] takes no writes: its disk is nearly full: ", reported)
        assert f"are free in {tmp_path}/n" in reported
        assert reported.endswith(" MiB are needed")
        assert await _holds(await cluster.leads(), "before")


async def test_a_leader_that_cannot_write_tries_on_and_says_so_now_and_then(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async with managers(tmp_path, count=1) as cluster:
        leader = await cluster.leads()
        assert leader.manager_node is not None
        tried = 0

        async def refuse(_: Command) -> Outcome:
            nonlocal tried
            tried += 1
            raise Unavailable("the leader's disk is nearly full: it takes no writes")

        leader.manager_node.proposals.append_own = refuse  # type: ignore[assignment, method-assign]
        task = TaskSpec(runtime=RuntimeKind.PROCESS, command=("sleep", "9"))
        put = PutService(spec=ServiceSpec(name="wanted", replicas=1, task=task))
        await leader.propose(put)
        await until(lambda: tried >= 5)
        assert 1 <= caplog.text.count("was not confirmed") < tried


# --- a disk that breaks ---------------------------------------------------------------------------


async def test_a_failed_sync_ends_the_node_and_is_never_tried_again(tmp_path: Path) -> None:
    async with _led(tmp_path) as (_, leader, others):
        victim = others[0]
        disk = _faulty_disk(victim)
        disk.break_()
        await _propose(leader, "after")
        await until(lambda: victim.manager_node is None)
        assert [disk.commits_tried] == disk.failed_syncs, "one sync fails, and no write follows"
        failures = victim.failure
        assert isinstance(failures, ExceptionGroup | Corrupt)
        assert "Input/output error" in repr(failures)
        victim.start()
        await until(lambda: victim.follows)
        assert await _holds(victim, "before", "after")


# --- a loop that was stuck ------------------------------------------------------------------------


class _Leading:
    """A leader of three in memory, and what would tell it that it cannot lead; b has space."""

    def __init__(self, tmp_path: Path, min_free_bytes: int = 0, nodes: str = "a b c") -> None:
        self.script = Script()
        self.run(f"nodes {nodes}", "elect a")
        self.core = self.script._world.nodes[NodeId("a")].running
        self.disk = JournalDisk(tmp_path, min_free_bytes)
        self.said: list[str] = []
        self.fitness = LeaderFitness(
            self.core,
            self.disk,
            ClusterSettings(),
            lambda peer: peer == NodeId("b"),
            self.said.append,
            self.said.append,
        )

    def run(self, *lines: str) -> None:
        for line in lines:
            self.script.run(line)

    @property
    def leads(self) -> bool:
        return self.core.status().leader == NodeId("a")


@pytest.mark.parametrize(("lag_s", "leads"), [(0.0, True), (1.99, True), (2.0, False)])
def test_a_loop_stuck_for_two_election_timeouts_leads_no_longer(
    tmp_path: Path, lag_s: float, leads: bool
) -> None:
    leading = _Leading(tmp_path)
    leading.fitness.look(lag_s)
    assert leads == leading.leads
    assert leading.core.status().is_fit, "it may be elected again"


def test_the_only_voter_leads_on_after_its_loop_was_stuck(tmp_path: Path) -> None:
    leading = _Leading(tmp_path, nodes="a")
    leading.fitness.look(5.0)
    assert (True, ["the event loop was stuck for 5.0 s"]) == (leading.leads, leading.said)


def test_a_disk_is_warned_of_before_it_costs_the_leadership(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    leading = _Leading(tmp_path)
    clock = {"now": 100.0}
    monkeypatch.setattr("meshswarm.cluster.journal.files.time.monotonic", lambda: clock["now"])
    with leading.disk.working:
        for now in (100.4, 100.6, 101.0):
            clock["now"] = now
            leading.fitness.look(0.0)
        assert ["the disk has been at one write for 0.6 s"] == leading.said
        assert leading.leads
        clock["now"] = 101.1
        leading.fitness.look(0.0)
    assert not leading.leads
    assert not leading.core.status().is_fit
    leading.fitness.look(0.0)
    assert leading.core.status().is_fit


def test_a_leader_on_a_full_disk_makes_no_way_for_who_is_recovering(tmp_path: Path) -> None:
    leading = _Leading(tmp_path, min_free_bytes=1 << 62)
    leading.run("propose a x", "settle", "crash b", "crash c", "wipe b", "restart b", "run 3")
    leading.fitness.look(0.0)
    assert [] == leading.said
    leading.run("restart c", "run 20")
    leading.fitness.look(0.0)
    assert ["the disk is nearly full: handing leadership over to b"] == leading.said
