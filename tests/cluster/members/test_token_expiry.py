"""Join tokens expire on time, also while nothing is written to the log."""

from pathlib import Path

import pytest
from attrs import evolve

from meshswarm.cluster.members.join_token import TokenContent
from meshswarm.errors import Denied
from meshswarm.model.node import NodeRole
from tests.cluster.test_refusals import STEADY, join, propose
from tests.support.managers import managers, until

HOUR_S = 3_600


async def test_an_expired_token_does_not_join_although_the_last_entry_is_older(
    tmp_path: Path,
) -> None:
    async with managers(tmp_path, settings=evolve(STEADY, clock_step_ms=0)) as cluster:
        leader = await cluster.leads()
        short, lasting = (TokenContent.new([leader.peer]) for _ in range(2))
        await propose(leader, lasting.command(NodeRole.WORKER))
        await propose(leader, short.command(NodeRole.WORKER, lifetime_s=HOUR_S))
        later_ms = leader.manager_node.proposals.log_time_ms() + 1_500 * HOUR_S
        for member in cluster.members:
            member.ahead_ms = 2_000 * HOUR_S
        await until(lambda: leader.manager_node.proposals.log_time_ms() > later_ms)
        with pytest.raises(Denied, match="the join token has expired"):
            await join(short)
        await join(lasting)


@pytest.mark.parametrize("log_ahead_s", [0, HOUR_S])
async def test_unknown_keys_are_refused_once_the_last_token_has_expired(
    tmp_path: Path, log_ahead_s: int
) -> None:
    """The log's time is ahead of all clocks until the leader sets it back."""
    async with managers(tmp_path, settings=STEADY) as cluster:
        leader = await cluster.leads()
        await until(
            lambda: bool(leader.manager_node.driver.feed.view.members)
        )  # the last change of a start
        leader.manager_node.proposals.log_time_ms()
        leader.manager_node.proposals.clock._offset_ms += 1_000 * log_ahead_s
        token = TokenContent.new([leader.peer])
        await propose(leader, token.command(NodeRole.WORKER, lifetime_s=0.5))
        feeds = [member.manager_node.driver.feed for member in cluster.members]
        await until(lambda: all(token.id in feed.view.join_tokens for feed in feeds))
        row = feeds[0].view.join_tokens[token.id]
        await until(lambda: not row.is_valid(leader.manager_node.proposals.log_time_ms()))
        joiners = [member.endpoint._joiners for member in cluster.members]
        await until(lambda: not any(joiner.are_admitted for joiner in joiners))
