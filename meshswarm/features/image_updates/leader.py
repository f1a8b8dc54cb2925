"""Start `children/image_updates.py` whenever this manager leads, and a check or release is due."""

import asyncio
import logging
import sys

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.cluster.outbound.children import Acting, Work, run_work
from meshswarm.features.image_updates.decide import due_checks, due_releases
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.store.lookups.backups import is_held
from meshswarm.store.view import View

log = logging.getLogger("meshswarm.image_updates")

PROGRAM = (sys.executable, "-P", "-m", "meshswarm.children.image_updates")
WORK = Work("update", "update of images", 3_600)
LOOK_S, AFTER_ERROR_S = 20.0, 900.0


async def keep_images_current(manager: ManagerNode, endpoint: Endpoint) -> None:
    """Work until cancelled."""
    client = Peer(name="(image updates)", role=PeerRole.CLIENT, public_key=keys.generate().public)
    acting = Acting(endpoint, (manager.identity.name, endpoint.public_key), client)

    async def take(_: str, text: str) -> None:
        log.warning("%s", text)

    while True:
        await asyncio.sleep(LOOK_S)
        try:
            now_ms = manager.proposals.log_time_ms()
            if manager.driver.core.leads and _has_work(manager.driver.feed.view, now_ms):
                log.info("a check or release of new images begins")
                await run_work(PROGRAM, WORK, {"now_ms": now_ms}, take, acting)
                log.info("the check or release of new images has ended")
        except Exception:  # a manager is worth more than new images
            log.exception("cannot look after new images")
            await asyncio.sleep(AFTER_ERROR_S)


def _has_work(view: View, at_ms: int) -> bool:
    if is_held(view):
        return False
    return bool(due_checks(view, at_ms)) or any(due_releases(view, x, at_ms) for x in view.stacks)
