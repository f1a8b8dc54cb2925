"""`meshswarm cluster restore`: begin a new cluster on this host with the state of a backup."""

import asyncio
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.actions.hosts.uninstall import state_in
from meshswarm.cli.backup.cluster_backup import opened, read
from meshswarm.cli.backup.secret import KeyFile, PassphraseFile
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
    write_first,
)
from meshswarm.cli.nodes.start_node import start_here
from meshswarm.cli.terminal.messages import say
from meshswarm.errors import Conflict
from meshswarm.formats.wording import count
from meshswarm.model.alert import ON_HOLD
from meshswarm.settings import Settings, load_settings
from meshswarm.store.lookups.backups import RESUME, plan_of
from meshswarm.store.view import View
lazy from meshswarm.features.backup import restoring
lazy from meshswarm.features.backup.file import BackupReader
lazy from meshswarm.node import datadir
lazy from meshswarm.node import lifecycle as node
lazy from meshswarm.node import part_settings as node_settings
lazy from meshswarm.node.start import start_of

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
    keys = node_settings.own_keys(settings)
    try:
        with datadir.DataDir.claim(directory, settings.cluster.id, settings.me.id) as data_dir:
            stored = node.stored_state(settings, data_dir, start_of(settings, None), keys)
            assert stored is not None, "the first node is a manager"
            try:
                identity, address = node_settings.identity_of(settings), settings.me.address
                await restoring.restore(
                    stored.journal, reader, slices, identity, keys.public, address
                )
            finally:
                await stored.journal.close()
            if origin:
                (directory / ORIGIN).write_text(origin)
    except BaseException:
        _remove_state(directory)
        raise
