"""`meshswarm context`: choose the cluster that commands use, and share access to it."""

import os
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.cli.contexts.connection import now_used
from meshswarm.cli.terminal.complete import complete_context
from meshswarm.cli.terminal.listing import Filters, filtered, parse_filters
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Output, options_of
from meshswarm.cli.terminal.output import Column, Listing, Row, show, show_document
from meshswarm.cli.terminal.pasted_argument import payload_of
from meshswarm.cli.terminal.rows import effects
from meshswarm.contexts import named as named_contexts
from meshswarm.contexts.files import (
    FoundContext,
    choice,
    choose,
    current,
    dev_chosen,
    everything,
    existing,
    file_named,
)
from meshswarm.contexts.line import context_of, is_node_file, line_in, line_of
from meshswarm.contexts.named import portable
from meshswarm.errors import MeshswarmError, NotFound
from meshswarm.formats.pasted_line import CONTEXT
from meshswarm.settings import load_client_context

app = typer.Typer(no_args_is_help=True, help="Choose the cluster that commands use.")

VARIABLE = "MESHSWARM_CONTEXT"

Names = Annotated[
    list[str],
    typer.Argument(
        help="The names of the contexts.", metavar="NAME...", autocompletion=complete_context
    ),
]


@app.command("ls")
def ls(ctx: typer.Context, filters: Filters = None, output: Output = None) -> None:
    """List the client contexts, and show which one is used and why.

    Example: `meshswarm context ls`
    """
    try:
        used = _used(ctx)
    except NotFound as error:
        used = None
        if choice() is not None or dev_chosen().exists():
            say(f"warning: {error.message}")
    places = everything()
    if used is not None and used.file not in places.values():
        places[used.name] = used.file
    columns = (
        Column("NAME", "name", is_kept=True),
        Column("CURRENT", lambda row: "*" if row["current"] else "", is_kept=True),
        Column("CLUSTER", "cluster"),
        Column("CLIENT", "client"),
        Column("MANAGERS", lambda row: [each["address"] for each in _managers(row)]),
        Column("FILE", "file", is_wide=True),
        Column("NOTE", lambda row: row["error"] or row["why"], is_note=True),
    )
    listing = Listing(
        columns=columns,
        rows=[row_of(name, file, used) for name, file in places.items()],
        if_empty="there is no client context; `meshswarm context add -` adds one",
    )
    show(options_of(ctx, output), filtered(listing, parse_filters(filters)))


@app.command("use")
def use(
    context: Annotated[
        str | None,
        typer.Argument(
            help="The name of the context, or the path of its file.",
            metavar="NAME|PATH",
            show_default=False,
            autocompletion=complete_context,
        ),
    ] = None,
    auto: Annotated[
        bool,
        typer.Option(
            "--auto",
            help="Forget the choice. Commands then use the `meshswarm dev` cluster of this host, "
            "or else the user's or the system's client.toml.",
        ),
    ] = False,
) -> None:
    """Choose the cluster that commands use from now on.

    `--context` and MESHSWARM_CONTEXT name another cluster for a single command or shell.

    Example: `meshswarm context use prod`
    """
    if (context is None) is not auto:
        raise typer.BadParameter("name one context, or use --auto", param_hint="NAME|PATH")
    if context is None:
        choose(None)
    else:
        file = existing(file_named(context))
        _described(file)  # refuse a file that no command could use
        choose(context if everything().get(context) == file else str(file.absolute()))
    if os.environ.get(VARIABLE):
        say(f"{VARIABLE} is set in this shell, and comes first: {os.environ[VARIABLE]}")


@app.command("add")
def add(
    ctx: typer.Context,
    line: Annotated[
        str,
        typer.Argument(
            help="The line that `meshswarm context show --line` prints, or - to read it from "
            "standard input. It is a secret, and other users of this host can see arguments.",
            metavar="LINE|-",
        ),
    ],
    name: Annotated[
        str | None,
        typer.Option(
            "--name",
            metavar="NAME",
            help="The name of the context.",
            show_default="the name of the cluster",
        ),
    ] = None,
    use_it: Annotated[
        bool, typer.Option("--use", help="Let commands use this cluster from now on.")
    ] = False,
    output: Output = None,
) -> None:
    """Add a context from a line that another host printed.

    Commands use it at once if they knew no other cluster.

    Example: `meshswarm context add - --name prod`
    """
    context = context_of(payload_of(line, CONTEXT))
    name = name or context.cluster.name
    is_only = choice() is None and not everything()
    effect = named_contexts.add(name, context)
    if use_it or is_only:
        choose(name)
    elif choice() != name or dev_chosen().exists():
        say(f"to use it: `meshswarm context use {name}`")
    show(options_of(ctx, output), effects([(name, effect)]))


@app.command("rm")
def remove(ctx: typer.Context, names: Names, output: Output = None) -> None:
    """Remove contexts that were added, with their keys.

    The cluster still accepts the keys: others may have copies.

    Example: `meshswarm context rm old`
    """
    for name in names:
        named_contexts.remove(name)
        if choice() == name:
            choose(None)
            say(f"{name} was the current context; {now_used()}")
    show(options_of(ctx, output), effects([(name, "removed") for name in names]))


@app.command("show")
def show_(
    ctx: typer.Context,
    context: Annotated[
        str | None,
        typer.Argument(
            help="The name of the context, or the path of its file.",
            metavar="[NAME|PATH]",
            show_default="the one that commands use",
            autocompletion=complete_context,
        ),
    ] = None,
    line: Annotated[
        bool,
        typer.Option(
            "--line",
            help="Print the context with its key as one line, for `meshswarm context add` on "
            "another host. The line is a secret.",
        ),
    ] = False,
    output: Output = None,
) -> None:
    """Print a context, or the line that gives another host access.

    Example: `meshswarm context show prod --line`
    """
    shown = _used(ctx) if context is None else FoundContext(context, file_named(context))
    file = existing(shown.file)
    if line:
        whole = portable(file)
        print(line_of(whole))
        say(
            f"this line is a secret: whoever has it can use the cluster {whole.cluster.name} as "
            f"{whole.client}"
        )
        return
    _described(file)  # raises what is wrong with it
    show_document(options_of(ctx, output), row_of(shown.name, file, shown))


def row_of(name: str, file: Path, used: FoundContext | None) -> Row:
    """Return a context for programs. `used` is the context that commands use."""
    is_used = used is not None and file == used.file
    row: dict[str, object] = {
        "name": name,
        "current": is_used,
        "why": used.why if is_used and used is not None else "",
        "file": str(file),
        "cluster": None,
        "cluster_id": None,
        "client": None,
        "key_file": None,
        "managers": [],
        "error": "",
    }
    try:
        return row | _described(file)
    except MeshswarmError as error:
        return {**row, "error": error.message}


def _described(file: Path) -> dict[str, object]:
    """Return what the context in this file says. Raises `MeshswarmError` if it is not valid."""
    context = portable(file) if is_node_file(file) else line_in(file) or load_client_context(file)
    client = context.client
    return {
        "cluster": context.cluster.name,
        "cluster_id": context.cluster.id,
        "client": client if isinstance(client, str) else client.name,
        "key_file": str(file if isinstance(client, str) else client.key_file),
        "managers": [{"name": each.name, "address": each.address} for each in context.managers],
    }


def _managers(row: Row) -> list[dict[str, str]]:
    managers = row["managers"]
    assert isinstance(managers, list), "`row_of` made it"
    return managers


def _used(ctx: typer.Context) -> FoundContext:
    """Return the context that a command would use with these options.

    :raises NotFound: if there is none.
    """
    root = ctx.find_root()
    named: str | None = root.params.get("context")
    if named is None:
        return current()
    source = root.get_parameter_source("context")
    is_variable = source is not None and source.name == "ENVIRONMENT"
    why = f"named by {VARIABLE}" if is_variable else "named by `--context`"
    return FoundContext(named, file_named(named), why)
