"""`meshswarm compose`: print a resolved project, and list the supported attributes."""

from typing import Annotated

import typer

from meshswarm.actions.stacks.project import find_project, read
from meshswarm.cli.stacks.project import EnvFiles, File, Files, Name, Profiles
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Output, options_of
from meshswarm.cli.terminal.output import Column, Listing, show, show_document
from meshswarm.compose.attributes.reference import rows_for
from meshswarm.compose.diagnostics import Report
from meshswarm.compose.load import check, resolved
from meshswarm.compose.resolved.canonical import config_of, for_json

app = typer.Typer(
    no_args_is_help=True, help="Resolve Compose files; list the supported attributes."
)


@app.command("config")
def config(
    ctx: typer.Context,
    file: File = None,
    files: Files = None,
    name: Name = None,
    profiles: Profiles = None,
    env_files: EnvFiles = None,
    output: Output = None,
) -> None:
    """Print the resolved project, as `docker compose config` does.

    Errors in the files end the command with exit code 3. A value that Compose reads, but that
    `meshswarm deploy` refuses, gives a warning.

    Example: `meshswarm compose config`
    """
    options = options_of(ctx, output)
    project = find_project(file, files, name, profiles, env_files)
    report = Report(project.files[0].shown, is_for_run=False)
    root, session = resolved(project, read, report)
    if root is not None:
        check(root, session, read)
    report.raise_faults()
    for warning in report.warnings:
        say(f"warning: {warning}")
    assert root is not None, "a file without a tree is an error"
    resolved_project = config_of(root, session, read)
    if options.format is Format.JSON:
        resolved_project = for_json(resolved_project)
    else:
        options = options_of(ctx, Format.YAML)
    show_document(options, resolved_project)


@app.command("support")
def support(
    ctx: typer.Context,
    key: Annotated[
        str | None,
        typer.Argument(
            help="An attribute, such as healthcheck or deploy.replicas. Those below it are "
            "listed too.",
            metavar="[KEY]",
            show_default="all attributes",
        ),
    ] = None,
    output: Output = None,
) -> None:
    """List the attributes of Compose, and whether they are supported.

    Example: `meshswarm compose support healthcheck`
    """
    columns = (
        Column("ATTRIBUTE", "attribute", is_kept=True),
        Column("SUPPORT", "support", is_kept=True),
        Column("MEANING", "meaning", is_note=True),
    )
    listing = Listing(columns=columns, rows=rows_for(key or ""), name_key="attribute")
    show(options_of(ctx, output), listing)
