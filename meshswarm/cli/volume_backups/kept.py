"""Ask the nodes for the backups that they keep."""

import asyncio
import re
from collections.abc import AsyncGenerator, Sequence

from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.formats import codec
from meshswarm.formats.wording import size
from meshswarm.ids import NodeId
from meshswarm.mesh.requests import whole_of
from meshswarm.model.node import Node, NodeState
from meshswarm.model.volume_backup import LIST, REMOVE, KeptBackup, name_parts
from meshswarm.store.view import Table, View

ANSWER_S = 30.0
NODES_AT_ONCE = 16


async def listing(client: Client, view: View) -> Listing:
    """List the backups of all nodes that answer."""
    return Listing(
        columns=(
            Column("NAME", "name", is_kept=True),
            Column("VOLUME", "volume"),
            Column("NODE", "node", is_kept=True),
            Column("SIZE", lambda row: size(row["size_bytes"])),
            Column("CREATED", "created_at", is_wide=True),
            Column("PATH", "path", is_wide=True),
        ),
        rows=[backup_row(node, backup) for node, backup in await _gathered(client, view)],
        if_empty="no backups are kept; `meshswarm help backup-files` shows how to schedule them",
    )


def backup_row(node: Node, backup: KeptBackup) -> Row:
    """Return the row of a kept backup."""
    volume, time, _ = name_parts(backup.name)
    return {
        "name": backup.name,
        "volume": volume,
        "node": node.name,
        "size_bytes": backup.size_bytes,
        "created_at": re.sub(r"(....)(..)(..T..)(..)(..)", r"\1-\2-\3:\4:\5.000", time),
        "path": backup.path,
    }


async def keepers(client: Client, names: Sequence[str]) -> dict[str, NodeId]:
    """Return a node that keeps each of these backups. Raises `NotFound`."""
    view = await client.read(Table.NODES)
    found = {backup.name: node.id for node, backup in await _gathered(client, view)}
    for name in names:
        if name not in found:
            raise NotFound(f"there is no backup {name!r}", hint="meshswarm volume backups ls")
    return {name: found[name] for name in names}


async def remove(client: Client, names: Sequence[str]) -> None:
    """Delete these backups, if all of them exist."""
    for name, node_id in (await keepers(client, names)).items():
        await (await client.reach(node_id)).call(REMOVE, name, timeout_s=ANSWER_S)


async def streamed(
    client: Client, node_id: NodeId, method: str, body: object
) -> AsyncGenerator[bytes]:
    """Yield the pieces of a backup that a node sends."""
    async with (await client.reach(node_id)).stream(method, body) as chunks:
        async for chunk in chunks:
            yield whole_of(chunk)


async def _gathered(client: Client, view: View) -> list[tuple[Node, KeptBackup]]:
    found: list[tuple[Node, KeptBackup]] = []
    turns = asyncio.Semaphore(NODES_AT_ONCE)

    async def ask(node: Node) -> None:
        unknown = f"warning: the backups on {node.name} are unknown"
        if node.state is NodeState.DOWN:
            say(f"{unknown}: it is down")
            return
        try:
            async with turns:
                reply = await (await client.reach(node.id)).call(LIST, timeout_s=ANSWER_S)
            found.extend(
                (node, backup) for backup in codec.decode(whole_of(reply), list[KeptBackup])
            )
        except MeshswarmError as error:
            say(f"{unknown}: {error.message}")

    async with asyncio.TaskGroup() as group:
        for node in view.servers():
            group.create_task(ask(node), name="list backups")
    return sorted(found, key=lambda path: (name_parts(path[1].name), path[0].name))
