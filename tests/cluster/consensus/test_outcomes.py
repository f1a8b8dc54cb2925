"""What a proposer is told when leaders change: "nothing was done" only where that is certain."""

import asyncio
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.cluster.consensus.proposals import Proposals
from meshswarm.errors import OutcomeUnknown, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import ClientId, NodeId
from meshswarm.store.commands import Command, encode_command
from meshswarm.store.log_entry import Request
from meshswarm.store.outcome import Outcome
from tests.support.managers import FAST, Manager, idle_service, managers, until

SHORT = evolve(FAST, proposal_timeout_s=1.0)


async def _submit(
    manager: Manager, command: Command, request: Request | None = None
) -> Outcome | Unavailable:
    assert manager.manager_node is not None
    try:
        return await manager.manager_node.proposals.submit(encode_command(command), request, "test")
    except Unavailable as error:
        return error


async def test_what_a_leader_without_a_quorum_appended_ends_unknown(tmp_path: Path) -> None:
    async with managers(tmp_path, settings=SHORT) as cluster:
        leader = await cluster.leads()
        for other in cluster.members:
            if other is not leader:
                await other.stop()
        assert "Leader" == leader.role, "it does not know yet"
        assert leader.manager_node is not None
        term = leader.manager_node.driver.core.status().term
        reported = await _submit(leader, idle_service("pending"))
        assert isinstance(reported, OutcomeUnknown)
        assert term == leader.manager_node.driver.core.status().term
        assert "Leader" != leader.role


async def test_a_later_refusal_does_not_make_an_unknown_outcome_a_failure(
    tmp_path: Path,
) -> None:
    """The first leader took the command and died; then nobody led: it may still be committed."""
    async with managers(tmp_path, settings=SHORT) as cluster:
        leader = await cluster.leads()
        asked, third = (member for member in cluster.members if member is not leader)
        taken = asyncio.Event()

        async def never(*_: object) -> None:
            taken.set()
            await asyncio.Event().wait()

        assert leader.manager_node is not None
        leader.manager_node.proposals.append = never  # type: ignore[assignment, method-assign]
        async with asyncio.TaskGroup() as tasks:
            request = Request(client=ClientId("c"), sequence=1)
            reported = tasks.create_task(_submit(asked, idle_service("named"), request), name="ask")
            await taken.wait()
            await third.stop()
            await leader.stop()
        assert isinstance(reported.result(), OutcomeUnknown)


async def test_what_was_never_sent_is_told_as_not_done(tmp_path: Path) -> None:
    async with managers(tmp_path, settings=SHORT) as cluster:
        leader = await cluster.leads()
        alone = next(member for member in cluster.members if member is not leader)
        for other in cluster.members:
            if other is not alone:
                await other.stop()
        await until(lambda: "Disconnected" == alone.role)
        reported = await _submit(alone, idle_service("never"))
        assert isinstance(reported, Unavailable)
        assert not isinstance(reported, OutcomeUnknown)


async def test_a_request_repeated_on_the_new_leader_is_carried_out_once(
    tmp_path: Path,
) -> None:
    """It was committed, its answer was lost with the leader; the next one knows it from its log."""
    async with managers(tmp_path) as cluster:
        leader = await cluster.leads()
        request = Request(client=ClientId("c"), sequence=1)
        first = await _submit(leader, idle_service("once"), request)
        await leader.stop()
        successor = await cluster.leads(not_=leader)
        again = await _submit(successor, idle_service("once"), request)
        assert isinstance(first, Outcome)
        assert isinstance(again, Outcome)
        assert codec.encode(first) == codec.encode(again)
        assert successor.manager_node is not None
        view = await successor.read()
        assert [1] == [service.revision for service in view.sorted_services()]


async def test_an_entry_that_another_leader_replaced_was_surely_not_done(
    tmp_path: Path,
) -> None:
    """The one certain "no": another term's entry stands at that index. So it is proposed anew."""
    async with managers(tmp_path, settings=evolve(FAST, proposal_timeout_s=10.0)) as cluster:
        leader = await cluster.leads()
        manager_node = leader.manager_node
        assert manager_node is not None
        others = [member for member in cluster.members if member is not leader]
        sent = manager_node.driver._send
        manager_node.driver._send = lambda message: True  # its appends go nowhere
        async with asyncio.TaskGroup() as tasks:
            reported = tasks.create_task(_submit(leader, idle_service("replaced")), name="ask")
            await until(lambda: any("Leader" == other.role for other in others))
            manager_node.driver._send = sent
        outcome = reported.result()
        assert isinstance(outcome, Outcome)
        view = await leader.read()
        assert view.service_named("replaced") is not None


async def test_a_new_leader_and_a_deadline_at_the_same_moment_end_nobody(tmp_path: Path) -> None:
    """Whoever asks a former leader is woken; one whose time is just over has been woken already."""
    async with managers(tmp_path) as cluster:
        leader = await cluster.leads()
        follower = next(member for member in cluster.members if member is not leader)
        assert follower.manager_node is not None
        with pytest.raises(TimeoutError):
            await _ask_until_a_leader_comes_too_late(follower.manager_node.proposals)


async def _ask_until_a_leader_comes_too_late(proposals: Proposals) -> None:
    async with asyncio.timeout(0) as limit:
        proposals._asking[limit] = NodeId("a former leader")
        try:
            await asyncio.Event().wait()
        finally:
            proposals._note_leader()
            del proposals._asking[limit]


async def test_a_read_that_is_given_up_as_it_is_confirmed_harms_nobody(tmp_path: Path) -> None:
    async with managers(tmp_path, count=1) as cluster:
        leader = await cluster.leads()
        assert leader.manager_node is not None
        driver = leader.manager_node.driver
        assert await driver.confirmed_index() > 0
        async with asyncio.TaskGroup() as tasks:
            reading = tasks.create_task(driver.confirmed_index(), name="read")
            await asyncio.sleep(0)
            reading.cancel()
        assert await driver.confirmed_index() > 0
        assert "Leader" == leader.role
