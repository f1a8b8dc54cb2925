"""Real managers with wrong wall clocks."""

import pytest
from attrs import evolve

from meshswarm.pacing.wall_clock import now_ms
from tests.support.managers import FAST, idle_service, managers, until

DAY_MS = 86_400_000

HASTY = evolve(FAST, clock_step_ms=0, clock_settle_ms=0)
"""Any jump on which most clocks agree is believed at once."""


async def days_ahead(member, name):
    """Return by how many days a new row's date is ahead."""
    await member.propose(idle_service(name))
    return round(((await member.read()).service_named(name).created_at_ms - now_ms()) / DAY_MS)


async def test_the_wrong_clock_of_the_leader_moves_no_date(tmp_path):
    async with managers(tmp_path, settings=HASTY) as cluster:
        leader = await cluster.leads()
        for days in (40, -40):
            leader.ahead_ms = days * DAY_MS
            leader.manager_node.proposals.clock.agreed.adjust()
            assert 0 == await days_ahead(leader, f"at{days}")


async def test_no_leader_writes_its_wrong_clock_into_a_new_log(tmp_path):
    async with managers(tmp_path, settings=FAST) as cluster:
        cluster.members[0].ahead_ms = 40 * DAY_MS
        cluster.members[1].ahead_ms = -40 * DAY_MS
        await cluster.leads()
        await until(
            lambda: all(
                len(member.manager_node.proposals.clock.agreed._readings) == 3
                for member in cluster.members
            )
        )
        assert 0 == await days_ahead(cluster.members[0], "first")


async def test_a_short_jump_of_the_only_clock_moves_no_date(tmp_path):
    async with managers(tmp_path, 1) as cluster:
        leader = await cluster.leads()
        leader.ahead_ms = 40 * DAY_MS
        leader.manager_node.proposals.clock.agreed.adjust()
        assert 0 == await days_ahead(leader, "during")


@pytest.mark.parametrize("count", [1, 3])
async def test_a_log_that_is_ahead_returns_to_the_true_time(tmp_path, count):
    async with managers(tmp_path, count, settings=HASTY) as cluster:
        leader = await cluster.leads()
        await leader.propose(idle_service("before"))
        for member in cluster.members:
            member.ahead_ms = 40 * DAY_MS
        await until(lambda: leader.manager_node.proposals.log_time_ms() > now_ms() + DAY_MS)
        assert 40 == await days_ahead(leader, "during")
        for member in cluster.members:
            member.ahead_ms = 0
        clocks = [manager.manager_node.proposals.log_time_ms for manager in cluster.members]
        await until(lambda: all(clock() < now_ms() + DAY_MS for clock in clocks))
        await leader.stop()
        leader.start()
        await until(lambda: leader.follows)
        assert 0 == await days_ahead(leader, "after")
        services = (await leader.read()).services.values()
        assert {0} == {round((service.created_at_ms - now_ms()) / DAY_MS) for service in services}
