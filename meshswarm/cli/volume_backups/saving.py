"""Write a new or a kept backup to a file."""

import asyncio
import sys
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import aclosing, contextmanager, nullcontext
from pathlib import Path
from typing import BinaryIO

from attrs import evolve

from meshswarm.actions.services.names import volume_name
from meshswarm.actions.volumes.transfers import refuse_running_database, tasks_stopped
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.plain_streams import unfiltered
from meshswarm.cli.terminal.whole_file import cleaning_up_at_signals, written
from meshswarm.cli.volume_backups.kept import keepers, streamed
from meshswarm.client import Client
from meshswarm.features.volume_backups.file import Unpacker
from meshswarm.formats import codec
from meshswarm.formats.wording import size
from meshswarm.model.volume_backup import MAKE, READ, BackupSpec
from meshswarm.store.lookups.volume_backups import source_of
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.view import Table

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
