"""`meshswarm service`: list, change, scale and remove services, and show their logs."""

from functools import cache, partial
from typing import Annotated

import typer
from attrs import evolve

from meshswarm.actions.services.names import full_name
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
from meshswarm.cli.project.choice import note_guess, resolved
from meshswarm.cli.tasks.ps import Every, show_tasks
from meshswarm.cli.terminal import rows
from meshswarm.cli.terminal.arguments import Service, Services
from meshswarm.cli.terminal.complete import complete_service, complete_task
from meshswarm.cli.terminal.key_value_options import split_count
from meshswarm.cli.terminal.listing import Filters, Watch, list_command
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import WAIT_S, Detach, Output, Stale, Timeout, options_of
from meshswarm.cli.terminal.output import Listing, show_document
from meshswarm.client import Client
from meshswarm.model.task import Task
from meshswarm.store.view import Table, View
lazy from meshswarm.actions.services import verbs
lazy from meshswarm.actions.waiting.wait import TABLES
lazy from meshswarm.cli.terminal.progress import act

app = typer.Typer(no_args_is_help=True, help="List, update, scale and remove services.")


@app.command("ls")
@list_command(Table.NODES, Table.SERVICES, Table.TASKS, Table.ROLLOUTS, Table.RUNS)
async def ls(_: Client, view: View) -> Listing:
    """List the services and the number of their running replicas.

    Example: `meshswarm service ls --filter stack=shop -o json`
    """
    return rows.services(view)


@app.command("ps")
def ps(
    ctx: typer.Context,
    service: Service,
    every: Every = None,
    filters: Filters = None,
    watch: Watch = False,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """List the tasks of a service; `--all` adds ended tasks.

    Example: `meshswarm service ps shop_web --filter state=failed -o wide`
    """
    say_once = cache(say)

    def choose(view: View) -> list[Task]:
        note_guess(service, found := view.find_service(full_name(view, service)), say_once)
        return view.tasks_of(found.id)

    options = options_of(ctx, output, stale=stale)
    show_tasks(
        options,
        choose,
        every,
        filters,
        watch=watch,
        services=lambda view: [view.find_service(full_name(view, service))],
    )


@app.command("inspect")
def inspect(ctx: typer.Context, service: Service, output: Output = None) -> None:
    """Print the details of a service.

    Example: `meshswarm service inspect shop_web -o json`
    """
    options = options_of(ctx, output)
    view = ask(options, lambda client: client.read(*TABLES, Table.STACKS))
    note_guess(service, found := view.find_service(full_name(view, service)))
    show_document(options, rows.service_document(view, found))


@app.command("logs")
def logs(
    ctx: typer.Context,
    targets: Annotated[
        list[str],
        typer.Argument(
            help="The names of services, SERVICE.SLOT, or the ids of tasks.",
            metavar="SERVICE|TASK...",
            autocompletion=complete_task,
        ),
    ],
    follow: LogFollow = False,
    tail: LogTail = None,
    since: LogSince = None,
    until: LogUntil = None,
    timestamps: LogTimestamps = False,
    stale: Stale = False,
    output: Output = None,
    grep: LogGrep = None,
    around: LogAround = 0,
) -> None:
    """Print the output of tasks on all nodes, in the order of time.

    If the log of a task cannot be read, a warning on stderr says why, and the others are printed.

    Example: `meshswarm service logs shop_web -f --tail 20 --since 10m`
    """
    options = options_of(ctx, output, stale=stale)
    request = request_of(targets, follow, tail, since, until, timestamps, grep, around)
    request = evolve(request, targets=resolved(options, *targets))
    ask(options, lambda client: print_logs(client, options, request))


defer(app, "events", "meshswarm.cli.events:service_events")


@app.command("scale")
def scale(
    ctx: typer.Context,
    counts: Annotated[
        list[str],
        typer.Argument(
            help="The names of services, each with its new number of replicas.",
            metavar="SERVICE=N...",
            autocompletion=complete_service,
        ),
    ],
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Change the number of replicas, and wait until they run.

    Example: `meshswarm service scale shop_web=5 shop_api=2`, `meshswarm scale web=3`
    """
    wanted = [split_count(text, "SERVICE=N", "SERVICE=N") for text in counts]
    names = resolved(options_of(ctx), *(name for name, _ in wanted))
    wanted = [(name, count) for name, (_, count) in zip(names, wanted, strict=True)]
    wait_s = None if detach else timeout
    act(options_of(ctx, output), partial(verbs.scale, counts=wanted, wait_s=wait_s))


defer(app, "autoscale", "meshswarm.cli.autoscale.command:autoscale")
for verb in ("update", "rollback", "pause", "resume", "restart"):
    defer(app, verb, f"meshswarm.cli.services.update.update_command:{verb}")


@app.command("rm")
def rm(
    ctx: typer.Context,
    services: Services,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Remove services, and wait until their tasks are gone.

    Example: `meshswarm service rm shop_web`
    """
    wait_s = None if detach else timeout
    services = resolved(options_of(ctx), *services)
    act(options_of(ctx, output), partial(verbs.remove, names=services, wait_s=wait_s))
