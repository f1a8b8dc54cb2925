"""Find and read the copies that managers keep of the logs of other nodes."""

import asyncio
from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress

from attrs import evolve

from meshswarm.answers import TaskLines
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError
from meshswarm.formats import codec
from meshswarm.ids import TaskId
from meshswarm.model.kept_logs import LIST_COPIES, READ_COPY, KeptRequest, LogCopy
from meshswarm.model.node import Node, NodeRole, NodeState
from meshswarm.reports.wording import instant
from meshswarm.store.view import View

ANSWER_S = 5.0
"""How long a node may take to list its logs."""

AWAY = (NodeState.DOWN, NodeState.SUSPECT)


async def find_copies(client: Client, view: View, targets: Sequence[str]) -> dict[TaskId, LogCopy]:
    """Return the copy that reaches furthest for each task that these names mean.

    Each copy begins with the oldest line that its node had, so copies are never merged.
    """
    body, found = codec.unstructure(KeptRequest(targets=tuple(targets))), list[LogCopy]()

    async def ask(node: Node) -> None:
        with suppress(MeshswarmError, TimeoutError):  # readers warn of each log without a copy
            async with asyncio.timeout(ANSWER_S):
                link = await client.reach(node.id)
                reply = await link.call(LIST_COPIES, body, timeout_s=ANSWER_S)
            rows = codec.decode(b"".join(reply.payloads), list[LogCopy], lenient=True)
            found.extend(evolve(row, holder=node.id) for row in rows)

    async with asyncio.TaskGroup() as group:
        for node in view.servers() if targets else ():
            if node.role is NodeRole.MANAGER and node.state not in AWAY:
                group.create_task(ask(node), name="copies of logs")
    found.sort(key=lambda copy: (copy.size_bytes > 0, copy.until_ms, copy.is_finished))
    return {copy.task.id: copy for copy in found}


async def read_copy(client: Client, copy: LogCopy, tail: int | None) -> AsyncGenerator[TaskLines]:
    """Yield the lines of a copy. Raises as `Client.task_logs` does."""
    link, wanted = await client.reach(copy.holder), KeptRequest(targets=(copy.task.id,), tail=tail)
    async with link.stream(READ_COPY, codec.unstructure(wanted)) as chunks:
        async for chunk in chunks:
            yield codec.structure(chunk.body, TaskLines, lenient=True)


def doubt_about(copy: LogCopy, why: str) -> str:
    """Return why the copy may lack lines; empty if it has all. `why` says why it is needed."""
    doubts = [copy.gap] if copy.gap else []
    if copy.is_ahead:
        why = "its node has lost its end"
    if copy.is_ahead or not copy.is_finished:
        end = f"ends at {instant(copy.until_ms)}" if copy.until_ms else "has no lines"
        doubts.insert(0, f"{why}, and its copy {end}")
    return "; ".join(doubts)
