"""Unlock managers, and wait until they follow a change of the lock."""

import asyncio
from collections.abc import Callable

from meshswarm.actions.events import Tell, info, warning
from meshswarm.answers import LOCKED, Answer, ManagerStatus
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError
from meshswarm.formats.wording import listed
from meshswarm.mesh.peers import Lane
from meshswarm.store.topics.cluster import UnlockCluster

FOLLOW_S = 20.0
"""How long to wait until all managers that answer have locked or unlocked their data."""


LOOK_S = 0.2
"""The time between two looks at the managers."""


async def give_key(client: Client, unlock_key: bytes, waiting: list[str], tell: Tell) -> None:
    """Give these managers the key, and wait until they work. Raises the first refusal at the
    end."""
    refusals: list[MeshswarmError] = []
    for link in client.links:
        if link.peer.name in waiting:
            try:
                await link.call(Lane.CONTROL, "unlock", None, (unlock_key,), timeout_s=FOLLOW_S)
            except MeshswarmError as error:
                refusals.append(error)
                waiting.remove(link.peer.name)
    late = await late_managers(client, lambda status: status.raft_state != LOCKED, waiting)
    if late:
        tell(warning(f"{listed(late)} did not start within {FOLLOW_S:g} s"))
    for refusal in refusals[1:]:
        tell(info(f"error: {refusal.message}"))
    if refusals:
        raise refusals[0]


async def unlock_permanently(client: Client, tell: Tell) -> None:
    """Let managers start without a key from now on."""
    await client.propose(UnlockCluster())
    late = await late_managers(client, lambda status: status.unlock_key is None)
    if late:
        tell(warning(f"keep the key: {listed(late)} may need it once more"))


async def late_managers(
    client: Client, holds: Callable[[ManagerStatus], bool], names: list[str] | None = None
) -> list[str]:
    """Wait until this holds for the status of all managers, or of those with these names.

    Returns the names of managers for which it does not hold in time.
    """
    deadline = asyncio.get_running_loop().time() + FOLLOW_S
    while True:
        answers = await client.statuses()
        late = [
            answer.name
            for answer in answers
            if (names is None or answer.name in names)
            and (answer.status is None or not holds(answer.status))
        ]
        stuck = {answer.name for answer in answers if answer.status is None or is_locked(answer)}
        is_over = asyncio.get_running_loop().time() >= deadline
        if is_over or not late or (names is None and stuck.issuperset(late)):
            return late
        await asyncio.sleep(LOOK_S)


def is_locked(answer: Answer) -> bool:
    """Return whether the manager waits for the key."""
    return answer.status is not None and answer.status.raft_state == LOCKED
