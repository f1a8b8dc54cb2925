"""`meshswarm logs`: print the output of services, tasks, stacks and jobs."""

from typing import Annotated

import typer
from attrs import evolve

from meshswarm.actions.logs.choice import services_of, services_with_logs
from meshswarm.actions.logs.kept import find_kept_logs
from meshswarm.actions.logs.read import TABLES
from meshswarm.actions.services.names import full_name
from meshswarm.actions.stacks.folder import ProjectFolder
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.logs.stream import (
    LogFollow,
    LogGrep,
    LogSince,
    LogTail,
    LogTimestamps,
    LogUntil,
    NoColor,
    NoPrefix,
    print_logs,
    request_of,
)
from meshswarm.cli.project.choice import folder_of, stack_of
from meshswarm.cli.terminal.complete import complete_log
from meshswarm.cli.terminal.options import Output, Stale, When, options_of
from meshswarm.client import Client
from meshswarm.errors import NotFound
from meshswarm.mesh.peers import Lane
from meshswarm.store.view import Table, View


def logs(
    ctx: typer.Context,
    targets: Annotated[
        list[str] | None,
        typer.Argument(
            help="The names of services, stacks or jobs, or SERVICE.SLOT, or the ids of tasks. "
            "Of a job the output of the last run is printed.",
            metavar="[SERVICE|TASK|STACK|JOB]...",
            show_default="this folder's project",
            autocompletion=complete_log,
        ),
    ] = None,
    follow: LogFollow = False,
    tail: LogTail = None,
    since: LogSince = None,
    until: LogUntil = None,
    timestamps: LogTimestamps = False,
    output: Output = None,
    grep: LogGrep = None,
    stale: Stale = False,
    no_color: NoColor = False,
    no_prefix: NoPrefix = False,
) -> None:
    """Print the output of tasks on all nodes, in the order of time.

    Example: `meshswarm logs shop -f --tail 20`, `meshswarm logs -f web`
    """
    options, folder = options_of(ctx, output, stale=stale), None if targets else folder_of()
    options = evolve(options, color=When.NEVER) if no_color else options

    async def run(client: Client) -> None:
        client.dial(Lane.BULK)
        view = await client.read(*TABLES, Table.STACKS, Table.JOBS, Table.RUNS)
        meant = [await _meant(client, view, target) for target in targets or ()]
        names = [name for target in meant for name in services_of(view, target)]
        stacks = [name for name in meant if name in view.stacks and name not in view.service_ids]
        if folder is not None:
            stack = await _stack_of(client, view, folder)
            stacks = [stack] if stack in view.stacks else []
            names = services_with_logs(view, stack) if stacks else [stack]
        request = request_of(names, follow, tail, since, until, timestamps, grep)
        request = evolve(request, stacks=stacks, has_prefix=not no_prefix)
        await print_logs(client, options, request, view)

    ask(options, run)


async def _meant(client: Client, view: View, text: str) -> str:
    """Return the full name, also of a removed service whose logs the nodes keep."""
    try:
        return text if text in view.stacks else full_name(view, text)
    except NotFound as error:
        names = (text, f"{folder_of().stack}_{text}")
        kept = await find_kept_logs(client, view, names)
        for name in names:
            if kept.knows(name):
                return name
        raise kept.explained(error) from None


async def _stack_of(client: Client, view: View, folder: ProjectFolder) -> str:
    """Return the folder's stack, also a removed one whose logs the nodes keep."""
    try:
        return stack_of(view, folder)
    except NotFound as error:
        if (kept := await find_kept_logs(client, view, [folder.stack])).logs:
            return folder.stack
        raise kept.explained(error) from None
