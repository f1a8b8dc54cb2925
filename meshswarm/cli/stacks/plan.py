"""`meshswarm plan`: show what a deploy would create, change and remove."""

from typing import TYPE_CHECKING, Annotated

import typer

from meshswarm.cli.builds.options import Rebuild
from meshswarm.cli.registries.options import ResolveImage
from meshswarm.cli.stacks.project import (
    EnvFiles,
    File,
    Files,
    Name,
    Profiles,
    find_project,
    load,
    removed_by,
)
from meshswarm.cli.terminal.options import Format, Output, options_of
from meshswarm.model.resolve import Resolve

if TYPE_CHECKING:
    from meshswarm.cli.stacks.dry_run import Planned
    from meshswarm.cli.stacks.stack_plan import StackPlan
    from meshswarm.client import Client
    from meshswarm.compose.load import Loaded
    from meshswarm.forecast.forecast import Forecast

CHANGES = 10
"""The exit code with `--exit-code` if a deploy would change something."""


def plan(
    ctx: typer.Context,
    file: File = None,
    files: Files = None,
    name: Name = None,
    profiles: Profiles = None,
    env_files: EnvFiles = None,
    replace: Annotated[
        bool,
        typer.Option(
            "--replace", help="Plan the removal of another project that has the same name."
        ),
    ] = False,
    resolve: ResolveImage = Resolve.ALWAYS,
    build: Rebuild = None,
    exit_code: Annotated[
        bool,
        typer.Option(
            "--exit-code", help="Exit with 10 if there are changes, and with 0 if there are none."
        ),
    ] = False,
    output: Output = None,
) -> None:
    """Show what `deploy` would change, and change nothing.

    The plan lists the values that differ, the number of tasks that are replaced, and the nodes of
    new tasks. It warns of services that could not reach each other by name.

    Example: `meshswarm plan`, `meshswarm plan -f compose.yml -f live.yml --exit-code`
    """
    from meshswarm.cli.builds.choice import foretell_builds
    from meshswarm.cli.contexts.connection import ask
    from meshswarm.cli.stacks.deployed_files import check_project
    from meshswarm.cli.terminal.messages import count
    from meshswarm.cli.terminal.output import show_document
    from meshswarm.cli.terminal.rows import plain

    options = options_of(ctx, output)
    project = find_project(file, files, name, profiles, env_files)
    loaded = load(project)

    async def planned(client: "Client") -> "StackPlan":
        if not replace:
            await check_project(client, loaded.spec, project)
        await foretell_builds(client, loaded, build)
        return await planned_stack(client, loaded, replace=replace, resolve=resolve)

    found = ask(options, planned)
    if options.format in (Format.JSON, Format.YAML):
        show_document(options, plain(found))
    elif options.format is Format.NAME:
        for service in found.services:
            print(service.name)
    else:
        for service in found.services:
            print("\n".join(service.lines()))
        if not found.services:
            print("nothing would change")
        elif found.unchanged:
            print(f"{count(found.unchanged, 'service')} unchanged")
    if exit_code and found.services:
        raise typer.Exit(CHANGES)


async def planned_stack(
    client: "Client", loaded: "Loaded", *, replace: bool, resolve: Resolve = Resolve.ALWAYS
) -> "StackPlan":
    """Return what a deploy would change in the cluster's present state, and print its warnings.

    :raises MeshswarmError: if the cluster would refuse the deploy.
    """
    return (await plan_and_forecast(client, loaded, replace=replace, resolve=resolve))[0]


async def plan_and_forecast(
    client: "Client", loaded: "Loaded", *, replace: bool, resolve: Resolve = Resolve.ALWAYS
) -> "tuple[StackPlan, Forecast | None, Planned]":
    """Return the plan, its forecast unless nothing changes, and the states before and after."""
    from meshswarm.cli.services.carry_out import warn_of_names
    from meshswarm.cli.services.task_warnings import warn_of_volumes
    from meshswarm.cli.stacks.dry_run import planned
    from meshswarm.cli.stacks.stack_plan import plan_of
    from meshswarm.cli.terminal.messages import now_ms
    from meshswarm.forecast.forecast import Question, forecast_with_view

    found = await planned(client, loaded, resolve)
    if found.refused is not None:
        raise found.refused
    if not replace:
        removed_by(found.before, loaded.spec)
    warn_of_volumes(found.before, found.specs)
    by_name, foreseen, end = {}, None, found.before
    if found.changes:
        question = Question(commands=found.commands)
        foreseen, end = forecast_with_view(found.before, question, now_ms())
        by_name = {one.name: one for one in foreseen.services}
    warn_of_names(end, loaded.spec.name)
    made = plan_of(loaded.spec.name, found.before, found.after, found.effects, by_name)
    return made, foreseen, found
