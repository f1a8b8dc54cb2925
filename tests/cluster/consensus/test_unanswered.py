"""What a leader was given and cannot carry out is answered all the same, once and in time."""

import asyncio
from collections.abc import Awaitable
from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.errors import OutcomeUnknown, Unavailable
from meshswarm.ids import Index, Term
from meshswarm.store.commands import encode_command
from meshswarm.store.outcome import Outcome
from tests.support.managers import FAST, idle_service, managers

COMMAND = encode_command(idle_service("web"))

BRIEF = evolve(FAST, proposal_timeout_s=0.3, election_timeout_ms=1_000)
"""What waits is given up before the leader finds that it has no quorum."""


async def test_what_no_majority_confirms_is_given_up(tmp_path: Path) -> None:
    async with managers(tmp_path, settings=BRIEF) as cluster:
        leader = await cluster.leads()
        for member in cluster.members:
            if member is not leader:
                await member.stop()
        manager_node = leader.manager_node
        assert manager_node is not None
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(
                _raises(OutcomeUnknown, manager_node.proposals.submit(COMMAND, None, "test"))
            )
            tasks.create_task(_raises(Unavailable, manager_node.proposals.read()))


async def _raises(kind: type[Unavailable], work: Awaitable[object]) -> None:
    with pytest.raises(Unavailable) as raised:
        await work
    assert raised.type is kind


async def test_whose_entry_another_leader_replaced_is_told_so_when_its_place_is_taken(
    tmp_path: Path,
) -> None:
    async with managers(tmp_path, count=1) as cluster:
        leader = await cluster.leads()
        manager_node = leader.manager_node
        assert manager_node is not None
        reported: list[Outcome | Unavailable] = []
        await _lost_at_the_next_index(manager_node, reported)
        await manager_node.proposals.submit(COMMAND, None, "test")
        assert [type(line) for line in reported] == [OutcomeUnknown]


async def _lost_at_the_next_index(
    manager_node: ManagerNode, reported: list[Outcome | Unavailable]
) -> None:
    """As if this manager had led before, and lost what it had appended where its log ends now."""
    status = manager_node.driver.core.status()
    await manager_node.driver.applied(status.last_index)
    lost = Index(status.last_index + 1)
    now_s = asyncio.get_running_loop().time()
    manager_node.driver._waiting[lost] = (Term(status.term - 1), reported.append, now_s)
