"""Write a new or a kept backup to a file, and list and remove the backups that nodes keep."""

import asyncio
import re
import sys
import time
from collections.abc import AsyncGenerator, Callable, Iterator, Sequence
from contextlib import aclosing, contextmanager, nullcontext
from pathlib import Path
from typing import BinaryIO

from attrs import evolve

from meshswarm.actions.services.names import volume_name
from meshswarm.actions.volumes.transfers import refuse_running_database, tasks_stopped
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.cli.terminal.plain_streams import unfiltered
from meshswarm.cli.terminal.whole_file import cleaning_up_at_signals, written
from meshswarm.client import Client
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.features.volume_backups.file import Unpacker
from meshswarm.formats import codec
from meshswarm.formats.wording import size
from meshswarm.ids import NodeId
from meshswarm.mesh.requests import whole_of
from meshswarm.model.node import Node, NodeState
from meshswarm.model.volume_backup import (
    LIST,
    MAKE,
    READ,
    REMOVE,
    BackupSpec,
    KeptBackup,
    name_parts,
)
from meshswarm.store.lookups.volume_transfers import name_of, source_of
from meshswarm.store.view import Table, View

TABLES = (
    Table.STACKS,
    Table.NODES,
    Table.SERVICES,
    Table.REVISIONS,
    Table.VOLUME_SETS,
    Table.TASKS,
    Table.HELD_VOLUMES,
    Table.VOLUME_TRANSFERS,
)


DRAW_S = 0.2


async def back_up(client: Client, spec: BackupSpec, path: Path, *, stop: bool) -> int:
    """Make a backup, write it to `path`, and return its size in bytes."""
    view = await client.read(*TABLES)
    spec = evolve(spec, volume=volume_name(view, spec.volume))
    source = source_of(view, spec, "--node", to_act=True)
    if not (stop or spec.before):
        refuse_running_database(view, source)
    pieces = streamed(client, source.node_id, MAKE, codec.unstructure(source))
    with cleaning_up_at_signals() if stop else nullcontext(), written(path) as file:
        async with tasks_stopped(client, source, say_notice) if stop else nullcontext():
            total, last = await _copy(pieces, file, "the received backup")
        file.write(last)
    say(f"saved {spec.volume} of {name_of(view, source.node_id)}: {size(total)}")
    return total


async def download(client: Client, name: str, path: Path) -> int:
    """Write a kept backup to `path`, and return its size in bytes."""
    node_id = (await keepers(client, [name]))[name]
    with written(path) as file:
        total, last = await _copy(streamed(client, node_id, READ, name), file, name)
        file.write(last)
    say(f"saved {name}: {size(total)}")
    return total


@contextmanager
def progress(verb: str) -> Iterator[Callable[[int], None]]:
    """Yield a function that shows a count of bytes, if messages go to a terminal."""
    drawn_at = began_at = time.monotonic()

    def show(total: int) -> None:
        nonlocal drawn_at
        if time.monotonic() - drawn_at >= DRAW_S and sys.stderr.isatty():
            drawn_at = time.monotonic()
            print(f"\r{verb} {size(total)}\x1b[K", end="", file=unfiltered(sys.stderr), flush=True)

    try:
        yield show
    finally:
        if drawn_at != began_at:
            print("\r\x1b[K", end="", file=unfiltered(sys.stderr), flush=True)


async def _copy(pieces: AsyncGenerator[bytes], file: BinaryIO, name: str) -> tuple[int, bytes]:
    """Check a backup, and write all but its last piece. Return its size and that piece.

    A pipe cannot take data back, so the checksum goes out only once nothing else can fail.
    """
    check, total, last = Unpacker(name), 0, b""
    with progress("received") as show:
        async with aclosing(pieces):
            async for piece in pieces:
                check.unpack(piece)
                await asyncio.to_thread(file.write, last)
                total, last = total + len(piece), piece
                show(total)
    check.finish()
    return total, last


# --- the backups that nodes keep ------------------------------------------------------------------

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
    return sorted(found, key=lambda pair: (name_parts(pair[1].name), pair[0].name))
