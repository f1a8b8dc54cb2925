"""`meshswarm volume backup`, `restore` and `backups`: save a volume, and put its data back."""

import asyncio
import io
import secrets
import sys
import tarfile
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterator
from contextlib import ExitStack, aclosing, contextmanager, suppress
from pathlib import Path
from typing import Annotated, BinaryIO

import typer
from attrs import evolve, frozen

from meshswarm.actions.services.names import volume_name
from meshswarm.actions.volumes.transfers import begin_restore, follow, target_of
from meshswarm.agent.runtimes.bounded_threads import Calls
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.complete import complete_node
from meshswarm.cli.terminal.listing import Filters, Watch, show_list
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.options import Format, Output, Stale, options_of
from meshswarm.cli.terminal.output import show, show_result
from meshswarm.cli.terminal.rows import effects
from meshswarm.cli.terminal.whole_file import check_target
from meshswarm.cli.volume_backups.saving import (
    ANSWER_S,
    TABLES,
    back_up,
    download,
    keepers,
    listing,
    progress,
    remove,
    streamed,
)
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
from meshswarm.model.volume_backup import (
    BACKUP_NAME,
    DISCARD,
    PIECES_IN_FLIGHT,
    PUT,
    READ,
    SILENCE_S,
    STAGE,
    VOLUME_NAME,
    BackupSpec,
    Upload,
)
from meshswarm.reports.wording import instant
from meshswarm.store.lookups.volume_transfers import name_of
from meshswarm.store.lookups.volumes import names_on
from meshswarm.store.view import Table, View

kept_app = typer.Typer(
    no_args_is_help=True, help="List, download and remove the backups that nodes keep."
)

Volume = Annotated[
    str, typer.Argument(metavar="VOLUME", help="The volume's full name, as in `volume ls`.")
]
Target = Annotated[
    Path, typer.Argument(metavar="[FILE]", help="The file to write; - is standard output.")
]
ReplaceFile = Annotated[bool, typer.Option("--force", help="Replace the file if it exists.")]
Node = Annotated[
    str | None,
    typer.Option(
        "--node",
        metavar="NODE",
        help="The node of the volume.",
        show_default="the one that has it",
        autocompletion=complete_node,
    ),
]


def backup(
    ctx: typer.Context,
    volume: Volume,
    file: Target = Path("-"),
    before: Annotated[
        str | None,
        typer.Option(
            metavar="COMMAND",
            help="Run this shell command first, in the container that uses the volume.",
        ),
    ] = None,
    service: Annotated[
        str | None,
        typer.Option(
            "--service",
            metavar="SERVICE",
            help="The service in which --before runs, if several use the volume.",
        ),
    ] = None,
    stop: Annotated[
        bool, typer.Option("--stop", help="Stop the volume's tasks while it is read.")
    ] = False,
    node: Node = None,
    force: ReplaceFile = False,
    output: Output = None,
) -> None:
    """Save the data of a volume as a tar file with a checksum.

    Tasks keep running. A database needs --stop, or a dump that --before writes into the volume.

    Example: `meshswarm volume backup shop_data monday.tar --stop`
    """
    _check_name(volume)
    if before is not None and (stop or not before.strip()):
        why = "it needs a running task, so it does not go with --stop" if stop else "it is empty"
        raise typer.BadParameter(why, param_hint="--before")
    if service is not None and before is None:
        raise typer.BadParameter("it says where --before runs", param_hint="--service")
    check_target(file, force=force)
    command = ("sh", "-c", before) if before else ()
    spec = BackupSpec(volume=volume, before=command, service=service, node=node)
    _save(ctx, output, file, lambda client: back_up(client, spec, file, stop=stop))


def restore(
    ctx: typer.Context,
    volume: Volume,
    source: Annotated[
        str,
        typer.Argument(
            metavar="BACKUP",
            help="A file, - for standard input, or a name from `volume backups ls`.",
        ),
    ],
    node: Node = None,
    force: Annotated[
        bool, typer.Option("--force", help="Replace all data of the volume if it exists.")
    ] = False,
) -> None:
    """Give a volume the data of a backup.

    The whole backup is checked first. Then the volume's tasks stop, and start again with the
    restored data. `backup ls` lists the replaced data. If the volume's node is lost, name a new one
    with --node.

    Example: `meshswarm volume restore shop_data monday.tar --force`
    """
    _check_name(volume)
    with opened(source) as found:
        ask(
            options_of(ctx, None),
            lambda client: restore_from(client, found, volume, node, force=force),
        )


@kept_app.command("ls")
def ls(
    ctx: typer.Context,
    filters: Filters = None,
    watch: Watch = False,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """List the backups that jobs have made, oldest first.

    Example: `meshswarm volume backups ls --filter volume=shop_data`
    """
    options = options_of(ctx, output, stale=stale)
    show_list(options, (Table.NODES, Table.RUNS), listing, filters=filters, watch=watch)


@kept_app.command("get")
def get(
    ctx: typer.Context,
    name: Annotated[str, typer.Argument(metavar="BACKUP", help="A name from `volume backups ls`.")],
    file: Target = Path("-"),
    force: ReplaceFile = False,
    output: Output = None,
) -> None:
    """Download a kept backup, and check it.

    Example: `meshswarm volume backups get shop_data-20300131T030000Z-7 a.tar`
    """
    check_target(file, force=force)
    _save(ctx, output, file, lambda client: download(client, name, file))


@kept_app.command("rm")
def rm(
    ctx: typer.Context,
    names: Annotated[
        list[str], typer.Argument(metavar="BACKUP...", help="Names from `volume backups ls`.")
    ],
    output: Output = None,
) -> None:
    """Delete kept backups.

    Example: `meshswarm volume backups rm shop_data-20300131T030000Z-7`
    """
    options = options_of(ctx, output)
    ask(options, lambda client: remove(client, names))
    show(options, effects([(name, "removed") for name in dict.fromkeys(names)]))


def _check_name(volume: str) -> None:
    if not VOLUME_NAME.fullmatch(volume):
        raise typer.BadParameter(f"{volume!r:.100} is not a volume's name", param_hint="VOLUME")


def _save(
    ctx: typer.Context, output: Format | None, file: Path, work: Callable[[Client], Awaitable[int]]
) -> None:
    """Write a backup, and describe it for programs unless the backup itself goes to stdout."""
    options, is_piped = options_of(ctx, output), str(file) in ("-", "/dev/stdout")
    if is_piped and output is not None:
        raise typer.BadParameter("the backup itself goes to stdout; name a file", param_hint="-o")
    total = ask(options, work)
    if not is_piped:
        show_result(options, {"file": str(file), "size_bytes": total})


# --- restoring ------------------------------------------------------------------------------------
# A backup is uploaded to a staging volume, which the cluster then puts in place of the volume.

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
    if BACKUP_NAME.fullmatch(source) and not Path(source).exists():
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
        pieces = streamed(client, (await keepers(client, [source]))[source], READ, source)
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
        await link.call(DISCARD, codec.unstructure(upload), timeout_s=ANSWER_S)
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
    async with link.stream(STAGE, codec.unstructure(upload)) as answers:
        await anext(answers)
        async with asyncio.TaskGroup() as group:
            group.create_task(_send(link, upload, pieces), name="upload")
            note: Note = codec.structure((await anext(answers)).body, Note)
    return note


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
        raise NotFound(
            f"there is no file or kept backup {name!r}", hint="meshswarm backup ls"
        ) from error
    except OSError as error:
        raise Invalid(f"cannot read {name}: {error.strerror}") from error
