"""Ask the nodes what only they know: the lag of their copies, and their retained data."""

import asyncio
from collections.abc import AsyncGenerator, Iterable

from meshswarm.client import Client
from meshswarm.errors import MeshswarmError, Unavailable
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.requests import whole_of
from meshswarm.model.node import Node, NodeState
from meshswarm.model.standby_messages import (
    LIST_RETAINED,
    READ_RETAINED,
    REMOVE_RETAINED,
    STATUS,
    CopyStatus,
    RetainedData,
    RetainedOrder,
    Statuses,
)
from meshswarm.store.lookups.streams import has_pool
from meshswarm.store.view import View

ANSWER_S = 3.0
"""How long a node may take to answer a question."""

REMOVE_S = 120.0
"""How long a node may take to remove retained data."""


async def copy_statuses(client: Client, view: View, limit_s: float | None = None) -> Statuses:
    """Return the status of each copy whose node answers within `limit_s`, or `ANSWER_S`.

    `view` needs the nodes and the volume groups. Without a group, no node is asked.
    """
    ids = {standby.node_id for row in view.volume_sets.values() for standby in row.standbys}
    nodes = (view.nodes[node_id] for node_id in ids if node_id in view.nodes)
    answers, _ = await ask_nodes(client, nodes, STATUS, dict[str, CopyStatus], limit_s)
    return {(key, on): status for on, found in answers.items() for key, status in found.items()}


async def retained_data(
    client: Client, view: View
) -> tuple[list[tuple[Node, RetainedData]], dict[str, str]]:
    """Return the nodes' retained data, the newest first, and why others gave no answer."""
    nodes = (node for node in view.nodes.values() if has_pool(node))
    answers, silent = await ask_nodes(client, nodes, LIST_RETAINED, list[RetainedData])
    found = [(view.nodes[on], address) for on, own in answers.items() for address in own]
    return sorted(found, key=lambda pair: (-pair[1].at_ms, pair[0].name)), silent


async def read_retained(
    client: Client, node: Node, retained: RetainedData, volume: str
) -> AsyncGenerator[bytes]:
    """Yield the tar archive of a retained volume. Raises `Unavailable` if it is cut off."""
    order = codec.unstructure(RetainedOrder(id=retained.id, volumes=(volume,)))
    length, announced = 0, None
    async with (await client.reach(node.id)).stream(READ_RETAINED, order) as chunks:
        async for chunk in chunks:
            if (announced := chunk.body) is None:
                length += len(piece := whole_of(chunk))
                yield piece
    if announced != length:
        raise Unavailable(f"{node.name} has not sent all of {volume}", hint="try again")


async def remove_retained(client: Client, node: Node, retained: RetainedData) -> None:
    """Delete retained data, with all of its volumes."""
    order = codec.unstructure(RetainedOrder(id=retained.id, volumes=retained.volumes))
    await (await client.reach(node.id)).call(REMOVE_RETAINED, order, timeout_s=REMOVE_S)


async def ask_nodes[T](
    client: Client, nodes: Iterable[Node], method: str, kind: type[T], limit_s: float | None = None
) -> tuple[dict[NodeId, T], dict[str, str]]:
    """Ask all nodes at once. Return the answers, and by their names why the others gave none."""
    answers: dict[NodeId, T] = {}
    silent: dict[str, str] = {}
    limit_s = ANSWER_S if limit_s is None else limit_s

    async def ask(node: Node) -> None:
        try:
            async with asyncio.timeout(limit_s):
                reply = await (await client.reach(node.id)).call(method, None, timeout_s=limit_s)
            if reply.payloads:
                answers[node.id] = codec.decode(whole_of(reply), kind, lenient=True)
            else:
                answers[node.id] = codec.structure(reply.body, kind, lenient=True)
        except TimeoutError:
            silent[node.name] = f"it took more than {limit_s:g} s"
        except MeshswarmError as error:
            silent[node.name] = error.message

    async with asyncio.TaskGroup() as group:
        for node in nodes:
            if node.state is NodeState.DOWN:
                silent[node.name] = "it is down"
            else:
                group.create_task(ask(node), name=f"ask {node.name}")
    return answers, silent
