"""`meshswarm cluster backup` and `restore`: save the cluster's state, and begin from a file."""

import asyncio
import shutil
import sys
from collections.abc import Sequence
from contextlib import aclosing
from pathlib import Path
from typing import Annotated, BinaryIO

import typer

from meshswarm.actions.hosts.uninstall import state_in
from meshswarm.cli.backup.secret import KeyFile, PassphraseFile, secret_of
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.nodes.new_node import (
    Address,
    Config,
    DataDir,
    NodeName,
    NoStart,
    Place,
    Runtimes,
    add_first_tokens,
    address_of,
    place_of,
    start_here,
    write_first,
)
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Options, Output, options_of
from meshswarm.cli.terminal.output import show_document
from meshswarm.cli.terminal.whole_file import check_target, written
from meshswarm.errors import Conflict, Corrupt, Denied, Invalid, NotFound
from meshswarm.formats import codec
from meshswarm.formats.codec import Undecodable
from meshswarm.formats.wording import count, size
from meshswarm.mesh.peers import Lane
from meshswarm.mesh.requests import whole_of
from meshswarm.model.alert import ON_HOLD
from meshswarm.reports.wording import instant
from meshswarm.settings import Settings, load_settings
from meshswarm.store.lookups.backups import RESUME, plan_of
from meshswarm.store.view import View
from meshswarm.store.view_encoding import view_of_slices
lazy from meshswarm.client import Client
lazy from meshswarm.features.backup.file import BackupReader, BackupWriter, Contents, Ending
lazy from meshswarm.features.backup.file import restore as restore_state
lazy from meshswarm.features.backup.keys import BackupSecret, Keys, Lock, new_keys
lazy from meshswarm.node import datadir
lazy from meshswarm.node.lifecycle import stored_state
lazy from meshswarm.node.part_settings import identity_of, own_keys
lazy from meshswarm.node.start import start_of

# --- `cluster backup` -----------------------------------------------------------------------------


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


# --- `cluster restore` ----------------------------------------------------------------------------

ORIGIN = "restored-from"
"""The file in the data directory that lets `backup restore --cluster` continue."""


def restore(
    file: Annotated[
        Path, typer.Argument(metavar="FILE", help="The backup, or - for standard input.")
    ],
    passphrase_file: PassphraseFile = None,
    key_file: KeyFile = None,
    name: NodeName = None,
    address: Address = None,
    runtime: Runtimes = None,
    config: Config = None,
    data_dir: DataDir = None,
    no_start: NoStart = False,
) -> None:
    """Begin a new cluster on this host from a backup.

    The command prints how other hosts join. All services start on the new hosts. Tasks with volumes
    on the old hosts wait, and `meshswarm why` says what to do. The old cluster and its hosts are
    not touched, and cannot join.

    Example: `meshswarm cluster restore monday.backup`
    """
    place = place_of(name, config, data_dir, runtime)
    with opened(file) as data:
        reader, slices, view = read(data, passphrase_file, key_file)
    address = address_of(address, must_be_free=not no_start)
    begin_with(place, address, reader, slices, view)
    say(f"note: {ON_HOLD}; {RESUME}")
    start_here(place.config, no_start=no_start)


def begin_with(
    place: Place, address: str, reader: BackupReader, slices: Sequence[bytes], view: View
) -> None:
    """Write the files of the first manager, and print how other hosts join.

    The settings have another name until the data is complete. So no node starts on half of it, and
    the next attempt knows what it may remove.

    :raises Conflict: if there are settings or data already.
    """
    cluster = reader.contents.cluster_name or "meshswarm"
    unfinished = place.config.with_suffix(".restoring")
    if unfinished.exists() and not place.config.exists():
        _discard(place, unfinished)
    written = write_first(place, address, cluster)
    try:
        settings = load_settings(place.config, {})
        _refuse_data(settings.node.data_dir)
        place.config.rename(unfinished)
        asyncio.run(_fill(settings, reader, slices, origin_of(view)))
    except BaseException:
        for made in (*written, unfinished):
            made.unlink(missing_ok=True)
        raise
    unfinished.rename(place.config)
    say(f"restored {count(len(view.services), 'service')}, as of entry {view.index}")
    for name in () if plan_of(view) else sorted(view.git_sources):
        say(
            f"note: git source {name} is paused, and its built images are not restored; "
            f"`meshswarm git resume {name}`, then `meshswarm git sync --force --stack STACK`"
        )
    add_first_tokens(place, address, cluster)


def origin_of(view: View) -> str:
    """Return the series and the newest backup of a saved state; "" if it has no repository."""
    plan = plan_of(view)
    return f"{plan.series} {max(view.backups)}" if plan and view.backups else ""


def _discard(place: Place, unfinished: Path) -> None:
    """Remove the files of an attempt that was killed. The claim refuses any other node's data."""
    settings = load_settings(unfinished, {})
    with datadir.DataDir.claim(settings.node.data_dir, settings.cluster.id, settings.me.id):
        _remove_state(settings.node.data_dir)
    for made in (place.client, place.client.with_suffix(".key"), place.key, unfinished):
        made.unlink(missing_ok=True)


def _refuse_data(directory: Path) -> None:
    """Refuse the state of a node. What an uninstall leaves behind may stay."""
    if state_in(directory):
        raise Conflict(
            "the data directory is not empty",
            where=str(directory),
            hint="name another one with --data-dir; or remove it, if nobody needs it",
        )


def _remove_state(directory: Path) -> None:
    for made in state_in(directory):
        shutil.rmtree(made) if made.is_dir() else made.unlink()


async def _fill(
    settings: Settings, reader: BackupReader, slices: Sequence[bytes], origin: str
) -> None:
    """Make the data directory of the first manager."""
    directory = settings.node.data_dir
    keys = own_keys(settings)
    try:
        with datadir.DataDir.claim(directory, settings.cluster.id, settings.me.id) as data_dir:
            stored = stored_state(settings, data_dir, start_of(settings, None), keys)
            assert stored is not None, "the first node is a manager"
            try:
                identity, address = identity_of(settings), settings.me.address
                await restore_state(stored.journal, reader, slices, identity, keys.public, address)
            finally:
                await stored.journal.close()
            if origin:
                (directory / ORIGIN).write_text(origin)
    except BaseException:
        _remove_state(directory)
        raise
