"""`meshswarm down`: remove the stack of a project, and on request its volumes."""

from functools import partial
from typing import Annotated

import typer

from meshswarm.actions.checks.git import refuse_removal
from meshswarm.actions.services.stopping import unnamed_loss
from meshswarm.actions.stacks.removal import remove_with_volumes, volumes_to_delete
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.disks.commands import Yes
from meshswarm.cli.project.choice import Project, folder_of
from meshswarm.cli.terminal.messages import confirm, say, say_notice
from meshswarm.cli.terminal.options import WAIT_S, Output, Timeout, options_of
from meshswarm.cli.terminal.progress import act
from meshswarm.formats.wording import listed
from meshswarm.store.lookups import git
from meshswarm.store.lookups.disks import TABLES
from meshswarm.store.view import Table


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
    finding = partial(volumes_to_delete, view=view, stack=stack, tell=say_notice)
    doomed = ask(options, finding) if volumes else []
    dangers = [unnamed_loss(view, names)]
    if (stack in view.stacks or doomed) and not folder.is_source(view):
        runs = f", and runs {listed(names)}" if names else ""
        dangers.append(f"stack {stack} was not deployed from this folder{runs}")
    if doomed:
        places = ", ".join(f"{item.id} on {node.name}" for node, item in doomed)
        dangers.append(f"this deletes the data in {places}, with any standby copies and snapshots")
    if any(dangers):
        confirm("; ".join(filter(None, dangers)), f"Remove {stack}?", yes=yes)
    act(
        options, partial(remove_with_volumes, view=view, stack=stack, doomed=doomed, wait_s=timeout)
    )
    say(f"stack {stack} removed" if stack in view.stacks else f"stack {stack} does not run")
