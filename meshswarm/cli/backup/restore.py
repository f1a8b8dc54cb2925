"""`meshswarm cluster restore`: begin a new cluster on this host with the state of a backup."""

import asyncio
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Annotated

import typer

from meshswarm.cli.backup.commands import opened, read
from meshswarm.cli.backup.secret import KeyFile, PassphraseFile
from meshswarm.cli.nodes.new_node import add_first_tokens, address_of, place_of, write_first
from meshswarm.cli.nodes.new_node_options import (
    Address,
    Config,
    DataDir,
    NodeName,
    NoStart,
    Runtimes,
)
from meshswarm.cli.nodes.start_node import start_here
from meshswarm.cli.terminal.messages import say
from meshswarm.errors import Conflict
from meshswarm.formats.wording import count
from meshswarm.settings import Settings, load_settings

if TYPE_CHECKING:
    from meshswarm.features.backup.file import BackupReader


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
    cluster = reader.contents.cluster_name or "meshswarm"
    written = write_first(place, address, cluster)
    settings = load_settings(place.config, {})
    try:
        asyncio.run(_fill(settings, reader, slices))
    except BaseException:
        for made in written:
            made.unlink(missing_ok=True)
        raise
    say(f"restored {count(len(view.services), 'service')}, as of entry {view.index}")
    add_first_tokens(place, address, cluster)
    start_here(place.config, no_start=no_start)


async def _fill(settings: Settings, reader: "BackupReader", slices: Sequence[bytes]) -> None:
    """Make the data directory of the first manager.

    :raises Conflict: if there is data already.
    """
    from meshswarm.features.backup.restoring import restore
    from meshswarm.node import lifecycle as node
    from meshswarm.node import part_settings as node_settings
    from meshswarm.node.datadir import DataDir
    from meshswarm.node.start import start_of

    directory = settings.node.data_dir
    if directory.exists() and any(directory.iterdir()):
        raise Conflict(
            "the data directory is not empty",
            where=str(directory),
            hint="name another one with --data-dir; or remove it, if nobody needs it",
        )
    keys = node_settings.own_keys(settings)
    try:
        with DataDir.claim(directory, settings.cluster.id, settings.me.id) as data_dir:
            stored = node.stored_state(settings, data_dir, start_of(settings, None), keys)
            assert stored is not None, "the first node is a manager"
            try:
                identity, address = node_settings.identity_of(settings), settings.me.address
                await restore(stored.journal, reader, slices, identity, keys.public, address)
            finally:
                await stored.journal.close()
    except BaseException:
        for made in directory.iterdir() if directory.exists() else ():
            shutil.rmtree(made) if made.is_dir() else made.unlink()
        raise
