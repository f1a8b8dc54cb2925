"""`meshswarm logs`: print the output of services, tasks, stacks and jobs."""

from typing import Annotated

import typer

from meshswarm.actions.logs.choice import services_of
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.logs.options import (
    LogFollow,
    LogGrep,
    LogSince,
    LogTail,
    LogTimestamps,
    LogUntil,
    request_of,
)
from meshswarm.cli.logs.stream import print_logs
from meshswarm.cli.terminal.complete import complete_log
from meshswarm.cli.terminal.options import Output, options_of
from meshswarm.client import Client
from meshswarm.store.view import Table


def logs(
    ctx: typer.Context,
    targets: Annotated[
        list[str],
        typer.Argument(
            help="The names of services, stacks or jobs, or SERVICE.SLOT, or the ids of tasks. "
            "Of a job the output of the last run is printed.",
            metavar="SERVICE|TASK|STACK|JOB...",
            autocompletion=complete_log,
        ),
    ],
    follow: LogFollow = False,
    tail: LogTail = None,
    since: LogSince = None,
    until: LogUntil = None,
    timestamps: LogTimestamps = False,
    output: Output = None,
    grep: LogGrep = None,
) -> None:
    """Print the output of tasks on all nodes, in the order of time.

    Example: `meshswarm logs shop -f --tail 20`
    """
    options = options_of(ctx, output)

    async def run(client: Client) -> None:
        view = await client.read(Table.STACKS, Table.SERVICES, Table.JOBS, Table.RUNS)
        names = [name for target in targets for name in services_of(view, target)]
        await print_logs(
            client, options, request_of(names, follow, tail, since, until, timestamps, grep)
        )

    ask(options, run)
