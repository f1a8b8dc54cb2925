"""Move leadership away from a manager with a bad link, which every decision would have to cross."""

import asyncio
import itertools
import logging

from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.consensus.proposals import Proposals
from meshswarm.control.nodes.conditions import better_leaders
from meshswarm.errors import MeshswarmError

log = logging.getLogger("meshswarm.cluster")


CHOICE_S = 1.0
"""The time between two checks of the leader."""


async def leave_if_unhealthy(driver: Driver, proposals: Proposals) -> None:
    """Keep leadership on a manager that is well, until cancelled."""
    for attempt in itertools.count():
        await asyncio.sleep(CHOICE_S)
        if driver.core.leads and (successors := better_leaders(driver.feed.view, driver.core.id)):
            try:
                await proposals.hand_over_here(successors[attempt % len(successors)])
            except MeshswarmError as error:
                log.warning("leadership stays on a bad link: %s", error.message)
