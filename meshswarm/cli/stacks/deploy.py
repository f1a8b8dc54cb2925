"""`meshswarm deploy`: deploy a Compose file as a stack, and wait until it runs."""

from typing import TYPE_CHECKING, Annotated

import typer

from meshswarm.cli.builds.options import BuildOn, Rebuild, rebuild_of
from meshswarm.cli.registries.options import ResolveImage, WithRegistryAuth
from meshswarm.cli.stacks.project import (
    EnvFiles,
    File,
    Files,
    Name,
    Profiles,
    find_project,
    load,
    load_stack,
    removed_by,
)
from meshswarm.cli.terminal.messages import count, say
from meshswarm.cli.terminal.options import (
    WAIT_S,
    Detach,
    Format,
    Options,
    Output,
    Timeout,
    options_of,
)
from meshswarm.errors import MeshswarmError
from meshswarm.model.resolve import Resolve

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection

    from meshswarm.cli.services.wait_state import Goal
    from meshswarm.client import Client
    from meshswarm.compose.load import Loaded
    from meshswarm.model.stack import StackSpec
    from meshswarm.store.view import View


__all__ = ["deploy", "load_stack", "put_files", "put_stack", "with_images"]


Replace = Annotated[
    bool,
    typer.Option(
        "--replace",
        help="Remove another project that has the same name, and deploy this one in its place.",
    ),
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
    resolve: ResolveImage = Resolve.ALWAYS,
    with_logins: WithRegistryAuth = False,
    build: Rebuild = None,
    build_on: BuildOn = None,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    dry_run: DryRun = False,
    output: Output = None,
) -> None:
    """Deploy a Compose file, and wait until its services run.

    The command waits until all services run and are healthy. Deploy a changed file again to update
    the services that differ and to remove those that are no longer in the file. Other services are
    not touched, except that their failed tasks restart without further delay. If the file does not
    set `replicas`, the number that `service scale` has set stays. The exit code is 9 if the new
    version failed and was rolled back.

    Example: `meshswarm deploy --build`, `meshswarm deploy -f compose.yml -f live.yml -p shop`
    """
    from meshswarm.cli.contexts.connection import ask
    from meshswarm.cli.networks.network_specs import specs_of
    from meshswarm.cli.registries.deploying import take_logins
    from meshswarm.cli.stacks.deployed_files import check_project, note_project

    options, rebuild = options_of(ctx, output), rebuild_of(build, build_on)
    project = find_project(file, files, name, profiles, env_files)
    loaded = load(project)
    spec = loaded.spec
    if dry_run:
        _tell_changes(options, loaded, resolve, rebuild)
        return
    sent: list[str] = []

    async def put(client: "Client") -> None:
        if not replace:
            await check_project(client, spec, project)
        built = await with_images(client, loaded, rebuild, build_on, replace=replace)
        if with_logins:
            await take_logins(client, specs_of(spec))
        await put_stack(client, options, built, detach, timeout, replace, sent, noted, resolve)

    async def noted(client: "Client") -> None:
        await note_project(client, spec.name, project)

    try:
        ask(options, put)
    except KeyboardInterrupt:
        say(
            f"interrupted: the cluster completes the deploy; `meshswarm stack ps {spec.name}` "
            "shows how far"
            if sent
            else f"interrupted: {'no service' if loaded.builds else 'nothing'} was changed"
        )
        raise typer.Exit(130) from None


def _tell_changes(
    options: Options, loaded: "Loaded", resolve: Resolve, rebuild: bool | None
) -> None:
    """Print what a deploy would change, or for programs the whole stack.

    Without a cluster, print what the file describes.
    """
    from meshswarm.cli.builds.choice import foretell_builds
    from meshswarm.cli.contexts.connection import ask
    from meshswarm.cli.services.task_warnings import warn_of_volumes
    from meshswarm.cli.stacks.dry_run import Planned, planned
    from meshswarm.cli.terminal.output import show_document
    from meshswarm.cli.terminal.rows import plain
    from meshswarm.errors import NotFound, Unavailable

    if options.format in (Format.JSON, Format.YAML):
        show_document(options, plain(loaded.spec))
        return

    async def compare(client: "Client") -> Planned:
        await foretell_builds(client, loaded, rebuild)
        return await planned(client, loaded, resolve)

    try:
        plan = ask(options, compare)
    except (NotFound, Unavailable) as error:
        if isinstance(error, NotFound) and options.context is not None:
            raise
        say(f"warning: the file is not compared with a cluster: {error.message}")
        services = loaded.spec.services
        plan = Planned(
            changes={one.name: count(one.replicas, "replica") for one in services}, specs=services
        )
    if plan.refused is not None:
        raise plan.refused
    warn_of_volumes(plan.before, plan.specs)
    for line in plan.changes if options.format is Format.NAME else plan.lines():
        print(line)


async def with_images(
    client: "Client",
    loaded: "Loaded",
    rebuild: bool | None = None,
    node: str | None = None,
    *,
    replace: bool = False,
) -> "Loaded":
    """Return the stack after building its images: all, none, or by default the missing ones."""
    if not loaded.builds:
        if rebuild:
            say("note: nothing is built, since no service or job has `build`")
        return loaded
    from meshswarm.cli.builds.choice import wanted_builds
    from meshswarm.store.view import Table

    view = await client.read(
        Table.SERVICES, Table.JOBS, Table.RUNS, Table.NODES, Table.IMAGES, Table.MEMBERS
    )
    removed_by(view, loaded.spec, replace=replace)  # another project must keep its images
    if not (wanted := wanted_builds(view, loaded, rebuild)):
        return loaded
    from meshswarm.cli.builds.deploying import build_and_push

    return await build_and_push(client, view, loaded, wanted, node)


async def put_stack(
    client: "Client",
    options: Options,
    loaded: "Loaded",
    detach: bool,
    timeout_s: float,
    replace: bool = False,
    sent: list[str] | None = None,
    on_accepted: "Callable[[Client], Awaitable[None]] | None" = None,
    resolve: Resolve = Resolve.ALWAYS,
) -> None:
    """Propose the stack with its files, print the effects, and wait until the stack runs.

    The name of the stack is added to `sent` before the stack is proposed. `on_accepted` is awaited
    once the cluster has accepted the stack.
    """
    from meshswarm.cli.registries.deploying import resolved_stack, tell_of_digests
    from meshswarm.cli.services.carry_out import warn_of_names
    from meshswarm.cli.services.task_warnings import warn_of_volumes
    from meshswarm.cli.services.wait_state import Goal
    from meshswarm.cli.stacks.changes import replica_changes
    from meshswarm.cli.stacks.waiting_tasks import try_again
    from meshswarm.cli.terminal.output import show
    from meshswarm.cli.terminal.progress import change_accepted
    from meshswarm.cli.terminal.rows import effects
    from meshswarm.cli.volumes.volume_files import warn_of_kept_files
    from meshswarm.store.commands import PutStack
    from meshswarm.store.view import Table

    before = await client.read(
        Table.SERVICES,
        Table.JOBS,
        Table.RUNS,
        Table.NODES,
        Table.HELD_VOLUMES,
        Table.NETWORKS,
        Table.HTTP_ENTRIES,
    )
    spec = await _checked(client, before, loaded)
    _tell_removed(removed_by(before, spec, replace=replace), loaded.left_out)
    await warn_of_kept_files(client, loaded, spec.services)
    spec = await resolved_stack(client, spec, resolve)
    await put_files(client, loaded)
    if sent is not None:
        sent.append(spec.name)
    outcome = await client.propose(PutStack(spec=spec))
    if on_accepted is not None:
        await on_accepted(client)
    tell_of_digests(before, spec.services)
    for change in replica_changes(before, spec):
        say(change)
    warn_of_volumes(before, spec.services)
    show(options, effects(outcome.effects))
    unchanged = {name for name, effect in outcome.effects if effect == "unchanged"}
    await try_again(client, unchanged & {service.name for service in spec.services})
    if detach:
        with change_accepted():
            warn_of_names(await client.read(Table.SERVICES, Table.NODES, Table.NETWORKS), spec.name)
        say(f"stack {spec.name} accepted; `meshswarm stack ps {spec.name}` shows its progress")
        return
    goal = Goal(
        whole=frozenset(service.name for service in spec.services),
        gone=frozenset(name for name, effect in outcome.effects if effect == "removed"),
        specs={service.name: service.task for service in spec.services},
        is_step=True,
    )
    with change_accepted():
        await _await_stack(client, options, loaded, spec, goal, timeout_s)


async def _await_stack(
    client: "Client",
    options: Options,
    loaded: "Loaded",
    spec: "StackSpec",
    goal: "Goal",
    timeout_s: float,
) -> None:
    """Wait until the stack runs and its routes are in force, and print how the deploy ended."""
    from meshswarm.cli.entry.deploying import confirm_routes
    from meshswarm.cli.services.carry_out import warn_of_names, warn_of_ports
    from meshswarm.cli.services.task_warnings import warn_of_running
    from meshswarm.cli.terminal.progress import TABLES, wait
    from meshswarm.store.view import Table

    known: list[str] = []
    if any(service.task.ports for service in spec.services):
        known = warn_of_ports(await client.read(Table.SERVICES), spec.services)
    try:
        await wait(client, options, goal, timeout_s)
    except MeshswarmError:
        warn_of_names(await client.read(*TABLES), spec.name, known)  # this may be the cause
        raise
    view = await client.read(*TABLES)
    _tell_end(view, spec, loaded.without_replicas)
    warn_of_names(view, spec.name, known)
    warn_of_running(view, [service.name for service in spec.services])
    await confirm_routes(client, view, spec)


def _tell_removed(removed: list[str], left_out: "Collection[str]") -> None:
    """Print which services and jobs the deploy removes, and why."""
    if gone := [name for name in removed if name not in left_out]:
        say(f"removing what is no longer in the file: {', '.join(gone)}")
    if unchosen := [name for name in removed if name in left_out]:
        say(f"removing services whose profile is not chosen with --profile: {', '.join(unchosen)}")


def _tell_end(view: "View", spec: "StackSpec", without_replicas: "Collection[str]") -> None:
    """Print how the deploy ended: what runs, has completed or is paused after its step."""
    from meshswarm.cli.stacks.changes import completed

    resting = [
        f"{service.spec.name} is paused after its step: {rollout.well} of {service.spec.replicas} "
        f"tasks have revision {rollout.revision}; `meshswarm service resume {service.spec.name}` "
        "continues"
        for service in view.services_of(spec.name)
        if (rollout := view.rollouts.get(service.id)) is not None and rollout.phase.is_paused
    ]
    over = completed(view, spec.name)
    ended = f"; {', '.join(over)} {'has' if len(over) == 1 else 'have'} completed" if over else ""
    say("\n".join(resting) or f"stack {spec.name} runs as the file says{ended}")
    for service in spec.services:
        if service.replicas == 0 and service.autoscale is not None:
            say(f"{service.name} is idle at 0 replicas; autoscaling starts it when it is needed")
        elif service.replicas == 0 and service.name in without_replicas:
            say(f"{service.name} keeps 0 replicas, as `service scale` has set them")


async def _checked(client: "Client", before: "View", loaded: "Loaded") -> "StackSpec":
    """Return the stack to propose, unless a volume or network cannot be as the file says.

    The cluster's tasks are only read if that is possible.
    """
    from meshswarm.cli.entry.deploying import check_routes
    from meshswarm.cli.networks.network_changes import needs_check, refuse_stuck
    from meshswarm.cli.networks.network_specs import specs_of, upgrade_notes
    from meshswarm.cli.stacks.changes import with_kept_replicas
    from meshswarm.cli.terminal.progress import TABLES
    from meshswarm.cli.volumes.volume_changes import changes_held_volumes, refuse_changed_volumes

    for note in upgrade_notes(before, specs_of(loaded.spec)):
        say(f"note: {note}")
    spec = with_kept_replicas(before, loaded)
    check_routes(before, spec)
    if changes_held_volumes(before, spec.services, spec.jobs):
        refuse_changed_volumes(await client.read(*TABLES), spec.services, spec.jobs)
    if needs_check(before, spec):
        refuse_stuck(await client.read(*TABLES), spec)
    return spec


async def put_files(client: "Client", loaded: "Loaded") -> None:
    """Store the content of the stack's own configs and secrets. Services get it with the stack.

    :raises Conflict: if a config or secret with this name exists and does not belong to the stack.
    """
    from meshswarm.cli.configs.config_and_secret import OWNER_LABEL, put, row_of
    from meshswarm.cli.stacks.project_files import in_words
    from meshswarm.errors import Conflict

    stack = loaded.spec.name
    for file in loaded.files:
        present = await row_of(client, file.kind, file.name)
        if present is not None and present.labels.get(OWNER_LABEL) != stack:
            raise Conflict(
                f"{file.kind.value} {file.name} exists, and does not belong to stack {stack}",
                hint="use it with `external: true`, or give yours another `name`",
            )
        labels = {**file.labels, OWNER_LABEL: stack}
        version = 0 if present is None else present.version
        command = await put(client, file.kind, file.name, file.data, labels, version)
        await client.propose(command)
    if loaded.taken:
        say(f"sent files of the project: {in_words(loaded.taken)}")
