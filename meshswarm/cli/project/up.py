"""`meshswarm up|build|pull`: deploy a project or some of its services, and get their images."""

from collections.abc import Sequence
from typing import Annotated

import typer
from attrs import evolve

from meshswarm.actions.events import warn
from meshswarm.actions.stacks import deploy as deploying
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.project import find_project, load
from meshswarm.actions.stacks.selection import part_of, selected
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.logs.stream import print_logs, request_of
from meshswarm.cli.project.choice import SomeServices
from meshswarm.cli.stacks.deploy import DryRun, NoSnapshot, Replace, carry_out, show_changes
from meshswarm.cli.stacks.ending import refusals_reported
from meshswarm.cli.stacks.project import (
    BuildOn,
    EnvFiles,
    Files,
    Message,
    Name,
    Profiles,
    Rebuild,
    ResolveImage,
    RollbackOnFailure,
    WithRegistryAuth,
    rebuild_of,
)
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import WAIT_S, Format, Options, Output, Timeout, options_of
from meshswarm.cli.terminal.progress import printing
from meshswarm.compose.convert.profiles import ALL
from meshswarm.compose.load import Loaded
from meshswarm.compose.project import Project
from meshswarm.model.resolve import Resolve

EARLIER_LINES = 100
"""How many earlier lines of each task `up` prints before it follows the logs."""


NoLogs = Annotated[
    bool,
    typer.Option("--detach", "--wait", "-d", help="Return once the services run; show no logs."),
]
NoWait = Annotated[bool, typer.Option("--no-wait", help="Return before the services run.")]
NoDeps = Annotated[
    bool, typer.Option("--no-deps", help="Leave out the services that these depend on.")
]
RemoveOrphans = Annotated[
    bool,
    typer.Option(
        "--remove-orphans",
        help="Remove the services that are not in the file, or whose profile is not chosen.",
    ),
]


def up(
    ctx: typer.Context,
    services: SomeServices = None,
    detach: NoLogs = False,
    files: Files = None,
    name: Name = None,
    profiles: Profiles = None,
    env_files: EnvFiles = None,
    build: Rebuild = None,
    build_on: BuildOn = None,
    no_deps: NoDeps = False,
    remove_orphans: RemoveOrphans = False,
    replace: Replace = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
    resolve: ResolveImage = Resolve.ALWAYS,
    with_logins: WithRegistryAuth = False,
    no_wait: NoWait = False,
    dry_run: DryRun = False,
    message: Message = "",
    rollback_on_failure: RollbackOnFailure = None,
    no_snapshot: NoSnapshot = False,
) -> None:
    """Deploy this folder's project, and follow its logs.

    Stopped and ended services start again. If you name services, only these and their dependencies
    change. Ctrl-C ends the logs, and the services keep running. The exit code is 9 if the new
    version failed and was rolled back.

    Example: `meshswarm up -d`, `meshswarm up -d --build web`
    """
    options, rebuild = options_of(ctx, output), rebuild_of(build, build_on)
    if services and (remove_orphans or replace):
        raise typer.BadParameter("--remove-orphans and --replace need the whole project")
    with refusals_reported(options, is_deploy=not dry_run):
        project = find_project(None, files, name, profiles, env_files)
        loaded, only = _load(options, project, services or (), with_needed=not no_deps)
    choices = Choices(
        project=project,
        only=only,
        keeps_orphans=not (remove_orphans or replace),
        starts_ended=True,
        replace=replace,
        rebuild=rebuild,
        build_on=build_on,
        resolve=resolve,
        with_logins=with_logins,
        message=message,
        rollback_on_failure=rollback_on_failure,
        with_snapshots=not no_snapshot,
    )
    if dry_run:
        show_changes(options, loaded, choices)
        return
    carry_out(options, loaded, choices, None if no_wait else timeout)
    names = [one.name for one in part_of(loaded.spec, only).services]
    if names and not (detach or no_wait) and options.format in (Format.TABLE, Format.WIDE):
        say("following the logs; after Ctrl-C the services keep running")
        request = request_of(names, True, EARLIER_LINES, None, None, False)
        ask(options, lambda client: print_logs(client, options, request))


def build(
    ctx: typer.Context,
    services: SomeServices = None,
    files: Files = None,
    name: Name = None,
    profiles: Profiles = None,
    env_files: EnvFiles = None,
    build_on: Annotated[
        str | None, typer.Option(metavar="NODE", help="Build with the Docker engine of this node.")
    ] = None,
    no_cache: Annotated[
        bool, typer.Option("--no-cache", help="Run every step of the Dockerfiles again.")
    ] = False,
    output: Output = None,
) -> None:
    """Build a project's images for its next deploy.

    Example: `meshswarm build web`
    """
    options, project = options_of(ctx, output), find_project(None, files, name, profiles, env_files)
    loaded, only = _load(options, project, services or ())
    if no_cache:
        builds = (evolve(one, recipe=evolve(one.recipe, no_cache=True)) for one in loaded.builds)
        loaded = evolve(loaded, builds=tuple(builds))
    choices = Choices(project=project, only=only, build_on=build_on)
    with printing(options) as tell:
        ask(options, lambda client: deploying.build(client, loaded, choices, tell=tell))


def pull(
    ctx: typer.Context,
    services: SomeServices = None,
    files: Files = None,
    name: Name = None,
    profiles: Profiles = None,
    env_files: EnvFiles = None,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Pull a project's images for its next deploy.

    The nodes that run a service pull its image. For a new service, one suitable node does.

    Example: `meshswarm pull`
    """
    options, project = options_of(ctx, output), find_project(None, files, name, profiles, env_files)
    loaded, only = _load(options, project, services or ())
    with printing(options) as tell:
        ask(options, lambda client: deploying.pull(client, loaded, only, timeout, tell=tell))


def _load(
    options: Options, project: Project, names: Sequence[str], *, with_needed: bool = False
) -> tuple[Loaded, frozenset[str]]:
    """Return the project and the chosen services. A named service needs no `--profile`."""
    loaded = load(project)
    if loaded.left_out & {*names, *(f"{loaded.spec.name}_{name}" for name in names)}:
        loaded = load(evolve(project, profiles=(ALL,)))
    warn(options.on_notice, loaded.warnings)
    return loaded, selected(loaded.spec, names, with_needed=with_needed)
