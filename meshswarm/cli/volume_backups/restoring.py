"""Upload a backup to a staging volume, and let the cluster put it in place of the volume."""

import asyncio
import secrets
import sys
from collections.abc import AsyncGenerator, Iterator
from contextlib import ExitStack, aclosing, contextmanager
from pathlib import Path
from typing import BinaryIO

import typer
from attrs import evolve

from meshswarm.actions.services.names import volume_name
from meshswarm.actions.volumes.transfers import begin_restore, follow, target_of
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.rows import instant
from meshswarm.cli.volume_backups.kept import ANSWER_S, keepers, streamed
from meshswarm.cli.volume_backups.saving import TABLES, progress
from meshswarm.client import Client
from meshswarm.errors import Conflict, Denied, Invalid, NotFound
from meshswarm.features.volume_backups.file import PIECE_BYTES, Note, Unpacker
from meshswarm.formats import codec
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.mesh.node_links import NodeLink
from meshswarm.model import volume_backup as backups
from meshswarm.model.volume_backup import Upload
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import names_on
from meshswarm.store.view import View


@contextmanager
def opened(source: str) -> Iterator[BinaryIO | str]:
    """Yield the file that the user means, or the name of a kept backup.

    A file that can be read twice is checked here, which saves the upload of a damaged one.
    """
    if source == "-" and sys.stdin.isatty():
        raise typer.BadParameter("name a file, or redirect the input", param_hint="BACKUP")
    if backups.BACKUP_NAME.fullmatch(source) and not Path(source).exists():
        yield source
        return
    with ExitStack() as stack:
        with _reading(source):
            file = stack.enter_context(
                open(0 if source == "-" else source, "rb", buffering=0, closefd=source != "-")
            )
            if source != "-" and file.seekable():
                check = Unpacker(source)
                while piece := file.read(PIECE_BYTES):
                    check.unpack(piece)
                check.finish()
                file.seek(0)
        yield file


async def restore_from(
    client: Client, source: BinaryIO | str, volume: str, node: str | None, *, force: bool
) -> None:
    """Restore a file or a kept backup, and wait until its data is in place."""
    view = await client.read(*TABLES)
    target, _ = target_of(view, volume := volume_name(view, volume), node)
    if isinstance(source, str):
        pieces = streamed(client, (await keepers(client, [source]))[source], backups.READ, source)
    else:
        pieces = _pieces_of(source)
    link = await client.reach(target)
    upload = Upload(id=secrets.token_hex(6), volume=volume, force=force)
    note = await _stage(link, upload, pieces)
    say(f"checked the backup of {note.volume} from {instant(note.created_at_ms)}")
    try:
        lost = await begin_restore(client, upload, target)
    except (Conflict, Denied, Invalid):
        await link.call(backups.DISCARD, codec.unstructure(upload), timeout_s=ANSWER_S)
        raise
    try:
        await follow(client, upload.id, say_notice)
    except asyncio.CancelledError:
        say("interrupted: the cluster completes the restore; `meshswarm volume moves` shows it")
        raise
    say(f"restored {volume} on {name_of(view, target)}")
    if lost is not None and (others := left_on(view, lost, volume)):
        say(
            f"warning: its tasks also need {listed(others)} from {name_of(view, lost)}, and wait "
            f"until you restore that with --node {name_of(view, target)} or use `volume forget`"
        )


def left_on(view: View, node_id: NodeId, volume: str) -> list[str]:
    """Return the node's other volumes of the slots that have this volume there."""
    slots = (names_on(held, node_id) for held in view.held_volumes.values())
    return sorted({name for names in slots if volume in names for name in names} - {volume})


async def _stage(link: NodeLink, upload: Upload, pieces: AsyncGenerator[bytes, None]) -> Note:
    """Send the backup, and return its note once the node has checked and stored all of it."""
    async with link.stream(backups.STAGE, codec.unstructure(upload)) as answers:
        await anext(answers)
        async with asyncio.TaskGroup() as group:
            group.create_task(_send(link, upload, pieces), name="upload")
            note: Note = codec.structure((await anext(answers)).body, Note)
    return note


async def _send(link: NodeLink, upload: Upload, pieces: AsyncGenerator[bytes, None]) -> None:
    turns, number, total = asyncio.Semaphore(backups.PIECES_IN_FLIGHT), 0, 0

    async def put(number: int, piece: bytes) -> None:
        body = codec.unstructure(evolve(upload, piece=number))
        await link.call(backups.PUT, body, (piece,), timeout_s=backups.SILENCE_S)
        turns.release()

    with progress("sent") as show:
        async with aclosing(pieces), asyncio.TaskGroup() as group:
            async for piece in pieces:
                await turns.acquire()
                group.create_task(put(number, piece), name="piece")
                number, total = number + 1, total + len(piece)
                show(total)
    await put(number, b"")


async def _pieces_of(file: BinaryIO) -> AsyncGenerator[bytes, None]:
    reads = Calls("read the backup", 1)  # its thread does not delay the exit if a pipe is silent
    with _reading("the backup"):
        while piece := await reads.run(file.read, PIECE_BYTES):
            yield piece


@contextmanager
def _reading(name: str) -> Iterator[None]:
    try:
        yield
    except FileNotFoundError as error:
        raise NotFound(
            f"there is no file or kept backup {name!r}", hint="meshswarm volume backups ls"
        ) from error
    except OSError as error:
        raise Invalid(f"cannot read {name}: {error.strerror}") from error
