"""`meshswarm down`: remove the stack of a project, and on request its volumes."""

from functools import partial
from typing import Annotated

import typer

from meshswarm.actions.checks.git import refuse_removal
from meshswarm.actions.services.stopping import unnamed_loss
from meshswarm.actions.stacks.removal import (
    remove_with_volumes,
    volumes_only_of,
    volumes_to_delete,
    with_dependents,
)
from meshswarm.actions.stacks.selection import selected
from meshswarm.actions.standby.renewals import volumes_with_data, way_to_reuse
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.disks.commands import Yes
from meshswarm.cli.project.choice import Grace, Project, SomeServices, folder_of, give_grace
from meshswarm.cli.terminal.messages import confirm, say, say_notice
from meshswarm.cli.terminal.options import WAIT_S, Output, Timeout, options_of
from meshswarm.cli.terminal.progress import act
from meshswarm.errors import Conflict
from meshswarm.formats.wording import listed
from meshswarm.store.lookups import git
from meshswarm.store.lookups.disks import TABLES
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, is_earlier
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.stacks.project import find_project, load_with


def down(
    ctx: typer.Context,
    project: Project = None,
    volumes: Annotated[
        bool, typer.Option("--volumes", "-v", help="Also delete its volumes and revisions.")
    ] = False,
    remove_orphans: Annotated[
        bool,
        typer.Option("--remove-orphans", help="Accepted for Compose. Orphans go with the stack."),
    ] = False,
    yes: Yes = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
    services: SomeServices = None,
    grace: Grace = None,
) -> None:
    """Remove this folder's project, or some of its services.

    Services that depend on the named ones go too. Volumes and revisions stay unless you add `-v`.
    The command asks before it deletes data, and if you have not deployed the stack from this
    folder. It refuses a stack that you deployed from another folder.

    Example: `meshswarm down`, `meshswarm down -v -p shop`
    """
    options, folder = options_of(ctx, output), folder_of(project)
    view = ask(
        options, lambda client: client.read(*TABLES, Table.STACKS, Table.OWNERS, *git.TABLES)
    )
    refuse_removal(view, folder.stack)
    stack, names = folder.stack, [service.spec.name for service in view.services_of(folder.stack)]
    finding = partial(volumes_to_delete, view=view, stack=stack, tell=say_notice)
    doomed = ask(options, finding) if volumes else []
    if services:
        meant = [_meant(view, stack, name) for name in services]
        names = with_dependents(view, stack, [name for name in meant if name in names])
        doomed = volumes_only_of(view, {*meant, *names}, doomed)
    what = listed(names or services) if services else f"stack {stack}"
    is_mixed = any(is_earlier(node, WITH_SAFE_DEFAULTS) for node in view.nodes.values())
    dangers = [unnamed_loss(view, names)] if is_mixed else []
    if (stack in view.stacks or doomed) and not folder.is_source(view):
        runs = f", and runs {listed(names)}" if names else ""
        dangers.append(f"stack {stack} was not deployed from this folder{runs}")
    if doomed:
        places = ", ".join(f"{item.id} on {node.name}" for node, item in doomed)
        dangers.append(f"this deletes the data in {places}, with any standby copies and snapshots")
    if any(dangers):
        confirm("; ".join(filter(None, dangers)), f"Remove {what}?", yes=yes)
    give_grace(options, names, grace)
    only = names if services else None
    act(
        options,
        partial(
            remove_with_volumes,
            view=view,
            stack=stack,
            doomed=doomed,
            wait_s=timeout,
            only=only,
            keeps_revisions=not volumes,
        ),
    )
    for spec in () if volumes else (view.find_service(name).spec for name in names):
        if kept := volumes_with_data(view, spec):
            say(
                f"note: {spec.name} gets new unnamed volumes at the next `up`; {way_to_reuse(kept)}"
            )
    was_there = names if services else stack in view.stacks
    say(
        f"{what} removed"
        if was_there
        else f"{what} {'do' if (services or [])[1:] else 'does'} not run"
    )


def _meant(view: View, stack: str, name: str) -> str:
    """Return the full name of a service that the stack or this folder's file has."""
    deployed = {service.spec.name for service in view.services_of(stack)}
    if found := deployed & {name, f"{stack}_{name}"}:
        return max(found, key=len)
    (full,) = selected(load_with(find_project(name=stack), [name]).spec, [name], with_needed=False)
    if full in view.job_ids:
        raise Conflict(f"{full} is a job, not a service", hint=f"meshswarm job rm {full}")
    return full
