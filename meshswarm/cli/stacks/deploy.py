"""`meshswarm deploy`: deploy a Compose file as a stack, and wait until it runs."""

from functools import partial
from typing import Annotated

import typer

from meshswarm.actions.stacks.deploy import deploy as deploy_stack
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.project import find_project, load
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.stacks.ending import refusals_reported, reported
from meshswarm.cli.stacks.project import (
    BuildOn,
    Conflicts,
    EnvFiles,
    File,
    Files,
    Message,
    Name,
    Profiles,
    Rebuild,
    Rehearse,
    ResolveImage,
    RollbackOnFailure,
    WithRegistryAuth,
    rebuild_of,
)
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import (
    WAIT_S,
    AcceptDatabase,
    Format,
    Options,
    Output,
    Timeout,
    options_of,
)
from meshswarm.cli.terminal.output import show_document
from meshswarm.compose.load import Loaded
from meshswarm.errors import NotFound, Unavailable
from meshswarm.formats.wording import count
from meshswarm.model.resolve import Resolve
from meshswarm.model.volume import OnConflict
from meshswarm.reports.plain import plain
lazy from meshswarm.actions.stacks.dry_run import Planned
lazy from meshswarm.actions.stacks.dry_run import dry_run as try_out

Replace = Annotated[
    bool,
    typer.Option(
        "--replace",
        help="Remove another project that has the same name, and deploy this one in its place.",
    ),
]
DetachDeploy = Annotated[
    bool,
    typer.Option(
        "--detach",
        "-d",
        help="Do not wait for the rollout. A stack that exists still waits for its new images.",
    ),
]
NoSnapshot = Annotated[
    bool,
    typer.Option("--no-snapshot", help="Take no snapshot of volumes with a standby beforehand."),
]
DryRun = Annotated[
    bool,
    typer.Option(
        "--dry-run",
        help="Print what would change, or with -o yaml the whole stack. Change nothing.",
    ),
]


def deploy(
    ctx: typer.Context,
    file: File = None,
    files: Files = None,
    name: Name = None,
    profiles: Profiles = None,
    env_files: EnvFiles = None,
    replace: Replace = False,
    resolve: ResolveImage = Resolve.STATELESS,
    with_logins: WithRegistryAuth = False,
    build: Rebuild = None,
    build_on: BuildOn = None,
    detach: DetachDeploy = False,
    timeout: Timeout = WAIT_S,
    dry_run: DryRun = False,
    output: Output = None,
    message: Message = "",
    rollback_on_failure: RollbackOnFailure = None,
    no_snapshot: NoSnapshot = False,
    accepts_database_changes: AcceptDatabase = False,
    on_conflict: Conflicts = OnConflict.REFUSE,
    rehearse: Rehearse = None,
) -> None:
    """Deploy a Compose file, and wait until its services run.

    The command waits until all services run and are healthy. Deploy a changed file again to update
    the services that differ and to remove those that are no longer in the file. Other services are
    not touched, except that their failed tasks restart without further delay. If the file does not
    set `replicas`, the number that `service scale` has set stays. The exit code is 9 if the new
    version failed and was rolled back.

    Example: `meshswarm deploy --build`, `meshswarm deploy -f compose.yml -f live.yml -p shop`
    """
    options, rebuild = options_of(ctx, output), rebuild_of(build, build_on)
    with refusals_reported(options, is_deploy=not dry_run):
        project = find_project(file, files, name, profiles, env_files)
        loaded = load(project, options.on_notice)
    choices = Choices(
        project=project,
        replace=replace,
        resolve=resolve,
        rebuild=rebuild,
        build_on=build_on,
        with_logins=with_logins,
        message=message,
        rollback_on_failure=rollback_on_failure,
        with_snapshots=not no_snapshot,
        accepts_database_changes=accepts_database_changes,
        on_conflict=on_conflict,
        rehearses=rehearse,
    )
    if dry_run:
        show_changes(options, loaded, choices)
    else:
        carry_out(options, loaded, choices, None if detach else timeout)


def carry_out(options: Options, loaded: Loaded, choices: Choices, wait_s: float | None) -> None:
    """Deploy the stack, and print its progress and its end."""
    with reported(options, loaded) as tell:
        ask(
            options, partial(deploy_stack, loaded=loaded, choices=choices, wait_s=wait_s, tell=tell)
        )


def show_changes(options: Options, loaded: Loaded, choices: Choices) -> None:
    """Print what a deploy would change, or for programs the whole stack.

    Without a cluster, print what the file describes.
    """
    if choices.rehearses:
        raise typer.BadParameter("--dry-run runs nothing; use `meshswarm plan --rehearse`")
    if options.wants_document:
        show_document(options, plain(loaded.spec))
        return
    try:
        plan = ask(options, lambda client: try_out(client, loaded, choices, tell=options.on_notice))
    except (NotFound, Unavailable) as error:
        if isinstance(error, NotFound) and options.context is not None:
            raise
        say(f"warning: the file is not compared with a cluster: {error.message}")
        services = loaded.spec.services
        plan = Planned(
            changes={service.name: count(service.replicas, "replica") for service in services}
        )
    if plan.refused is not None:
        raise plan.refused
    for line in plan.changes if options.format is Format.NAME else plan.lines():
        print(line)
