"""`meshswarm prune`, and `volume inspect`, `rm` and `prune`."""

from typing import Annotated

import typer

from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.disks import pruning
from meshswarm.cli.disks.named_volumes import inspected, remove_named
from meshswarm.cli.disks.prune_plan import Finding, listing
from meshswarm.cli.terminal.complete import complete_node
from meshswarm.cli.terminal.options import Format, Output, options_of
from meshswarm.cli.terminal.output import show, show_document
from meshswarm.model.disk_use import ItemKind

SIZES_S = 3
"""How long lists wait for an engine to measure sizes, unless the user says otherwise."""

Nodes = Annotated[
    list[str] | None,
    typer.Option(
        "--node",
        metavar="NODE",
        help="Only on this node. Repeat the option for more.",
        autocompletion=complete_node,
    ),
]
SizeTimeout = Annotated[
    int,
    typer.Option(
        "--size-timeout",
        metavar="SECONDS",
        min=0,
        max=600,
        help="How long to wait for sizes. After that, earlier sizes are shown, or none.",
    ),
]
DryRun = Annotated[bool, typer.Option("--dry-run", help="Only show what would be removed.")]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Remove without asking.")]
Volumes = Annotated[
    list[str],
    typer.Argument(help="The names of the volumes, as in `volume ls`.", metavar="VOLUME..."),
]


def prune(
    ctx: typer.Context,
    node: Nodes = None,
    volumes: Annotated[
        bool, typer.Option("--volumes", help="Also delete unused volumes, with their data.")
    ] = False,
    local_images: Annotated[
        bool,
        typer.Option(
            "--local-images",
            help="Also remove unused images that were built or loaded by hand on a node. They may "
            "exist nowhere else.",
        ),
    ] = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    size_timeout: SizeTimeout = SIZES_S,
    output: Output = None,
) -> None:
    """Free the disk space that nobody uses, on all nodes.

    Shows ended containers of the cluster, unused images and spare layers, and asks before it
    removes them. Whatever a service, a job or a rollback needs stays.

    Example: `meshswarm prune --dry-run`
    """
    kinds = tuple(kind for kind in ItemKind if volumes or kind is not ItemKind.VOLUME)
    scope = pruning.Scope(
        kinds=kinds, nodes=node, sizes_within_s=size_timeout, local_images=local_images
    )
    pruning.prune(options_of(ctx, output), scope, dry_run=dry_run, yes=yes)


def prune_volumes(
    ctx: typer.Context,
    node: Nodes = None,
    dry_run: DryRun = False,
    yes: Yes = False,
    size_timeout: SizeTimeout = SIZES_S,
    output: Output = None,
) -> None:
    """Delete the volumes that no service, job or rollback needs.

    Shows the volumes, and asks first. Only volumes that the cluster created are deleted.

    Example: `meshswarm volume prune --dry-run`
    """
    scope = pruning.Scope(kinds=(ItemKind.VOLUME,), nodes=node, sizes_within_s=size_timeout)
    pruning.prune(options_of(ctx, output), scope, dry_run=dry_run, yes=yes)


def inspect_volumes(
    ctx: typer.Context,
    volumes: Volumes,
    node: Nodes = None,
    size_timeout: SizeTimeout = SIZES_S,
    output: Output = None,
) -> None:
    """Show the size, path and users of volumes on each node.

    Example: `meshswarm volume inspect shop_data`
    """
    options = options_of(ctx, output)
    rows = ask(options, lambda client: inspected(client, volumes, node, size_timeout))
    if options.format is Format.NAME:
        print("\n".join(str(row["name"]) for row in rows))
    else:
        show_document(options, rows)


def remove_volumes(
    ctx: typer.Context,
    volumes: Volumes,
    node: Nodes = None,
    force: Annotated[
        bool,
        typer.Option(
            "--force",
            help="Delete a volume even if a service, job or rollback names it. A volume that is in "
            "use is still refused.",
        ),
    ] = False,
    output: Output = None,
) -> None:
    """Delete volumes with their data.

    If several nodes have a volume of that name, choose with `--node`. Its standby copies and
    snapshots are deleted too.

    Example: `meshswarm volume rm shop_data`
    """
    options, done = options_of(ctx, output), list[Finding]()
    try:
        ask(options, lambda client: remove_named(client, volumes, node, done, force=force))
    finally:
        if done:
            show(options, listing(done))
