"""Ask a manager for its status."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence

from attrs import evolve

from meshswarm.answers import LOCKED, Answer, ManagerStatus
from meshswarm.errors import MeshswarmError
from meshswarm.formats import codec
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane

STATUS_S = 1.5
"""The time that a manager has to report its status."""

RELAY = "status.relay"
"""The call by which a manager asks another one for its status, on behalf of a client."""


async def ask_each[T](links: Iterable[Link], ask: Callable[[Link], Awaitable[T]]) -> list[T]:
    """Ask all these managers at the same time, and return their answers by name."""
    async with asyncio.TaskGroup() as group:
        asked = [
            group.create_task(_asked(link, ask), name=f"question to {link.peer.name}")
            for link in sorted(links, key=lambda link: link.peer.name)
        ]
    return [task.result() for task in asked]


async def _asked[T](link: Link, ask: Callable[[Link], Awaitable[T]]) -> T:
    return await ask(link)


async def statuses_of(links: Sequence[Link]) -> list[Answer]:
    """Return the answers of these managers, by name.

    A manager that does not answer is asked through one that has a connection to it. So the answers
    are the same on both sides of a broken link.
    """
    answers = {answer.name: answer for answer in await ask_each(links, status_of)}

    async def completed(link: Link) -> Answer:
        direct = answers[link.peer.name]
        vias = (via for via in links if _reaches(answers[via.peer.name].status, direct.name))
        if direct.error is None or (via := next(vias, None)) is None:
            return direct
        relayed = await status_of(link, via)
        return direct if relayed.error else evolve(relayed, relayed_because=direct.error.message)

    return await ask_each(links, completed)


def _reaches(status: ManagerStatus | None, name: str) -> bool:
    return status is not None and status.raft_state != LOCKED and name not in status.unreached


async def status_of(link: Link, via: Link | None = None) -> Answer:
    """Return the manager's status, or the reason why it did not answer; `via` passes it on."""
    method, body = (RELAY, link.peer.id) if via else ("status", dict[str, object]())
    name, address = link.peer.name, link.peer.address or ""
    asked_ms = time.time_ns() / 1e6
    try:
        reply = await (via or link).call(Lane.CONTROL, method, body, timeout_s=STATUS_S)
        answered_ms = time.time_ns() / 1e6
        status = codec.structure(reply.body, ManagerStatus, lenient=True)
        return Answer(
            name=name,
            address=address,
            status=status,
            asked_ms=asked_ms,
            answered_ms=answered_ms,
        )
    except MeshswarmError as error:
        return Answer(name=name, address=address, error=error)
