"""`meshswarm down`: remove the stack of a project, and on request its volumes."""

from collections.abc import Sequence
from functools import partial
from typing import Annotated

import typer

from meshswarm.actions.checks.git import refuse_removal
from meshswarm.actions.services.stopping import unnamed_loss
from meshswarm.actions.stacks.folder import ProjectFolder
from meshswarm.actions.stacks.removal import (
    Volumes,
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
from meshswarm.cli.terminal.messages import confirm, say, say_notice, say_wrapped
from meshswarm.cli.terminal.options import WAIT_S, Options, Output, Timeout, options_of
from meshswarm.cli.terminal.progress import act
from meshswarm.errors import Conflict
from meshswarm.formats.wording import listed
from meshswarm.store.lookups import git
from meshswarm.store.lookups.disks import TABLES
from meshswarm.store.lookups.previews import preview_named
from meshswarm.store.versions import WITH_SAFE_DEFAULTS, is_earlier
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.stacks.moving_out import plan_return, return_to_compose
lazy from meshswarm.actions.stacks.project import find_project, load_with
lazy from meshswarm.features.compose_projects.way_out import COMMAND

WithVolumes = Annotated[
    bool, typer.Option("--volumes", "-v", help="Also delete its volumes and revisions.")
]
RemoveOrphans = Annotated[
    bool, typer.Option("--remove-orphans", help="Accepted for Compose. Orphans go with the stack.")
]
ToCompose = Annotated[
    bool,
    typer.Option(
        "--to-compose", help="Leave its images and data on one node, for `docker compose up`."
    ),
]


def down(
    ctx: typer.Context,
    project: Project = None,
    volumes: WithVolumes = False,
    remove_orphans: RemoveOrphans = False,
    yes: Yes = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
    services: SomeServices = None,
    grace: Grace = None,
    to_compose: ToCompose = False,
) -> None:
    """Remove this folder's project, or some of its services.

    Services that depend on the named ones go too. Volumes and revisions stay unless you add `-v`.
    The command asks before it deletes data, and if you have not deployed the stack from this
    folder. It refuses a stack that you deployed from another folder.

    Example: `meshswarm down`, `meshswarm down -v -p shop`, `meshswarm down --to-compose`
    """
    if to_compose and (volumes or services):
        raise typer.BadParameter("--to-compose needs the whole project, with its volumes")
    options, folder = options_of(ctx, output), folder_of(project)
    view = ask(
        options, lambda client: client.read(*TABLES, Table.STACKS, Table.OWNERS, *git.TABLES)
    )
    refuse_removal(view, folder.stack)
    if to_compose:
        folder.is_source(view)
        _return_to_compose(options, folder.stack, project, timeout, grace, yes=yes)
        return
    stack, names = folder.stack, [service.spec.name for service in view.services_of(folder.stack)]
    finding = partial(volumes_to_delete, view=view, stack=stack, tell=say_notice)
    is_preview = preview_named(view, stack) is not None  # the leader deletes its volumes
    doomed = ask(options, finding) if volumes and not is_preview else []
    if services:
        meant = [_meant(view, stack, name) for name in services]
        names = with_dependents(view, stack, [name for name in meant if name in names])
        doomed = volumes_only_of(view, {*meant, *names}, doomed)
    what = listed(names or services) if services else f"stack {stack}"
    if not is_preview and (danger := _danger(view, folder, names, doomed)):
        confirm(danger, f"Remove {what}?", yes=yes)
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
    _tell_of_renewal(view, () if volumes or is_preview else names)
    was_there = names if services else stack in view.stacks or is_preview
    say(
        f"{what} removed"
        if was_there
        else f"{what} {'do' if (services or [])[1:] else 'does'} not run"
    )


def _danger(view: View, folder: ProjectFolder, names: Sequence[str], doomed: Volumes) -> str:
    """Return what the user must agree to; "" if the removal does no harm."""
    is_mixed = any(is_earlier(node, WITH_SAFE_DEFAULTS) for node in view.nodes.values())
    dangers = [unnamed_loss(view, names)] if is_mixed else []
    if (folder.stack in view.stacks or doomed) and not folder.is_source(view):
        runs = f", and runs {listed(names)}" if names else ""
        dangers.append(f"stack {folder.stack} was not deployed from this folder{runs}")
    if doomed:
        places = ", ".join(f"{item.id} on {node.name}" for node, item in doomed)
        dangers.append(f"this deletes the data in {places}, with any standby copies and snapshots")
    return "; ".join(filter(None, dangers))


def _tell_of_renewal(view: View, names: Sequence[str]) -> None:
    specs = (view.find_service(name).spec for name in names)
    if kept := [volume for spec in specs for volume in volumes_with_data(view, spec)]:
        say(f"note: as in Compose, the next `up` renews unnamed volumes; {way_to_reuse(kept)}")


def _return_to_compose(
    options: Options, stack: str, name: str | None, wait_s: float, grace: float | None, *, yes: bool
) -> None:
    project = find_project(name=name)
    view, way = ask(options, lambda client: plan_return(client, stack, project))
    if way is None:
        say(f"stack {stack} does not run, and its revisions name no data that the cluster has")
        return
    node = way.node.name
    for line in way.lines(view):
        say_wrapped(line)
    danger = f"stack {stack} is removed, and the app is down until you start Compose on {node}"
    confirm(danger, "Return it to Compose?", yes=yes)
    give_grace(options, [service.spec.name for service in view.services_of(stack)], grace)
    goes_on = f"before you start Compose, repeat `{COMMAND}`"
    act(options, partial(return_to_compose, way=way, wait_s=wait_s), goes_on=goes_on)
    say(f"stack {stack} removed; run `docker compose up -d` in the project's folder on {node}")


def _meant(view: View, stack: str, name: str) -> str:
    """Return the full name of a service that the stack or this folder's file has."""
    deployed = {service.spec.name for service in view.services_of(stack)}
    if found := deployed & {name, f"{stack}_{name}"}:
        return max(found, key=len)
    (full,) = selected(load_with(find_project(name=stack), [name]).spec, [name], with_needed=False)
    if full in view.job_ids:
        raise Conflict(f"{full} is a job, not a service", hint=f"meshswarm job rm {full}")
    return full
