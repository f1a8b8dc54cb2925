"""The command `meshswarm`: the tree of commands, global options, errors and exit codes.

Exit codes: 0 ok, 1 failed, 2 usage, 3 the spec is invalid, 4 not authorised, 5 not found,
6 conflict, 7 unreachable or no quorum, 8 the wait timed out, 9 rolled back,
10 `plan --exit-code` found changes, 130 interrupted.
"""

# ruff: noqa: E402 - the threshold must be set before the imports
import gc

# Loaded modules are never garbage. Python's own threshold would spend a tenth of the time on them.
gc.set_threshold(50_000, 20, 100)

import os
import re
import sys
from collections.abc import Sequence
from itertools import pairwise
from typing import Annotated

import typer
from attrs import evolve
from typer.main import get_command

from meshswarm import __version__
from meshswarm.cli.contexts import connection
from meshswarm.cli.lazy import HELP_OPTIONS, lazy_group
from meshswarm.cli.terminal.messages import accept_any_text, say, say_error
from meshswarm.cli.terminal.options import Connect, Format, Options, Output, When, options_of
from meshswarm.cli.terminal.plain_streams import open_closed_streams, plain_streams
from meshswarm.contexts.files import file_named
from meshswarm.errors import MeshswarmError
from meshswarm.formats.generated_code import cached_methods
lazy from meshswarm.cli.suggestions import instead_of, instead_of_option
lazy from meshswarm.cli.terminal.output import show_result

COMMANDS = {
    "up": "meshswarm.cli.project.up:up",
    "down": "meshswarm.cli.project.down:down",
    "ls": "meshswarm.cli.stacks.commands:ls",
    "stop": "meshswarm.cli.project.services:stop",
    "start": "meshswarm.cli.project.services:start",
    "restart": "meshswarm.cli.project.services:restart",
    "scale": "meshswarm.cli.services.commands:scale",
    "rollback": "meshswarm.cli.project.services:rollback",
    "build": "meshswarm.cli.project.up:build",
    "pull": "meshswarm.cli.project.up:pull",
    "port": "meshswarm.cli.project.services:port",
    "stats": "meshswarm.cli.tasks.top:top",
    "status": "meshswarm.cli.cluster.summary:status",
    "deploy": "meshswarm.cli.stacks.deploy:deploy",
    "plan": "meshswarm.cli.stacks.plan:plan",
    "ps": "meshswarm.cli.tasks.ps:ps",
    "logs": "meshswarm.cli.logs:logs",
    "why": "meshswarm.cli.services.why:why",
    "rebalance": "meshswarm.cli.nodes.commands:rebalance",
    "prune": "meshswarm.cli.disks.commands:prune",
    "simulate": "meshswarm.cli.simulate.commands:simulate",
    "events": "meshswarm.cli.events:events",
    "top": "meshswarm.cli.tasks.top:top",
    "dashboard": "meshswarm.cli.dashboard:dashboard",
    "exec": "meshswarm.cli.tasks.execute:exec_",
    "run": "meshswarm.cli.tasks.execute:run",
    "port-forward": "meshswarm.cli.tasks.port_forward:port_forward",
    "cp": "meshswarm.cli.tasks.copy:cp",
    "doctor": "meshswarm.cli.doctor.command:doctor",
    "install": "meshswarm.cli.hosts.this_host:install",
    "uninstall": "meshswarm.cli.hosts.this_host:uninstall",
    "help": "meshswarm.cli.manual:help_",
    "context": "meshswarm.cli.contexts.commands:app",
    "cluster": "meshswarm.cli.cluster.commands:app",
    "node": "meshswarm.cli.nodes.commands:app",
    "client": "meshswarm.cli.clients:app",
    "stack": "meshswarm.cli.stacks.commands:app",
    "service": "meshswarm.cli.services.commands:app",
    "job": "meshswarm.cli.jobs:app",
    "journal": "meshswarm.cli.cluster.journal:app",
    "compose": "meshswarm.cli.stacks.compose:app",
    "config": "meshswarm.cli.configs.commands:app",
    "secret": "meshswarm.cli.configs.secret:app",
    "registry": "meshswarm.cli.registries:app",
    "image": "meshswarm.cli.images:app",
    "network": "meshswarm.cli.networks:app",
    "volume": "meshswarm.cli.volumes.commands:app",
    "backup": "meshswarm.cli.backup.backup_commands:app",
    "entry": "meshswarm.cli.entry.commands:app",
    "alert": "meshswarm.cli.alerts:app",
    "git": "meshswarm.cli.git.commands:app",
    "import": "meshswarm.cli.swarm_import.commands:app",
    "dev": "meshswarm.cli.dev.commands:app",
}

app = typer.Typer(
    name="meshswarm",
    cls=lazy_group(COMMANDS),
    no_args_is_help=True,
    pretty_exceptions_enable=False,  # locals may hold keys
    context_settings={"help_option_names": HELP_OPTIONS},
    rich_markup_mode=None,
)


def _print_version(is_asked: bool) -> None:
    if is_asked:
        version()
        raise typer.Exit


@app.callback()
def root(
    ctx: typer.Context,
    context: Annotated[
        str | None,
        typer.Option(
            envvar="MESHSWARM_CONTEXT",
            metavar="NAME|PATH",
            help="The cluster to use: a name that `meshswarm context ls` shows, or the path of a "
            "client context.",
            show_default="the choice of `meshswarm context use`, or else the `meshswarm dev` "
            "cluster that runs on this host, ~/.config/meshswarm/client.toml, or "
            "/etc/meshswarm/client.toml",
        ),
    ] = None,
    output: Annotated[
        Format, typer.Option("--output", "-o", help="The format of the output.")
    ] = Format.TABLE,
    color: Annotated[
        When,
        typer.Option(
            help="When to use colours. `auto` uses them on a terminal, unless NO_COLOR is set."
        ),
    ] = When.AUTO,
    show_version: Annotated[
        bool,
        typer.Option(
            "--version", help="Print the version.", is_eager=True, callback=_print_version
        ),
    ] = False,
) -> None:
    """Run the services of Compose files on a cluster of hosts.

    Try meshswarm on this host with `meshswarm dev`. To set up a cluster of several hosts, begin
    with `meshswarm cluster create`.
    """
    options = ctx.obj
    assert isinstance(options, Options), "`main` makes the options"
    file = None if context is None else file_named(context)
    ctx.obj = evolve(options, context=file, format=output, color=color)


def version() -> None:
    """Print the version as plain text."""
    print(__version__)


@app.command("version")
def version_command(ctx: typer.Context, output: Output = None) -> None:
    """Print the version.

    Example: `meshswarm version`
    """
    show_result(options_of(ctx, output), {"version": __version__}, __version__)


def main(arguments: Sequence[str] | None = None, connect: Connect = connection.connect) -> int:
    """Run one command, and return its exit code. `connect` connects to the cluster."""
    open_closed_streams()
    if os.name == "nt":
        say("error: on Windows, meshswarm needs WSL: run `wsl --install`, and install it there")
        return 1
    if sys.flags.optimize:
        say("error: python -O drops the assertions that keep data safe; run without it")
        return 2
    accept_any_text()
    try:
        with plain_streams(), cached_methods():
            result = app(
                arguments,
                prog_name="meshswarm",
                standalone_mode=False,
                obj=Options(connect=connect),
            )
        sys.stdout.flush()
    except MeshswarmError as error:
        say_error(error)
        return error.exit_code
    except typer.TyperException as error:
        return _say_usage(error, sys.argv[1:] if arguments is None else arguments)
    except KeyboardInterrupt, typer.Abort:
        return 130
    except BrokenPipeError:  # as in `meshswarm service ls | head -1`
        return _end_output()
    except SystemExit as error:
        if isinstance(error.__context__, BrokenPipeError):  # typer has caught it
            return _end_output()
        raise
    return result if isinstance(result, int) else 0


def _end_output() -> int:
    """Let the rest of the output go nowhere, since its reader has gone. Return the exit code."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
    return 1


def _say_usage(error: typer.TyperException, arguments: Sequence[str]) -> int:
    """Print the error in the command line, and the command that shows its help."""
    context = getattr(error, "ctx", None)
    path = context.command_path if context is not None else _command_of(arguments)
    message = error.format_message().replace(": Value error, ", ": ", 1)  # pydantic's prefix
    if message.startswith("Usage: "):  # the group was called without a command
        say(message)
    elif message:
        meant = _elsewhere(message, context, arguments)
        say(f"error: {message.partition(' Did you mean')[0] if meant else message}")
        say(f" hint: {meant or f'{path} --help'}")
    return error.exit_code


def _command_of(arguments: Sequence[str]) -> str:
    """Return the part of the command line that names a command."""
    path, below = "meshswarm", getattr(get_command(app), "commands", {})
    for word in arguments:
        if word in below:
            path, below = f"{path} {word}", getattr(below[word], "commands", {})
    return path


def _elsewhere(message: str, context: typer.Context | None, arguments: Sequence[str]) -> str | None:
    """Suggest the closest command or option for an unknown one."""
    if (
        re.match(r"No such option: (-f|-p|--profile|--env-file)\b", message)
        and context is not None
        and context.parent is None
    ):
        return "these options of Compose come after `compose`: meshswarm compose -f FILE up"
    path = context.command_path.split()[1:] if context else []
    verb = " ".join(path[1:] if path[1:] and path[0] == "compose" else path)
    if context is None or not message.startswith("No such command "):
        return instead_of_option(message, verb)
    group = context.command_path.partition(" ")[2]
    tree = getattr(context.find_root().command, "commands", {})
    name = message.split("'")[1]
    return instead_of(group, name, tree, dict(pairwise(arguments)).get(name, ""))
