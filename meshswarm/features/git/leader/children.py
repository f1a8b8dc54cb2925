"""Load and deploy the stacks of a checkout in child processes, which run `children/git.py`."""

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

from meshswarm.cluster.manager_node import ManagerNode
from meshswarm.cluster.outbound.children import Acting, ChildDied, Take, Work, run_work
from meshswarm.errors import Invalid, Unavailable
from meshswarm.features.git.leader.keys import FINGERPRINTS, age_seed
from meshswarm.formats import codec
from meshswarm.mesh import keys
from meshswarm.mesh.endpoint import Endpoint
from meshswarm.mesh.peers import Peer, PeerRole
from meshswarm.model.git import (
    Folder,
    GitSource,
    Reading,
    SyncOutcome,
)
lazy from meshswarm.formats.sops_files import identity_of

PROGRAM = (sys.executable, "-P", "-m", "meshswarm.children.git")

READ = Work("read", "reading of the commit", 300)
DEPLOY = Work("deploy", "build and deploy", 3_600)

MAX_READS, MAX_DEPLOYS = 2, 4
"""How many children work at a time, for all sources together. Further work waits."""

QUIET_WAIT_S = 60.0


class Children:
    """Starts the children of one manager. Keys reach them through a pipe."""

    def __init__(self, manager: ManagerNode, endpoint: Endpoint) -> None:
        self._manager, self._endpoint = manager, endpoint
        self._reads, self._deploys = asyncio.Semaphore(MAX_READS), asyncio.Semaphore(MAX_DEPLOYS)

    @asynccontextmanager
    async def turn(self, explain: Callable[[str], Awaitable[object]]) -> AsyncIterator[None]:
        """Wait until a further deploy may run. `explain` gets the reason of a long wait."""
        has_turn = asyncio.Event()

        async def explain_a_long_wait() -> None:
            try:
                async with asyncio.timeout(QUIET_WAIT_S):
                    await has_turn.wait()
            except TimeoutError:
                await explain(
                    f"it waits its turn: the leader prepares {MAX_DEPLOYS} stacks at a time"
                )
                await has_turn.wait()
                await explain("")

        async with AsyncExitStack() as held:
            async with asyncio.TaskGroup() as group:
                group.create_task(explain_a_long_wait(), name="git queue")
                await held.enter_async_context(self._deploys)
                has_turn.set()
            yield

    async def read(self, source: GitSource, root: Path) -> dict[str, Reading]:
        """Return what the checkout has for each stack."""
        found = {}

        async def take(_: str, value: Any) -> None:
            stack, digest, outcome, reason = value
            found[stack] = Reading(
                fingerprint=bytes.fromhex(digest), outcome=SyncOutcome(outcome), reason=reason
            )

        key = await self._manager.encryption.derived(FINGERPRINTS)
        folders = [codec.unstructure(folder) for folder in source.spec.folders]
        async with self._reads:
            await self._run(READ, source, root, {"folders": folders, "key": key.hex()}, take, None)
        return found

    async def deploy(
        self, source: GitSource, root: Path, folder: Folder, attempt: int, take: Take
    ) -> None:
        """Deploy a stack with the source's rights, until the cluster has accepted it.

        `take` gets each `warning`, each `step` that may take long, and `proposing`. The stack is
        proposed only once `take` has returned from that.
        """
        client = Peer(
            name=source.client,
            role=PeerRole.CLIENT,
            public_key=keys.generate().public,
            access=source.spec.access,
        )
        manager = (self._manager.identity.name, self._endpoint.public_key)
        order = {"folders": [codec.unstructure(folder)], "attempt": attempt}
        await self._run(DEPLOY, source, root, order, take, Acting(self._endpoint, manager, client))

    async def _run(
        self,
        work: Work,
        source: GitSource,
        root: Path,
        order: Mapping[str, object],
        take: Take,
        acting: Acting | None,
    ) -> None:
        identity = identity_of(await age_seed(self._manager.encryption, source.spec))
        order = {**order, "root": str(root), "identity": identity}
        try:
            await run_work(PROGRAM, work, order, take, acting)
        except TimeoutError:
            raise Invalid(f"the {work.noun} took more than {work.seconds // 60} minutes") from None
        except ChildDied as error:  # this says nothing about the commit
            raise Unavailable(error.message, hint="the leader's log has the details") from error
