"""Ask a manager for its status."""

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterable
from typing import TypeVar

from meshswarm.answers import Answer, ManagerStatus
from meshswarm.errors import MeshswarmError
from meshswarm.formats import codec
from meshswarm.mesh.links import Link
from meshswarm.mesh.peers import Lane

T = TypeVar("T")

STATUS_S = 1.5
"""The time that a manager has to report its status."""


async def ask_each(links: Iterable[Link], ask: Callable[[Link], Awaitable[T]]) -> list[T]:
    """Ask all these managers at the same time, and return their answers by name."""
    async with asyncio.TaskGroup() as group:
        asked = [
            group.create_task(_asked(link, ask), name=f"question to {link.peer.name}")
            for link in sorted(links, key=lambda link: link.peer.name)
        ]
    return [task.result() for task in asked]


async def _asked(link: Link, ask: Callable[[Link], Awaitable[T]]) -> T:
    return await ask(link)


async def status_of(link: Link) -> Answer:
    """Return the manager's status, or the reason why it did not answer."""
    name, address = link.peer.name, link.peer.address or ""
    asked_ms = time.time_ns() / 1e6
    try:
        reply = await link.call(Lane.CONTROL, "status", {}, timeout_s=STATUS_S)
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
