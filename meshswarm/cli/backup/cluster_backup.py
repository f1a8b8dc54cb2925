"""`meshswarm cluster backup`: write the state of the cluster to a file, or check such a file."""

import sys
from contextlib import aclosing
from pathlib import Path
from typing import Annotated, BinaryIO

import typer

from meshswarm.cli.backup.secret import KeyFile, PassphraseFile, secret_of
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Options, Output, options_of
from meshswarm.cli.terminal.output import show_document
from meshswarm.cli.terminal.whole_file import check_target, written
from meshswarm.errors import Corrupt, Denied, Invalid, NotFound
from meshswarm.formats import codec
from meshswarm.formats.codec import Undecodable
from meshswarm.formats.wording import size
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import whole_of
from meshswarm.reports.wording import instant
from meshswarm.store.view import View
from meshswarm.store.view_encoding import view_of_slices
lazy from meshswarm.client import Client
lazy from meshswarm.features.backup.file import BackupReader, BackupWriter, Contents, Ending
lazy from meshswarm.features.backup.keys import BackupSecret, Keys, Lock, new_keys


def backup(
    ctx: typer.Context,
    file: Annotated[
        Path,
        typer.Argument(metavar="[FILE]", help="The file to write.", show_default="standard output"),
    ] = Path("-"),
    verify: Annotated[
        bool,
        typer.Option("--verify", help="Check FILE completely, and say what it contains."),
    ] = False,
    force: Annotated[bool, typer.Option("--force", help="Replace FILE if it exists.")] = False,
    passphrase_file: PassphraseFile = None,
    key_file: KeyFile = None,
    output: Output = None,
) -> None:
    """Write the state of the running cluster to a file.

    The file has all stacks, services, jobs, configs and secrets, but no volumes. It is encrypted,
    and opens with the same passphrase or key file only.

    Example: `meshswarm cluster backup monday.backup`
    """
    options = options_of(ctx, output)
    if verify:
        _verify(options, file, passphrase_file, key_file)
        return
    check_target(file, force=force)
    lock, keys = new_keys(secret_of(passphrase_file, key_file, is_new=True))
    with written(file) as out:
        contents, length = ask(options, lambda client: _received(client, out, lock, keys))
    say(f"backed up the state at entry {contents.index}: {size(length)}")


async def _received(client: Client, out: BinaryIO, lock: Lock, keys: Keys) -> tuple[Contents, int]:
    """Write the parts of the backup that a manager sends, and compare its fingerprint.

    Returns contents and size.
    """
    request = {"public_key": keys.public}
    stream = client.chunks(Lane.BULK, "backup", lambda: request, resume=False)
    async with aclosing(stream) as chunks:
        contents = codec.structure((await anext(chunks)).body, Contents, lenient=True)
        writer = BackupWriter(out, lock, keys, contents)
        async for chunk in chunks:
            if chunk.body is not None:
                ending = codec.structure(chunk.body, Ending, lenient=True)
                if writer.end() != ending:
                    raise Corrupt("the state has changed on its way from the manager")
                return contents, writer.size
            writer.add(whole_of(chunk))
    raise Corrupt("the manager sent only a part of the state")


def _verify(
    options: Options, file: Path, passphrase_file: Path | None, key_file: Path | None
) -> None:
    with opened(file) as data:
        reader, _, view = read(data, passphrase_file, key_file)
    document = described(reader, view)
    match options.format:
        case Format.JSON | Format.YAML:
            show_document(options, document)
        case Format.NAME:
            print(file)
        case Format.TABLE | Format.WIDE:
            print("\n".join(f"{name.replace('_', ' '):14}{it}" for name, it in document.items()))


def opened(file: Path) -> BinaryIO:
    """Open a backup for reading; `-` is standard input. Raises `NotFound` or `Denied`."""
    if file == Path("-"):
        return sys.stdin.buffer
    try:
        return file.open("rb")
    except FileNotFoundError as error:
        raise NotFound("there is no such file", where=str(file)) from error
    except OSError as error:
        raise Denied(f"the backup cannot be read: {error.strerror}", where=str(file)) from error


def read(
    data: BinaryIO, passphrase_file: Path | None, key_file: Path | None
) -> tuple[BackupReader, list[bytes], View]:
    """Read and check all of a backup. Returns its reader, and the state in slices and as a view.

    :raises Invalid: if it is not a backup, or damaged.
    :raises Denied: if it has another passphrase or key file.
    """
    return read_with(data, secret_of(passphrase_file, key_file, is_new=False))


def read_with(data: BinaryIO, secret: BackupSecret) -> tuple[BackupReader, list[bytes], View]:
    """Read and check all of a backup, as `read` does, with a secret that is known already."""
    try:
        reader = BackupReader(data, secret)
        slices = list(reader.slices())
    except Corrupt as error:  # here the file is input, as the backup of a volume is
        raise Invalid(error.message) from error
    try:
        view = view_of_slices(slices)
    except Undecodable as error:
        raise Invalid(
            f"this version cannot read the state in the backup: {error.message}",
            hint=f"use meshswarm {reader.contents.version}, which wrote it, or a later version",
        ) from error
    return reader, slices, view


def described(reader: BackupReader, view: View) -> dict[str, object]:
    """Return the contents of a backup for programs. Keys are never renamed or removed."""
    contents, ending = reader.contents, reader.ending
    assert ending is not None, "the backup was read to its end"
    return {
        "index": contents.index,
        "term": contents.term,
        "at": instant(contents.at_ms),
        "cluster": contents.cluster_name,
        "cluster_id": contents.cluster_id,
        "manager": contents.manager,
        "version": contents.version,
        "stacks": len(view.stacks),
        "services": len(view.services),
        "jobs": len(view.jobs),
        "configs": len(view.configs),
        "secrets": len(view.secrets),
        "nodes": len(view.nodes),
        "fingerprint": ending.fingerprint.hex(),
    }
