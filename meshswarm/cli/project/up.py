"""`meshswarm up|build|pull`: deploy a project or some of its services, and get their images."""

import os
from collections.abc import Iterable, Sequence
from contextlib import nullcontext
from typing import Annotated, Literal

import typer
from attrs import evolve

from meshswarm.actions.events import Event, Level, Notice, warn
from meshswarm.actions.logs.read import LogRequest
from meshswarm.actions.stacks import deploy as deploying
from meshswarm.actions.stacks.moving_in import find_old, move_in
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.project import find_project, load_with
from meshswarm.actions.stacks.selection import part_of, scaled, selected
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.logs import NoColor, NoPrefix, print_logs
from meshswarm.cli.project.choice import SomeServices
from meshswarm.cli.stacks.deploy import DryRun, NoSnapshot, Replace, show_changes
from meshswarm.cli.stacks.ending import refusals_reported, reported
from meshswarm.cli.stacks.project import (
    BuildOn,
    Conflicts,
    EnvFiles,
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
from meshswarm.cli.terminal.key_value_options import split_count
from meshswarm.cli.terminal.messages import confirm, say
from meshswarm.cli.terminal.options import (
    WAIT_S,
    AcceptDatabase,
    Format,
    Options,
    Output,
    Timeout,
    When,
    options_of,
)
from meshswarm.cli.terminal.progress import printing
from meshswarm.client import Client
from meshswarm.compose.load import Loaded
from meshswarm.compose.project import Project
from meshswarm.features.compose_projects.decide import OldProject
from meshswarm.model.build import Recipe
from meshswarm.model.resolve import Resolve
from meshswarm.model.stack import StackSpec
from meshswarm.model.volume import OnConflict
lazy from meshswarm.actions.previews import deploying as previews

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
        help="Remove the services that are not in the file.",
    ),
]
Recreate = Annotated[
    bool, typer.Option("--force-recreate", help="Replace the tasks even if nothing has changed.")
]
Renew = Annotated[
    bool,
    typer.Option(
        "--renew-anon-volumes",
        "-V",
        help="Replace the tasks, and give them new unnamed volumes. The old data is retained.",
    ),
]
Reuse = Annotated[
    list[str] | None,
    typer.Option(
        "--reuse-volume",
        metavar="VOLUME",
        help="Replace the tasks, and return to a protected unnamed volume that `down` or -V left.",
    ),
]
Scale = Annotated[
    list[str] | None,
    typer.Option(
        "--scale", metavar="SERVICE=N", help="Run this many replicas, whatever the file says."
    ),
]
PullPolicy = Annotated[
    Literal["always", "missing", "never"] | None,
    typer.Option("--pull", help="The same as --resolve-image; `missing` means `changed`."),
]
MoveIn = Annotated[
    bool,
    typer.Option("--yes", "-y", help="Replace the containers of Docker Compose without asking."),
]
PreviewName = Annotated[
    str | None,
    typer.Option(
        "--as-preview",
        metavar="NAME",
        help="Deploy the project as this preview, with a key for a pattern such as 'pr-*'.",
    ),
]
Quiet = Annotated[bool, typer.Option("--quiet", "-q", help="Print only warnings and errors.")]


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
    resolve: ResolveImage = Resolve.STATELESS,
    with_logins: WithRegistryAuth = False,
    no_wait: NoWait = False,
    dry_run: DryRun = False,
    message: Message = "",
    rollback_on_failure: RollbackOnFailure = None,
    no_snapshot: NoSnapshot = False,
    recreate: Recreate = False,
    scale: Scale = None,
    pull: PullPolicy = None,
    yes: MoveIn = False,
    no_color: NoColor = False,
    no_prefix: NoPrefix = False,
    accepts_database_changes: AcceptDatabase = False,
    on_conflict: Conflicts = OnConflict.REFUSE,
    rehearse: Rehearse = None,
    renew: Renew = False,
    reuse: Reuse = None,
    preview: PreviewName = None,
) -> None:
    """Deploy this folder's project, and follow its logs.

    Stopped and ended services start again. If you name services, only these and their dependencies
    change. Ctrl-C ends the logs, and the services keep running. The exit code is 9 if the new
    version failed and was rolled back. If Compose runs the project on a node, `up` takes it over.

    Example: `meshswarm up -d`, `meshswarm up -d --build web`
    """
    options, rebuild = _options_of(ctx, output, no_color=no_color), rebuild_of(build, build_on)
    _refuse_part(services, removes=remove_orphans or replace, reuses=bool(reuse))
    with refusals_reported(options, is_deploy=not dry_run):
        project = find_project(None, files, name, profiles, env_files)
        project = _for_preview(options, project, preview, is_plain=not (services or dry_run))
        loaded, only = _load(options, project, services or (), scale, with_needed=not no_deps)
    loaded = _with_volumes(loaded, _named(loaded.spec, services) if renew else (), reuse or ())
    choices = evolve(
        _scope(project, only, remove_orphans=remove_orphans, replace=replace),
        rebuild=rebuild,
        build_on=build_on,
        resolve=Resolve(pull.replace("missing", "changed")) if pull else resolve,
        recreated=_named(loaded.spec, services) if recreate or reuse else (),
        with_logins=with_logins,
        message=message,
        rollback_on_failure=rollback_on_failure,
        with_snapshots=not no_snapshot,
        accepts_database_changes=accepts_database_changes,
        on_conflict=on_conflict,
        rehearses=rehearse,
    )
    if dry_run:
        return show_changes(options, loaded, choices)
    _deploy(options, loaded, choices, None if no_wait else timeout, yes=yes)
    return None if detach or no_wait else _follow(options, part_of(loaded.spec, only), no_prefix)


def _scope(
    project: Project, only: frozenset[str], *, remove_orphans: bool, replace: bool
) -> Choices:
    """Return the choices that say which services `up` starts and removes."""
    keeps = not (remove_orphans or replace)
    return Choices(
        project=project, only=only, keeps_orphans=keeps, starts_ended=True, replace=replace
    )


def _for_preview(
    options: Options, project: Project, name: str | None, *, is_plain: bool
) -> Project:
    if name is None:
        return project
    if project.name or not is_plain:
        raise typer.BadParameter("--as-preview needs the whole project, without -p and --dry-run")
    policy = ask(options, lambda client: previews.policy_for(client, name))
    return evolve(project, name=name, preview_host=policy.host_of(name))


def _options_of(ctx: typer.Context, output: Format | None, *, no_color: bool) -> Options:
    options = options_of(ctx, output)
    return evolve(options, color=When.NEVER) if no_color else options


def _refuse_part(services: Sequence[str] | None, *, removes: bool, reuses: bool) -> None:
    if services and removes:
        raise typer.BadParameter("--remove-orphans and --replace need the whole project")
    if services and reuses:  # the services around the volume must see its data too
        raise typer.BadParameter("--reuse-volume needs the whole project")


def _with_volumes(loaded: Loaded, renewed: Iterable[str], reused: Iterable[str]) -> Loaded:
    return evolve(loaded, renewed=frozenset(renewed), reused=frozenset(reused))


def _named(stack: StackSpec, names: Sequence[str] | None) -> frozenset[str]:
    """Return the full names of these services, or of all, without jobs."""
    chosen = part_of(stack, selected(stack, names or (), with_needed=False))
    return frozenset(spec.name for spec in chosen.services)


def _deploy(
    options: Options, loaded: Loaded, choices: Choices, wait_s: float | None, *, yes: bool
) -> None:
    """Deploy the stack. If Compose has the project on a node, ask, and take it over."""

    async def deploy_unless_found(client: Client) -> OldProject | None:
        if choices.project is not None and choices.project.preview_host:
            await previews.deploy_preview(client, loaded, choices, wait_s, tell)
            return None
        if (old := await find_old(client, loaded, choices, tell)) is None:
            await deploying.deploy(client, loaded, choices, wait_s=wait_s, tell=tell)
        return old

    with reported(options, loaded) as tell:
        if (old := ask(options, deploy_unless_found)) is None:
            return
        if old.needs_consent:
            outage = "; the app is down until the stack runs" if old.is_running else ""
            confirm(f"{old}{outage}", "Move it in?", yes=yes)
        else:
            say(f"note: {old}")
        ask(options, lambda client: move_in(client, old, loaded, choices, wait_s or WAIT_S, tell))


def _follow(options: Options, stack: StackSpec, no_prefix: bool) -> None:
    names = [service.name for service in stack.services]
    if names and options.format in (Format.TABLE, Format.WIDE):
        say("following the logs; after Ctrl-C the services keep running")
        request = LogRequest(
            targets=names, follow=True, tail=EARLIER_LINES, has_prefix=not no_prefix
        )
        ask(options, lambda client: print_logs(client, options, request))


def build(
    ctx: typer.Context,
    services: SomeServices = None,
    files: Files = None,
    name: Name = None,
    profiles: Profiles = None,
    env_files: EnvFiles = None,
    build_on: Annotated[
        str | None,
        typer.Option(
            metavar="NODE",
            help="Build on this node. `auto` prefers one without data. "
            "`local` builds on this host, even for another processor.",
        ),
    ] = None,
    no_cache: Annotated[
        bool, typer.Option("--no-cache", help="Run every step of the Dockerfiles again.")
    ] = False,
    output: Output = None,
    pull: Annotated[bool, typer.Option("--pull", help="Look for newer base images.")] = False,
    arguments: Annotated[
        list[str] | None,
        typer.Option(
            "--build-arg", metavar="NAME[=VALUE]", help="Set an argument of the Dockerfiles."
        ),
    ] = None,
    quiet: Quiet = False,
) -> None:
    """Build a project's images for its next deploy.

    Example: `meshswarm build web`
    """
    options, project = options_of(ctx, output), find_project(None, files, name, profiles, env_files)
    loaded, only = _load(options, project, services or ())
    given = {name: os.environ[name] for name in arguments or () if name in os.environ}
    given |= dict(argument.split("=", 1) for argument in arguments or () if "=" in argument)

    def changed(recipe: Recipe) -> Recipe:
        recipe = evolve(recipe, no_cache=recipe.no_cache or no_cache, pull=recipe.pull or pull)
        return evolve(recipe, args={**recipe.args, **given})

    loaded = evolve(
        loaded, builds=tuple(evolve(x, recipe=changed(x.recipe)) for x in loaded.builds)
    )
    choices = Choices(project=project, only=only, build_on=build_on)
    with nullcontext(_say_warning) if quiet else printing(options) as tell:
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
    quiet: Quiet = False,
) -> None:
    """Pull a project's images for its next deploy.

    The nodes that run a service pull its image. For a new service, one suitable node does. Your
    next deploy runs these images, also in services with data.

    Example: `meshswarm pull`
    """
    options, project = options_of(ctx, output), find_project(None, files, name, profiles, env_files)
    loaded, only = _load(options, project, services or ())
    with nullcontext(_say_warning) if quiet else printing(options) as tell:
        ask(options, lambda client: deploying.pull(client, loaded, only, timeout, tell=tell))


def _load(
    options: Options,
    project: Project,
    names: Sequence[str],
    scale: Sequence[str] | None = None,
    *,
    with_needed: bool = False,
) -> tuple[Loaded, frozenset[str]]:
    """Return the project and the chosen services. A named service needs no `--profile`."""
    loaded = load_with(project, names)
    warn(options.on_notice, loaded.warnings)
    loaded = scaled(loaded, [split_count(x, "SERVICE=N", "--scale") for x in scale or ()])
    return loaded, selected(loaded.spec, names, with_needed=with_needed)


def _say_warning(event: Event) -> None:
    if isinstance(event, Notice) and event.level is Level.WARNING:
        say(str(event))
