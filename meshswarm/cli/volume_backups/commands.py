"""Define the commands. They import the modules that do the work only when they run."""

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.complete import complete_node
from meshswarm.cli.terminal.listing import Filters, Watch, show_list
from meshswarm.cli.terminal.options import Format, Output, Stale, options_of
from meshswarm.cli.terminal.output import show, show_result
from meshswarm.cli.terminal.rows import effects
from meshswarm.cli.terminal.whole_file import check_target
from meshswarm.cli.volume_backups.kept import listing, remove
from meshswarm.cli.volume_backups.restoring import opened, restore_from
from meshswarm.cli.volume_backups.saving import back_up, download
from meshswarm.client import Client
from meshswarm.model.volume_backup import VOLUME_NAME, BackupSpec
from meshswarm.store.view import Table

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
