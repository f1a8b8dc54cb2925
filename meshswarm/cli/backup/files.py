"""Read a tar file with the data of a volume on this machine, and send it to a node."""

import asyncio
import io
import sys
import tarfile
import time
from collections.abc import AsyncGenerator, Callable, Iterator
from contextlib import ExitStack, aclosing, contextmanager, suppress
from typing import BinaryIO

import typer
from attrs import evolve, frozen

from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.cli.terminal.plain_streams import unfiltered
from meshswarm.errors import Invalid, MeshswarmError, NotFound
from meshswarm.features.volume_backups.file import (
    HEAD_BYTES,
    NOTE,
    PIECE_BYTES,
    Note,
    Packer,
    Unpacker,
)
from meshswarm.formats import codec
from meshswarm.formats.wording import size
from meshswarm.mesh.node_links import NodeLink
from meshswarm.model.volume_backup import PIECES_IN_FLIGHT, PUT, SILENCE_S, STAGE, Upload

DRAW_S = 0.2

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


def _archive_in(file: BinaryIO, name: str, may_be_part: bool) -> VolumeArchive:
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
    """Yield this file, or standard input. With `may_be_part`, it need not have a whole volume.

    A file that can be read twice is checked first, to avoid the upload of a damaged file.
    """
    is_piped = source == "-"
    if is_piped and sys.stdin.isatty():
        raise typer.BadParameter("name a file, or redirect the input", param_hint="COPY")
    with ExitStack() as stack:
        with _reading(source):
            file = stack.enter_context(
                open(0 if is_piped else source, "rb", buffering=0, closefd=not is_piped)
            )
            archive = _archive_in(file, "the input" if is_piped else source, may_be_part)
            if not (is_piped or archive.is_plain) and file.seekable():
                check = Unpacker(source)
                check.unpack(archive.head)
                while piece := file.read(PIECE_BYTES):
                    check.unpack(piece)
                check.finish()
                file.seek(len(archive.head))
        yield archive


async def stage(link: NodeLink, upload: Upload, pieces: AsyncGenerator[bytes]) -> None:
    """Send the backup, and return once the node has checked and stored all of it."""
    async with link.stream(STAGE, codec.unstructure(upload)) as answers:
        await anext(answers)
        async with asyncio.TaskGroup() as group:
            group.create_task(_send(link, upload, pieces), name="upload")
            await anext(answers)


async def _send(link: NodeLink, upload: Upload, pieces: AsyncGenerator[bytes]) -> None:
    turns, number, total = asyncio.Semaphore(PIECES_IN_FLIGHT), 0, 0

    async def put(number: int, piece: bytes) -> None:
        body = codec.unstructure(evolve(upload, piece=number))
        await link.call(PUT, body, (piece,), timeout_s=SILENCE_S)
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
        raise NotFound(f"there is no file or copy {name!r}", hint="meshswarm backup ls") from error
    except OSError as error:
        raise Invalid(f"cannot read {name}: {error.strerror}") from error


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
