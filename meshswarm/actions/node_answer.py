"""Wait for a task's node to answer: say what is waited for, and give up if the node is silent."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

from meshswarm.actions.events import Tell, info
from meshswarm.client import Client
from meshswarm.errors import Unavailable, first_of
from meshswarm.model.node import Node, NodeState
from meshswarm.model.task import Task
from meshswarm.store.view import Table

TOLD_S = 0.5
"""After this time a line on stderr says which node is waited for."""

CHECK_S = 1.0
"""How often the state of that node is read while it does not answer."""

GIVE_UP_S = 8.0
"""How long a silent node is waited for. Most silent nodes are declared down before that."""


@asynccontextmanager
async def watching_node(
    client: Client, task: Task, name: str, tell: Tell, *, cannot: str = "", is_quiet: bool = False
) -> AsyncIterator[None]:
    """Watch the task's node while the block waits for its first answer.

    `cannot` begins the message of the error. With `is_quiet` the answer may take any time: a
    followed task may write nothing for hours.

    :raises Unavailable: if the node goes down, or, without `is_quiet`, is silent for `GIVE_UP_S`.
    """
    try:
        async with asyncio.TaskGroup() as group:
            watch = _watch(client, task, name, tell, cannot, is_quiet=is_quiet)
            watching = group.create_task(watch, name=f"node of {name}")
            yield
            watching.cancel()
    except ExceptionGroup as errors:
        raise first_of(errors) from errors


async def _watch(
    client: Client, task: Task, name: str, tell: Tell, cannot: str, *, is_quiet: bool
) -> None:
    """Say which node is waited for, and raise an error once the node does not answer any more."""
    began = asyncio.get_running_loop().time()
    await asyncio.sleep(TOLD_S)
    is_reported = False
    while True:
        node = await _node_of(client, task)
        silence = "" if node is None else _silence(node)
        if is_quiet and not silence:
            return
        if node is not None and not is_reported:
            tell(info(f"waiting for {node.name}, the node of {name}{silence and f': {silence}'}"))
            is_reported = True
        waited_s = asyncio.get_running_loop().time() - began
        if node is not None and node.state is NodeState.DOWN:
            raise Unavailable(f"{cannot}its node {node.name} is down", hint=_hint(task))
        if silence and not is_quiet and waited_s >= GIVE_UP_S:
            raise Unavailable(f"{cannot}its node does not answer: {silence}", hint=_hint(task))
        await asyncio.sleep(CHECK_S)


async def _node_of(client: Client, task: Task) -> Node | None:
    """Return the row of the task's node; None if there is none, or if no manager leads."""
    with suppress(Unavailable):
        found = await client.row(Table.NODES, task.node_id or "")
        return found if isinstance(found, Node) else None
    return None


def _silence(node: Node) -> str:
    """Return why the node may not answer; empty if it should."""
    if node.state not in (NodeState.SUSPECT, NodeState.DOWN):
        return ""
    return node.message or f"it is {node.state.value}"


def _hint(task: Task) -> str:
    return f"meshswarm why {task.service_name}"
