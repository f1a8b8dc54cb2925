"""`meshswarm compose`: print a resolved project, and list the supported attributes."""

import os
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from itertools import groupby
from typing import Annotated, Any

import typer
from typer.core import TyperGroup

from meshswarm.actions.stacks.project import find_project, read
from meshswarm.cli.project.choice import folder_of
from meshswarm.cli.stacks.project import EnvFiles, File, Files, Name, Profiles
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Output, options_of
from meshswarm.cli.terminal.output import Column, Listing, show, show_document
from meshswarm.compose.attributes.notation import Attribute, Support
from meshswarm.compose.attributes.table import TABLE
from meshswarm.compose.convert.dependencies import ALL
from meshswarm.compose.diagnostics import Report
from meshswarm.compose.load import check, resolved
from meshswarm.compose.resolved.canonical import config_of, for_json
from meshswarm.errors import NotFound

_WORDS = {
    Support.APPLIED: "yes",
    Support.IGNORED: "no effect",
    Support.LATER: "not yet",
    Support.REFUSED: "no",
}


class _WithRootCommands(TyperGroup):
    """Lets `meshswarm compose up` mean `meshswarm up`."""

    def get_command(self, ctx: Any, cmd_name: str) -> Any:
        own = super().get_command(ctx, cmd_name)
        return own or ctx.find_root().command.get_command(ctx, cmd_name)


app = typer.Typer(no_args_is_help=True, cls=_WithRootCommands)


@app.callback()
def choose(
    ctx: typer.Context,
    files: Files = None,
    name: Name = None,
    profiles: Profiles = None,
    env_files: EnvFiles = None,
) -> None:
    """Resolve Compose files; list the supported attributes.

    `up`, `logs`, `exec` and the other commands work here too, for the project that these options
    choose. So `meshswarm compose` can replace `docker compose` in a script.
    """
    if name is not None:
        folder_of(name)  # refuses an empty name
    variables = {
        "COMPOSE_FILE": "\n".join(files or ()),
        "COMPOSE_PATH_SEPARATOR": "\n" if files else "",
        "COMPOSE_PROJECT_NAME": name,
        "COMPOSE_PROFILES": ",".join(profiles or ()),
        "COMPOSE_ENV_FILES": ",".join(env_files or ()),
    }
    for key, value in variables.items():
        if value:
            ctx.with_resource(_variable(key, value))


@contextmanager
def _variable(key: str, value: str) -> Iterator[None]:
    before, os.environ[key] = os.environ.get(key), value
    try:
        yield
    finally:
        del os.environ[key]
        if before is not None:
            os.environ[key] = before


@app.command("config")
def config(
    ctx: typer.Context,
    file: File = None,
    files: Files = None,
    name: Name = None,
    profiles: Profiles = None,
    env_files: EnvFiles = None,
    output: Output = None,
    services: Annotated[bool, typer.Option("--services", help="List only the services.")] = False,
    volumes: Annotated[bool, typer.Option("--volumes", help="List only the volumes.")] = False,
    images: Annotated[bool, typer.Option("--images", help="List only the images.")] = False,
    all_profiles: Annotated[
        bool, typer.Option("--profiles", help="List only the profiles.")
    ] = False,
    quiet: Annotated[bool, typer.Option("--quiet", "-q", help="Only check the files.")] = False,
) -> None:
    """Print the resolved project, as `docker compose config` does.

    Errors in the files end the command with exit code 3. A value that Compose reads, but that
    `meshswarm up` refuses, gives a warning.

    Example: `meshswarm compose config`
    """
    options = options_of(ctx, output)
    project = find_project(file, files, name, [ALL] if all_profiles else profiles, env_files)
    report = Report(project.files[0].shown, is_for_run=False)
    root, session = resolved(project, read, report)
    if root is not None:
        check(root, session, read)
    report.raise_faults()
    for warning in report.warnings:
        say(f"warning: {warning}")
    assert root is not None, "a file without a tree is an error"
    resolved_project = config_of(root, session, read)
    lists = {"services": services, "volumes": volumes, "images": images, "profiles": all_profiles}
    if quiet or any(lists.values()):
        for key in (key for key, is_asked in lists.items() if is_asked and not quiet):
            sys.stdout.writelines(f"{name}\n" for name in _names_in(resolved_project, key))
        return
    if options.format is Format.JSON:
        resolved_project = for_json(resolved_project)
    else:
        options = options_of(ctx, Format.YAML)
    show_document(options, resolved_project)


def _names_in(project: Mapping[str, Any], kind: str) -> list[str]:
    services = project.get("services", {})
    if kind == "images":
        return [
            service.get("image", f"{project['name']}-{key}") for key, service in services.items()
        ]
    if kind == "profiles":
        return sorted(
            {name for service in services.values() for name in service.get("profiles", ())}
        )
    return list(project.get(kind, ()))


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


def rows_for(key: str) -> list[dict[str, object]]:
    """Return a row for each attribute whose path contains `key`, or for all if `key` is "".

    :raises NotFound: if there is no such attribute.
    """
    found = [row for path, row in TABLE.items() if _is_meant(path, key)]
    if not found:
        raise NotFound(f"Compose has no attribute `{key}`", hint="meshswarm compose support")
    return [_row(attribute) for attribute in found]


def _is_meant(path: str, key: str) -> bool:
    """Return whether `path` is the attribute `key`, or an attribute below `key`."""
    return f".{key}." in f".{path}." or not key


def _row(attribute: Attribute) -> dict[str, object]:
    return {
        "attribute": attribute.path,
        "support": _WORDS[attribute.support],
        "meaning": attribute.summary or attribute.hint,
    }


def markdown() -> str:
    """Return the attributes as a table for each part of a file, for the manual.

    Neighbouring attributes with the same support and meaning share a row.
    """
    parts: dict[str, list[str]] = {}
    for (top, support, meaning), paths in groupby(TABLE, _part_and_cells):
        names = ", ".join(f"`{path.removeprefix(f'{top}.*.')}`" for path in paths)
        parts.setdefault(top, []).append(f"| {names} | {support} | {meaning} |")
    head = "| Attribute | Works | Meaning |\n| --- | --- | --- |"
    tables = (
        f"### {f'Under `{top}`' if top else 'The file'}\n\n{head}\n" + "\n".join(lines)
        for top, lines in parts.items()
    )
    return "\n\n".join(tables) + "\n"


def _part_and_cells(path: str) -> tuple[str, str, str]:
    top, _, below = path.partition(".*.")
    row = _row(TABLE[path])
    return top if below else "", str(row["support"]), str(row["meaning"]).replace("|", "\\|")
