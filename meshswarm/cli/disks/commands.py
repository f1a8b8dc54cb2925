"""`meshswarm prune`, and `volume inspect`, `rm` and `prune`."""

import time
from collections.abc import Sequence
from typing import Annotated

import typer

from meshswarm.actions.services.names import in_project, refuse_undeployed
from meshswarm.actions.standby.takeovers import copy_statuses
from meshswarm.actions.volumes.survey import Survey, chosen_nodes, remove, survey
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.disks import pruning
from meshswarm.cli.disks.pruning import REMOVED, Finding, listing
from meshswarm.cli.disks.volume_copies import ClusterVolumes, VolumeCopy
from meshswarm.cli.terminal.complete import complete_node
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.options import Format, Output, options_of
from meshswarm.cli.terminal.output import Listing, Row, show, show_document
from meshswarm.client import Client
from meshswarm.errors import Invalid, NotFound, Unavailable
from meshswarm.formats.wording import listed
from meshswarm.model.disk_use import Item, ItemKind
from meshswarm.reports.wording import node_name
from meshswarm.store.lookups.disks import TABLES, Needs
from meshswarm.store.lookups.names import meant
from meshswarm.store.lookups.volumes import refuse_path
from meshswarm.store.view import Table, View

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
Named = Annotated[
    bool,
    typer.Option(
        "--all", "-a", help="Also delete unused named volumes, with their standbys and snapshots."
    ),
]
Yes = Annotated[bool, typer.Option("--yes", "-y", help="Remove without asking.")]
Volumes = Annotated[
    list[str],
    typer.Argument(help="The names of the volumes, as in `volume ls`.", metavar="VOLUME..."),
]

ASK_AGAIN_S = 10.0
"""How long `--watch` reuses the nodes' answers while no slot's volumes change."""

_KINDS = (ItemKind.VOLUME,)


class Lister:
    """Makes the listings of `volume ls`."""

    def __init__(self, sizes_within_s: float) -> None:
        self._sizes_within_s = sizes_within_s
        self._answers = Survey()
        self._held: object = None
        self._asked_s = 0.0

    async def __call__(self, client: Client, view: View) -> Listing:
        """Return the listing of the view, with the sizes that the nodes tell in time."""
        if view.held_volumes != self._held or time.monotonic() > self._asked_s + ASK_AGAIN_S:
            answers = await survey(client, view.sorted_nodes(), _KINDS, self._sizes_within_s)
            if answers.silent != self._answers.silent:
                answers.warn(say_notice)
            if self._held is None and self._sizes_within_s:
                _say_unmeasured(view, answers)
            self._answers, self._held, self._asked_s = answers, view.held_volumes, time.monotonic()
        return ClusterVolumes(
            view, self._answers.items, await copy_statuses(client, view)
        ).listing()


def _say_unmeasured(view: View, answers: Survey) -> None:
    late = sorted(
        view.nodes[node_id].name
        for node_id, items in answers.items.items()
        if any(item.is_local and item.size_bytes is None for item in items)
    )
    if late:
        say(f"sizes on {listed(late)} are not known yet: ask again, or raise --size-timeout")


async def inspected(
    client: Client, names: Sequence[str], nodes: Sequence[str] | None, sizes_within_s: float
) -> list[Row]:
    """Return a document for each of these volumes on each node that has it."""
    view = await client.read(*TABLES)
    answers = await survey(client, chosen_nodes(view, nodes), _KINDS, sizes_within_s)
    answers.warn(say_notice)
    copies = ClusterVolumes(view, answers.items)
    names = [in_project(view, name, set(copies.names())) for name in names]
    return [copies.document(copy) for name in names for copy in _find(view, copies, name, nodes)]


async def remove_named(
    client: Client,
    names: Sequence[str],
    nodes: Sequence[str] | None,
    done: list[Finding],
    *,
    force: bool,
) -> None:
    """Remove these volumes, and add each to `done`. All names are checked before the first goes."""
    view = await client.read(*TABLES, Table.STACKS)
    answers = await survey(client, chosen_nodes(view, nodes, to_act=True), _KINDS, 0)
    answers.warn(say_notice)
    copies, needs, planned = ClusterVolumes(view, answers.items), Needs(view), []
    for name in dict.fromkeys(in_project(view, name, set(copies.names())) for name in names):
        refuse_path(name)
        found = _find(view, copies, name, nodes)
        places = [str(node_name(view, copy.node_id)) for copy in found]
        if len(found) > 1 and not nodes:
            raise Invalid(
                f"{listed(places)} each have a volume {name}, with data of its own",
                hint=f"choose with --node; `meshswarm volume inspect {name}` shows them",
            )
        for copy, place in zip(found, places, strict=True):
            if copy.node_id not in answers.items:
                raise Unavailable(
                    f"the volume {name} is on {place}, which does not answer",
                    hint=f"if the node is lost: meshswarm volume forget {name} --node {place}",
                )
            item = copy.item or Item(kind=ItemKind.VOLUME, id=name)
            needs.check(copy.node_id, item, force=force)
            planned.append((view.nodes[copy.node_id], item))
    for node, item in planned:
        await remove(client, view, node, item, force=force, tell=say_notice)
        done.append(Finding(node=node, item=item, size_bytes=item.size_bytes, effect=REMOVED))


def _find(
    view: View, copies: ClusterVolumes, name: str, nodes: Sequence[str] | None
) -> list[VolumeCopy]:
    """Return the volumes of this name on these nodes, or on all; raise `NotFound` for none."""
    ids = {node.id for node in chosen_nodes(view, nodes)}
    if found := [copy for copy in copies.named(name) if not nodes or copy.node_id in ids]:
        return found
    if not nodes:
        refuse_undeployed(view, [name], kind="volume")
    where = f" on {listed(nodes)}" if nodes else ""
    hint = meant(name, [other for other in copies.names() if other != name], "meshswarm volume ls")
    if (held := view.held_volumes.get(name)) and held.names:
        hint = f"{name} is a slot, which has {listed(held.names)}"
    raise NotFound(f"the cluster has no volume {name!r}{where}", hint=hint)


def prune(
    ctx: typer.Context,
    node: Nodes = None,
    volumes: Annotated[
        bool, typer.Option("--volumes", help="Also delete the unnamed volumes of removed services.")
    ] = False,
    named: Named = False,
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

    Shows ended containers of the cluster, unused images, spare layers and build caches, and asks
    before it removes them. Whatever a service, a job or a rollback needs stays.

    Example: `meshswarm prune --dry-run`
    """
    if named and not volumes:
        raise typer.BadParameter("it is about volumes, so add --volumes", param_hint="--all")
    kinds = tuple(kind for kind in ItemKind if volumes or kind is not ItemKind.VOLUME)
    scope = pruning.Scope(
        kinds=kinds,
        nodes=node,
        sizes_within_s=size_timeout,
        local_images=local_images,
        named_volumes=named,
    )
    pruning.prune(options_of(ctx, output), scope, dry_run=dry_run, yes=yes)


def prune_volumes(
    ctx: typer.Context,
    node: Nodes = None,
    named: Named = False,
    dry_run: DryRun = False,
    yes: Yes = False,
    size_timeout: SizeTimeout = SIZES_S,
    output: Output = None,
) -> None:
    """Delete the unnamed volumes of removed services.

    With `--all`, the named volumes that no service, job or rollback needs go too. The command shows
    the volumes, and asks first. Only volumes that the cluster created are deleted.

    Example: `meshswarm volume prune --dry-run`
    """
    scope = pruning.Scope(
        kinds=(ItemKind.VOLUME,), nodes=node, sizes_within_s=size_timeout, named_volumes=named
    )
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

    If several nodes have a volume of that name, choose with `--node`. Its standby copies are
    deleted too. Snapshots go with the last volume of their group.

    Example: `meshswarm volume rm shop_data`
    """
    options, done = options_of(ctx, output), list[Finding]()
    try:
        ask(options, lambda client: remove_named(client, volumes, node, done, force=force))
    finally:
        if done:
            show(options, listing(done))
