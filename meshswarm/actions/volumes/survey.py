"""Ask the nodes what their engines store, and have them remove items."""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress

from attrs import Factory, define, evolve

from meshswarm.actions.events import Accepted, Effects, Tell, ignore, info, warn, warning
from meshswarm.actions.folders.record import drop_record
from meshswarm.actions.services.names import volume_name
from meshswarm.actions.volumes.sights import on_each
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
from meshswarm.model.volume import HeldVolumes
from meshswarm.store.lookups.disks import held_on
from meshswarm.store.lookups.group_prospects import copies_in_words
from meshswarm.store.lookups.owners import Owners
from meshswarm.store.lookups.volume_groups import group_among
from meshswarm.store.topics.volumes import ForgetVolumes
from meshswarm.store.view import Table, View

ANSWER_S = 8.0
"""How long a node may take to list each kind of items, besides the time for sizes."""

REMOVE_S = 660.0
"""How long a node may take to remove an item. A large volume takes minutes."""


@define
class Survey:
    """The items of the nodes that answered, and why the others did not, by their names."""

    items: dict[NodeId, list[Item]] = Factory(dict)
    silent: dict[str, str] = Factory(dict)

    def warn(self, tell: Tell = ignore) -> None:
        """Name the nodes that did not answer."""
        for name, why in sorted(self.silent.items()):
            tell(warning(f"no answer from {name}: {why}"))


def chosen_nodes(view: View, names: Sequence[str] | None, *, to_act: bool = False) -> list[Node]:
    """Return the named nodes, or all. Raises `NotFound` for an unknown name."""
    ids = {view.find_node(name, to_act=to_act).id for name in names or ()}
    return [node for node in view.sorted_nodes() if not ids or node.id in ids]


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
                        codec.decode(whole_of(chunk), Items, lenient=True) async for chunk in chunks
                    ]
            found.items[node.id] = [item for part in parts for item in part.items]
        except TimeoutError:
            found.silent[node.name] = f"it took more than {limit_s:g} s"
        except MeshswarmError as error:
            found.silent[node.name] = error.message

    servers = (node for node in nodes if not node.is_witness)
    await on_each(
        (server for server in servers if server.description.runtimes != (RuntimeKind.PROCESS,)), ask
    )
    me = (await client.read(Table.MEMBERS)).members.get(client.member_id)
    if me is not None and me.access.stacks:  # it would take all other items for unused
        owners = Owners(await client.read(), me.access.stacks)
        for items in found.items.values():
            items[:] = (x for x in items if owners.of("volume", x.slot or x.id) in me.access.stacks)
    return found


async def remove(
    client: Client, view: View, node: Node, item: Item, *, force: bool = False, tell: Tell = ignore
) -> None:
    """Remove an item, and release the slots that a volume binds to the node.

    :raises Conflict: if the item is needed.
    """
    body = codec.unstructure(RemoveRequest(item=evolve(item, holders=()), force=force))
    await (await client.reach(node.id)).call(REMOVE_METHOD, body, timeout_s=REMOVE_S)
    if item.kind is not ItemKind.VOLUME:
        return
    warn(tell, _refills(view, [item.id]))
    row = group_among(view, (item.id,), (node.id,))
    if names := (item.id,) if row else held_on(view, node.id, item.id):
        # If a new task has the name by now, its slot must stay bound to the new data.
        with suppress(Conflict, NotFound):
            await client.propose(ForgetVolumes(node_id=node.id, names=names, if_unused=True))
    await drop_record(client, item.id)
    if row is not None and row.names != (item.id,):
        tell(info(f"snapshots keep {item.id} until the other volumes of its group are removed"))
    elif row is not None and (lost := copies_in_words(view, row)):
        tell(info(f"with {item.id}, this deletes {lost}"))


async def forget(
    client: Client, volumes: Sequence[str], nodes: Sequence[str], *, force: bool = False, tell: Tell
) -> None:
    """Let tasks start without the data that these nodes have in these volumes."""
    tables = (Table.HELD_VOLUMES, Table.NODES, Table.VOLUME_SETS, Table.STACKS, Table.SERVICES)
    view = await client.read(*tables)
    volumes = [volume_name(view, volume) for volume in volumes]
    done: Effects = ()
    for node_id in [_node_id(view, name) for name in nodes]:
        command = ForgetVolumes(node_id=node_id, names=tuple(volumes), force=force)
        done += (await client.propose(command)).effects
        if (row := group_among(view, volumes, (node_id,))) is not None:
            # Nodes retain their snapshots, but those of a stream are only points in its WAL.
            lost = copies_in_words(view, row if row.policy.streams else evolve(row, kept=()))
            tell(info(f"its node retains {row.title}{lost and f'; this deletes {lost}'}"))
    warn(tell, _refills(view, volumes))
    tell(Accepted(done))


def _refills(view: View, volumes: Sequence[str]) -> list[str]:
    """Return a warning for each volume that would be filled from a project's folder again."""
    mounts = (mount for service in view.services.values() for mount in service.spec.task.mounts)
    return sorted(
        {
            f"a new {mount.source} is filled with {mount.project_path} as it was at its first "
            "deploy; "
            "`meshswarm up -d` sends the folder as it is now, unless a task has started by then"
            for mount in mounts
            if mount.content and mount.source in volumes
        }
    )


def _nodes_of(held: HeldVolumes) -> list[NodeId]:
    """Return the nodes that have volumes of the slot: first the one that it used last."""
    others = sorted(set(held.elsewhere.values()))
    return others if held.node_id is None else [held.node_id, *others]


def _node_id(view: View, text: str) -> NodeId:
    """Return the id of the named node. A node that has left the cluster is named by its id."""
    for held in view.held_volumes.values():
        for node_id in _nodes_of(held):
            if node_id == text and node_id not in view.nodes:
                return node_id
    return view.find_node(text, to_act=True).id
