"""`meshswarm stack`: list, roll back and remove stacks, and show their tasks and logs."""

import sys
from functools import partial
from typing import Annotated

import typer

from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.lazy import defer
from meshswarm.cli.logs import (
    LogAround,
    LogFollow,
    LogGrep,
    LogSince,
    LogTail,
    LogTimestamps,
    LogUntil,
    print_logs,
    request_of,
)
from meshswarm.cli.project.choice import folder_of, stack_of
from meshswarm.cli.tasks.ps import Every, show_tasks, tasks_of_stack
from meshswarm.cli.terminal import rows
from meshswarm.cli.terminal.arguments import Stack
from meshswarm.cli.terminal.complete import complete_stack
from meshswarm.cli.terminal.listing import Filters, Watch, list_command
from meshswarm.cli.terminal.messages import confirm, say
from meshswarm.cli.terminal.options import WAIT_S, Detach, Output, Stale, Timeout, options_of
from meshswarm.cli.terminal.output import Listing
from meshswarm.client import Client
from meshswarm.model.task import Task
from meshswarm.store.lookups.names import no_stack
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.services import verbs
lazy from meshswarm.cli.terminal.progress import act

app = typer.Typer(
    no_args_is_help=True, help="List, roll back and remove stacks; show their tasks and logs."
)


@app.command("ls")
@list_command(Table.NODES, Table.STACKS, Table.SERVICES, Table.TASKS, Table.RUNS, Table.ROLLOUTS)
async def ls(_: Client, view: View) -> Listing:
    """List the stacks and the number of their running tasks.

    Example: `meshswarm stack ls -o json`, `meshswarm ls`
    """
    return rows.stacks(view)


@app.command("ps")
def ps(
    ctx: typer.Context,
    stack: Stack,
    every: Every = None,
    filters: Filters = None,
    watch: Watch = False,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """List the tasks of a stack; `--all` adds ended tasks.

    Example: `meshswarm stack ps shop --filter node=n1 -o wide`
    """

    def choose(view: View) -> list[Task]:
        return tasks_of_stack(view, stack)

    options = options_of(ctx, output, stale=stale)
    show_tasks(
        options, choose, every, filters, watch=watch, services=lambda view: view.services_of(stack)
    )


@app.command("logs")
def logs(
    ctx: typer.Context,
    stack: Stack,
    follow: LogFollow = False,
    tail: LogTail = None,
    since: LogSince = None,
    until: LogUntil = None,
    timestamps: LogTimestamps = False,
    output: Output = None,
    grep: LogGrep = None,
    around: LogAround = 0,
) -> None:
    """Print the output of a stack's tasks, in the order of time.

    Example: `meshswarm stack logs shop --since 5m`
    """
    options = options_of(ctx, output)

    async def run(client: Client) -> None:
        view = await client.read(Table.STACKS, Table.SERVICES)
        if stack not in view.stacks:
            raise no_stack(stack, view.stacks)
        names = [service.spec.name for service in view.services_of(stack)]
        request = request_of(names, follow, tail, since, until, timestamps, grep, around)
        await print_logs(client, options, request)

    ask(options, run)


for verb in ("history", "diff", "rollback"):
    defer(app, verb, f"meshswarm.cli.stacks.revisions:{verb}")


@app.command("rm")
def rm(
    ctx: typer.Context,
    stacks: Annotated[
        list[str] | None,
        typer.Argument(
            help="The names of the stacks.",
            metavar="[STACK]...",
            show_default="that of this folder, after asking",
            autocompletion=complete_stack,
        ),
    ] = None,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Remove stacks with all their services.

    The command waits until the tasks are gone.

    Example: `meshswarm stack rm shop`
    """
    if not stacks and sys.stdin.isatty():
        view = ask(options_of(ctx), lambda client: client.read(Table.STACKS))
        stacks = [stack_of(view, folder_of())]
        confirm(f"this removes stack {stacks[0]}", "Remove?", yes=False)
    if not stacks:  # an empty variable in a script must not remove the folder's stack
        raise typer.BadParameter("name a stack; `meshswarm down` removes that of this folder")
    wait_s = None if detach else timeout
    act(options_of(ctx, output), partial(verbs.remove_stacks, stacks=stacks, wait_s=wait_s))
    for name in stacks:
        say(f"stack {name} removed")
