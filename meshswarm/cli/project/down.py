"""`meshswarm down`: remove the stack of a project, and on request its volumes."""

from functools import partial
from typing import Annotated

import typer

from meshswarm.actions.checks.git import refuse_removal
from meshswarm.actions.events import Accepted, Event, Tell
from meshswarm.actions.services import verbs
from meshswarm.actions.services.stopping import unnamed_loss
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.disks.commands import Yes
from meshswarm.cli.disks.survey import remove, survey
from meshswarm.cli.project.choice import Project, folder_of
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import WAIT_S, Output, Timeout, options_of
from meshswarm.cli.terminal.progress import act
from meshswarm.cli.terminal.question import confirm
from meshswarm.client import Client
from meshswarm.errors import Unavailable
from meshswarm.formats.wording import listed
from meshswarm.model.disk_use import Item, ItemKind
from meshswarm.model.node import Node
from meshswarm.store.lookups import git
from meshswarm.store.lookups.disks import TABLES
from meshswarm.store.lookups.owners import VOLUME, Owners
from meshswarm.store.lookups.volumes import places_of
from meshswarm.store.view import Table, View

Volumes = list[tuple[Node, Item]]


def down(
    ctx: typer.Context,
    project: Project = None,
    volumes: Annotated[
        bool, typer.Option("--volumes", "-v", help="Also delete its named volumes, after asking.")
    ] = False,
    remove_orphans: Annotated[
        bool,
        typer.Option("--remove-orphans", help="Accepted for Compose. The whole stack always goes."),
    ] = False,
    yes: Yes = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Remove the stack of this folder's project.

    Named volumes stay unless you add `-v`. The command asks before it deletes data, and if you have
    not deployed the stack from this folder. It refuses a stack that you deployed from another one.

    Example: `meshswarm down`, `meshswarm down -v -p shop`
    """
    options, folder = options_of(ctx, output), folder_of(project)
    view = ask(
        options, lambda client: client.read(*TABLES, Table.STACKS, Table.OWNERS, *git.TABLES)
    )
    refuse_removal(view, folder.stack)
    stack, names = folder.stack, [one.spec.name for one in view.services_of(folder.stack)]
    doomed = ask(options, partial(_volumes_of, view=view, stack=stack)) if volumes else []
    dangers = [unnamed_loss(view, names)]
    if (stack in view.stacks or doomed) and not folder.is_source(view):
        runs = f", and runs {listed(names)}" if names else ""
        dangers.append(f"stack {stack} was not deployed from this folder{runs}")
    if doomed:
        places = ", ".join(f"{item.id} on {node.name}" for node, item in doomed)
        dangers.append(f"this deletes the data in {places}, with any standby copies and snapshots")
    if any(dangers):
        confirm("; ".join(filter(None, dangers)), f"Remove {stack}?", yes=yes)
    act(options, partial(_remove, view=view, stack=stack, doomed=doomed, wait_s=timeout))
    say(f"stack {stack} removed" if stack in view.stacks else f"stack {stack} does not run")


async def _volumes_of(client: Client, view: View, stack: str) -> Volumes:
    """Return the volumes that go with the stack. Raise `Unavailable` if some are out of reach."""
    owners = Owners(view, [stack])
    answers = await survey(client, view.sorted_nodes(), (ItemKind.VOLUME,), 0)
    answers.warn()
    for held in view.held_volumes.values():
        for name, node_id in places_of(held).items():
            node = view.nodes.get(node_id)
            if node and node.name in answers.silent and owners.is_private(name, stack):
                raise Unavailable(
                    f"the volume {name} is on {node.name}, which does not answer",
                    hint="nothing was changed; leave -v out, or try again when the node is back",
                )
    found: Volumes = []
    for node in view.sorted_nodes():
        for item in answers.items.get(node.id, ()):
            if item.slot or owners.of(VOLUME, item.id) != stack:
                continue
            if item.is_own and item.is_local and owners.is_private(item.id, stack):
                found.append((node, item))
            else:
                say(f"{item.id} on {node.name} stays: it is external, shared, or has a driver")
    return found


async def _remove(
    client: Client, view: View, stack: str, doomed: Volumes, wait_s: float, *, tell: Tell
) -> None:
    """Remove the stack and then the volumes, and report all effects as one list."""
    done: list[tuple[str, str]] = []

    def gather(event: Event) -> None:
        if isinstance(event, Accepted):
            done.extend(event.effects)
        else:
            tell(event)

    try:
        if stack in view.stacks:
            await verbs.remove_stacks(client, [stack], wait_s=wait_s, tell=gather)
        for node, item in doomed:
            await remove(client, await client.read(*TABLES), node, item)
            done.append((item.id, f"deleted on {node.name}"))
    finally:
        tell(Accepted(tuple(done)))
