"""`meshswarm logs`: print the output of services, tasks, stacks and jobs."""

from typing import Annotated

import typer

from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.logs.options import (
    LogFollow,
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
from meshswarm.store.view import Table, View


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
) -> None:
    """Print the output of tasks on all nodes, in the order of time.

    Example: `meshswarm logs shop -f --tail 20`
    """
    options = options_of(ctx, output)

    async def run(client: Client) -> None:
        view = await client.read(Table.STACKS, Table.SERVICES, Table.JOBS, Table.RUNS)
        names = [name for target in targets for name in _services_of(view, target)]
        await print_logs(client, options, request_of(names, follow, tail, since, until, timestamps))

    ask(options, run)


def _services_of(view: View, target: str) -> list[str]:
    """Return the services of a stack, or the last run of a job. Other targets stay as they are."""
    if view.service_named(target) is not None:
        return [target]
    if target in view.stacks:
        return [service.spec.name for service in view.services_of(target)]
    job = view.job_named(target)
    runs = () if job is None else view.runs_of(job.id)
    return [view.services[runs[-1].service_id].spec.name] if runs else [target]
