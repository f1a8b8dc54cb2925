"""Ask the nodes what their engines store, and have them remove items."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress

from attrs import Factory, define, evolve

from meshswarm.cli.terminal.messages import say
from meshswarm.client import Client
from meshswarm.errors import Conflict, MeshswarmError, NotFound
from meshswarm.formats import codec
from meshswarm.ids import NodeId
from meshswarm.mesh.requests import whole_of
from meshswarm.model.disk_use import (
    LIST_METHOD,
    REMOVE_METHOD,
    Item,
    ItemKind,
    Items,
    ListRequest,
    RemoveRequest,
)
from meshswarm.model.node import Node, NodeState
from meshswarm.model.service import RuntimeKind
from meshswarm.store.lookups.disks import held_on
from meshswarm.store.lookups.set_prospects import copies_in_words
from meshswarm.store.lookups.volume_sets import set_among
from meshswarm.store.topics.volumes import ForgetVolumes
from meshswarm.store.view import View

MAX_TOGETHER = 16
"""How many nodes are asked at once."""

ANSWER_S = 8.0
"""How long a node may take to list each kind of items, besides the time for sizes."""

REMOVE_S = 660.0
"""How long a node may take to remove an item. A large volume takes minutes."""


@define
class Survey:
    """The items of the nodes that answered, and why the others did not, by their names."""

    items: dict[NodeId, list[Item]] = Factory(dict)
    silent: dict[str, str] = Factory(dict)

    def warn(self) -> None:
        """Name the nodes that did not answer."""
        for name, why in sorted(self.silent.items()):
            say(f"warning: no answer from {name}: {why}")


def chosen_nodes(view: View, names: Sequence[str] | None) -> list[Node]:
    """Return the named nodes, or all. Raises `NotFound` for an unknown name."""
    ids = {view.find_node(name).id for name in names or ()}
    return [node for node in view.sorted_nodes() if not ids or node.id in ids]


async def on_each(nodes: Iterable[Node], work: Callable[[Node], Awaitable[None]]) -> None:
    """Do the work for all nodes, for `MAX_TOGETHER` at a time."""
    left = iter(nodes)

    async def take_turns() -> None:
        for node in left:
            await work(node)

    async with asyncio.TaskGroup() as group:
        for _ in range(MAX_TOGETHER):
            group.create_task(take_turns(), name="ask nodes")


async def survey(
    client: Client, nodes: Iterable[Node], kinds: Sequence[ItemKind], sizes_within_s: float
) -> Survey:
    """Return what these nodes store. Nodes that only run plain processes are left out."""
    found, limit_s = Survey(), sizes_within_s + ANSWER_S * len(kinds)
    body = codec.unstructure(ListRequest(kinds=tuple(kinds), sizes_within_s=sizes_within_s))

    async def ask(node: Node) -> None:
        if node.state in (NodeState.DOWN, NodeState.SUSPECT):
            found.silent[node.name] = f"it is {node.state.value}"
            return
        try:
            async with asyncio.timeout(limit_s):
                link = await client.reach(node.id)
                async with link.stream(LIST_METHOD, body) as chunks:
                    parts = [
                        codec.decode(whole_of(one), Items, lenient=True) async for one in chunks
                    ]
            found.items[node.id] = [item for part in parts for item in part.items]
        except TimeoutError:
            found.silent[node.name] = f"it took more than {limit_s:g} s"
        except MeshswarmError as error:
            found.silent[node.name] = error.message

    await on_each((one for one in nodes if one.description.runtimes != (RuntimeKind.PROCESS,)), ask)
    return found


async def remove(
    client: Client, view: View, node: Node, item: Item, *, force: bool = False
) -> None:
    """Remove an item, and release the slots that a volume binds to the node.

    :raises Conflict: if the item is needed.
    """
    body = codec.unstructure(RemoveRequest(item=evolve(item, holders=()), force=force))
    await (await client.reach(node.id)).call(REMOVE_METHOD, body, timeout_s=REMOVE_S)
    if item.kind is not ItemKind.VOLUME:
        return
    row = set_among(view, (item.id,), (node.id,))
    if names := (item.id,) if row else held_on(view, node.id, item.id):
        # If a new task has the name by now, its slot must stay bound to the new data.
        with suppress(Conflict, NotFound):
            await client.propose(ForgetVolumes(node_id=node.id, names=names, if_unused=True))
    if row is not None and row.names != (item.id,):
        say(f"{item.id} leaves its standby too; snapshots have it until its whole set is removed")
    elif row is not None and (lost := copies_in_words(view, row)):
        say(f"with {item.id}, this deletes {lost}")
