"""A follower that lags for certain, not just for a few milliseconds."""

import asyncio

from attrs import evolve

from tests.support.managers import FAST, Manager, Managers, until
from tests.support.patience import PATIENCE_S

PATIENT = evolve(FAST, election_timeout_ms=1_000, proposal_timeout_s=PATIENCE_S)


def lag(manager: Manager) -> None:
    """From now on, the manager applies entries only when a read waits for them, or if it leads."""
    driver, held, wanted = manager.manager_node.driver, [], 0
    apply, applied = driver._apply, driver.applied

    def hold(entries):
        held.extend(entries)
        if held and (driver.core.leads or held[0].index <= wanted):
            due, held[:] = list(held), []
            apply(due)

    async def catch_up(index):
        nonlocal wanted
        if asyncio.current_task().get_name() != "data protection":  # it reads in the background
            wanted = max(wanted, index)
            hold(())
        await applied(index)

    driver._apply, driver.applied = hold, catch_up


async def leader_and_laggard(cluster: Managers) -> tuple[Manager, Manager]:
    leader = await cluster.leads()
    follower = next(member for member in cluster.members if member is not leader)
    await until(follower.has_members)
    lag(follower)
    return leader, follower
