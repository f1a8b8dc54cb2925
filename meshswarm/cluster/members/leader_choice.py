"""Move leadership to a manager that suits it better: one of the newest release, with a good link.

Hosts are upgraded one by one, and a leader of an earlier release does not know announced restarts.
It takes a restarting node for a lost one, and replaces its tasks after a few seconds. A leader with
a bad link hands over too, since every decision would have to cross that link.
"""

import asyncio
import itertools
import logging
from collections.abc import Callable, Iterable

from meshswarm.cluster.consensus.driver import Driver
from meshswarm.cluster.consensus.proposals import Proposals
from meshswarm.control.nodes.ailments import better_leaders
from meshswarm.errors import MeshswarmError
from meshswarm.ids import NodeId
from meshswarm.store.versions import WITH_RESTARTS, behind, is_earlier
from meshswarm.store.view import View

log = logging.getLogger("meshswarm.cluster")

LOOK_S = 1.0
"""The time between two checks of the leader."""


def takes_over(view: View, own: NodeId, leader: NodeId | None) -> bool:
    """Return whether this manager should lead in place of the present leader."""
    leading, row = view.nodes.get(leader or NodeId("")), view.nodes.get(own)
    if leading is None or row is None or leader == own:
        return False
    return is_earlier(leading, WITH_RESTARTS) and not is_earlier(row, WITH_RESTARTS)


async def lead_upgrade(
    driver: Driver, proposals: Proposals, managers: Callable[[], Iterable[NodeId]]
) -> None:
    """Take over from leaders of an earlier release, until all managers are upgraded."""
    while True:
        view, own = driver.feed.view, driver.core.id
        if own in view.nodes and behind(view, managers(), WITH_RESTARTS) is None:
            return
        if takes_over(view, own, driver.core.leader):
            try:
                await proposals.hand_over(own)
            except MeshswarmError as error:
                log.info("the leader does not hand over yet: %s", error.message)
            else:
                log.info("leading while managers of an earlier release are upgraded")
        await asyncio.sleep(LOOK_S)


async def leave_if_sick(driver: Driver, proposals: Proposals) -> None:
    """Keep leadership on a manager that is well, until cancelled."""
    for attempt in itertools.count():
        await asyncio.sleep(LOOK_S)
        if driver.core.leads and (heirs := better_leaders(driver.feed.view, driver.core.id)):
            try:
                await proposals.hand_over_here(heirs[attempt % len(heirs)])
            except MeshswarmError as error:
                log.warning("leadership stays on a bad link: %s", error.message)
