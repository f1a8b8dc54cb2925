"""Ask the nodes about a project's containers, or about the content and users of volumes."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable

from meshswarm.client import Client
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.features.compose_projects.messages import LOOK, Question, Sight
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import RuntimeKind
from meshswarm.store.view import View

MAX_TOGETHER = 16
"""How many nodes are asked at once."""

SIGHT_S = 10.0
"""How long a node may take."""


async def sights_of(
    client: Client, view: View, question: Question
) -> tuple[dict[NodeId, Sight], list[str]]:
    """Return the answers of the nodes with an engine, and the names of those that gave none."""
    sights: dict[NodeId, Sight] = {}
    silent: list[str] = []

    async def ask(node: Node) -> None:
        if node.state is NodeState.DOWN:
            silent.append(node.name)
            return
        try:
            async with asyncio.timeout(SIGHT_S):
                link = await client.reach(node.id)
                reply = await link.call(LOOK, codec.unstructure(question), timeout_s=SIGHT_S)
            sights[node.id] = codec.decode(b"".join(reply.payloads), Sight, lenient=True)
        except NotFound:
            return  # the node has no engine
        except TimeoutError, MeshswarmError:
            silent.append(node.name)

    nodes = view.servers()
    await on_each(
        (node for node in nodes if node.description.runtimes != (RuntimeKind.PROCESS,)), ask
    )
    return sights, sorted(silent)


async def on_each(nodes: Iterable[Node], work: Callable[[Node], Awaitable[None]]) -> None:
    """Do the work for all nodes, for `MAX_TOGETHER` at a time."""
    left = iter(nodes)

    async def take_turns() -> None:
        for node in left:
            await work(node)

    async with asyncio.TaskGroup() as group:
        for _ in range(MAX_TOGETHER):
            group.create_task(take_turns(), name="ask nodes")
