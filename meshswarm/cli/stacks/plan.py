"""`meshswarm plan`: show what a deploy would create, change and remove."""

import sys
from functools import partial
from typing import Annotated, cast

import typer

from meshswarm.actions.stacks.deploy import rehearse_only
from meshswarm.actions.stacks.dry_run import Plan
from meshswarm.actions.stacks.dry_run import plan as plan_stack
from meshswarm.actions.stacks.prepare import Choices
from meshswarm.actions.stacks.project import find_project, load
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.stacks.project import (
    Conflicts,
    EnvFiles,
    File,
    Files,
    Name,
    Profiles,
    Rebuild,
    ResolveImage,
)
from meshswarm.cli.terminal.messages import say_wrapped
from meshswarm.cli.terminal.options import AcceptDatabase, Format, Options, Output, options_of
from meshswarm.cli.terminal.output import show_document
from meshswarm.formats.wording import count
from meshswarm.model.resolve import Resolve
from meshswarm.model.volume import OnConflict
from meshswarm.reports.plain import plain
from meshswarm.reports.verdict import verdict_row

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
    resolve: ResolveImage = Resolve.STATELESS,
    build: Rebuild = None,
    exit_code: Annotated[
        bool,
        typer.Option(
            "--exit-code", help="Exit with 10 if there are changes, and with 0 if there are none."
        ),
    ] = False,
    output: Output = None,
    accepts_database_changes: AcceptDatabase = False,
    on_conflict: Conflicts = OnConflict.REFUSE,
    rehearse: Annotated[
        bool,
        typer.Option("--rehearse", help="Also run the release on a copy of the data."),
    ] = False,
) -> None:
    """Show what the Compose file would change.

    The plan lists the values that differ, the number of tasks that are replaced, and the likely
    nodes of new tasks. It warns of services that could not reach each other by name. `up` removes
    services only with `--remove-orphans`.

    Example: `meshswarm plan`, `meshswarm plan -f compose.yml -f live.yml --exit-code`
    """
    options = options_of(ctx, output)
    project = find_project(file, files, name, profiles, env_files)
    loaded = load(project, options.on_notice)
    choices = Choices(
        project=project,
        replace=replace,
        resolve=resolve,
        rebuild=build,
        accepts_database_changes=accepts_database_changes,
        on_conflict=on_conflict,
    )
    planning = partial(plan_stack, loaded=loaded, choices=choices, tell=options.on_notice)
    planned = ask(options, planning)
    _show(options, planned)
    if rehearse:
        ask(options, partial(rehearse_only, loaded=loaded, choices=choices, tell=options.on_notice))
    if exit_code and planned.changes.services:
        raise typer.Exit(CHANGES)


def _show(options: Options, planned: Plan) -> None:
    found, verdict = planned.changes, planned.verdict
    if options.wants_document:
        document = cast("dict[str, object]", plain(found))
        show_document(options, {**document, "verdict": verdict and verdict_row(verdict)})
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
        sys.stdout.flush()  # the verdict goes to stderr, and must come last in a shared pipe
        for line in verdict.lines() if verdict else ():
            say_wrapped(line)
