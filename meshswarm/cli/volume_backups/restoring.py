"""Upload a backup to a staging volume, and let the cluster put it in place of the volume."""

import asyncio
import io
import secrets
import sys
import tarfile
from collections.abc import AsyncGenerator, Iterator
from contextlib import ExitStack, aclosing, contextmanager, suppress
from pathlib import Path
from typing import BinaryIO

import typer
from attrs import evolve, frozen

from meshswarm.actions.services.names import volume_name
from meshswarm.actions.volumes.transfers import begin_restore, follow, target_of
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.volume_backups.kept import ANSWER_S, keepers, streamed
from meshswarm.cli.volume_backups.saving import TABLES, progress
from meshswarm.client import Client
from meshswarm.errors import Conflict, Denied, Invalid, MeshswarmError, NotFound
from meshswarm.features.volume_backups.file import (
    HEAD_BYTES,
    NOTE,
    PIECE_BYTES,
    Note,
    Packer,
    Unpacker,
)
from meshswarm.formats import codec
from meshswarm.formats.wording import listed
from meshswarm.ids import NodeId
from meshswarm.mesh.node_links import NodeLink
from meshswarm.model import volume_backup as backups
from meshswarm.model.volume_backup import Upload
from meshswarm.reports.wording import instant
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import names_on
from meshswarm.store.view import View

STATE_MAGIC = b"meshbak"
"""Begins the files of `cluster backup`, whose module is slow to import."""


@frozen
class VolumeArchive:
    """An open file with the data of a volume: a backup with its checksum, or a plain tar."""

    file: BinaryIO
    head: bytes
    """The bytes that were read already."""
    name: str = "the input"

    @property
    def is_plain(self) -> bool:
        """Return whether the file lacks the note and the checksum."""
        return not self.head.startswith(NOTE.encode())

    @property
    def note(self) -> Note:
        """Return the file's origin. A plain tar has neither a volume nor a time."""
        if self.is_plain:
            return Note(volume="", created_at_ms=0)
        return Unpacker(self.name).note_in(self.head[:HEAD_BYTES])

    async def pieces(self) -> AsyncGenerator[bytes]:
        """Yield the file in the backup format. Add a note and a checksum to a plain tar."""
        packer = Packer(self.note)
        pack = packer.pack if self.is_plain else bytes
        try:
            yield (packer.head if self.is_plain else b"") + pack(self.head)
            async with aclosing(_pieces_of(self.file)) as pieces:
                async for piece in pieces:
                    if packed := pack(piece):
                        yield packed
            if self.is_plain:
                yield packer.tail()
        except Invalid:
            raise
        except MeshswarmError as error:
            raise Invalid(f"{self.name} is damaged: the archive breaks off") from error


def _archive_in(file: BinaryIO, name: str, *, may_be_part: bool = False) -> VolumeArchive:
    """Read the beginning of a file. Raises `Invalid` unless it has the data of a volume."""
    head = b""
    while len(head) < 8 * HEAD_BYTES and (more := file.read(PIECE_BYTES)):
        head += more
    archive, first = VolumeArchive(file, head, name), None
    if not archive.is_plain:
        return archive
    if head.startswith(STATE_MAGIC):
        raise Invalid(f"{name} has the state of a cluster", hint="meshswarm cluster restore FILE")
    with suppress(tarfile.TarError), tarfile.open(fileobj=io.BytesIO(head), mode="r|") as members:
        first = members.next()
    if first is None or not (may_be_part or (first.isdir() and first.name == ".")):
        way = "for single files of a tar, use `meshswarm backup restore NAME FILE --path PATH`"
        raise Invalid(
            f"{name} is not a backup of a {'whole ' if first else ''}volume",
            hint=way if first else "name a tar file; decompress a compressed one first",
        )
    return archive


@contextmanager
def archive_at(source: str, *, may_be_part: bool = False) -> Iterator[VolumeArchive]:
    """Yield this file, or standard input. With `may_be_part`, it need not have a whole volume."""
    with _checked(source, may_be_part=may_be_part) as file:
        with _reading(source):
            name = "the input" if source == "-" else source
            archive = _archive_in(file, name, may_be_part=may_be_part)
        yield archive


@contextmanager
def opened(source: str) -> Iterator[BinaryIO | str]:
    """Yield the file that the user means, or the name of a kept backup."""
    if backups.BACKUP_NAME.fullmatch(source) and not Path(source).exists():
        yield source
    else:
        with _checked(source) as file:
            yield file


@contextmanager
def _checked(source: str, *, may_be_part: bool = False) -> Iterator[BinaryIO]:
    """Open a file. If it can be read twice, check it first to avoid uploading a damaged file."""
    if source == "-" and sys.stdin.isatty():
        raise typer.BadParameter("name a file, or redirect the input", param_hint="BACKUP")
    with ExitStack() as stack:
        with _reading(source):
            file = stack.enter_context(
                open(0 if source == "-" else source, "rb", buffering=0, closefd=source != "-")
            )
            if source != "-" and file.seekable():
                if not (archive := _archive_in(file, source, may_be_part=may_be_part)).is_plain:
                    check = Unpacker(source)
                    check.unpack(archive.head)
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
        with _reading("the backup"):
            pieces = (
                await Calls("read the backup", 1).run(_archive_in, source, "the input")
            ).pieces()
    link = await client.reach(target)
    upload = Upload(id=secrets.token_hex(6), volume=volume, force=force)
    note = await stage(link, upload, pieces)
    if note.volume:
        say(f"checked the backup of {note.volume} from {instant(note.created_at_ms)}")
    try:
        lost = await begin_restore(client, upload, target)
    except Conflict, Denied, Invalid:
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


async def stage(link: NodeLink, upload: Upload, pieces: AsyncGenerator[bytes]) -> Note:
    """Send the backup, and return its note once the node has checked and stored all of it."""
    async with link.stream(backups.STAGE, codec.unstructure(upload)) as answers:
        await anext(answers)
        async with asyncio.TaskGroup() as group:
            group.create_task(_send(link, upload, pieces), name="upload")
            note: Note = codec.structure((await anext(answers)).body, Note)
    return note


async def _send(link: NodeLink, upload: Upload, pieces: AsyncGenerator[bytes]) -> None:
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


async def _pieces_of(file: BinaryIO) -> AsyncGenerator[bytes]:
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
            f"there is no file or kept backup {name!r}", hint="meshswarm backup ls"
        ) from error
    except OSError as error:
        raise Invalid(f"cannot read {name}: {error.strerror}") from error
