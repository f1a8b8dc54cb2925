"""`meshswarm job`: run jobs by hand or on a schedule, and show how their runs went."""

from functools import cache, partial
from typing import Annotated

import typer

from meshswarm.actions import jobs as actions
from meshswarm.actions.jobs import TABLES, run_of
from meshswarm.actions.services.names import find_job
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.jobs import rows as job_rows
from meshswarm.cli.logs.stream import (
    LogFollow,
    LogGrep,
    LogSince,
    LogTail,
    LogTimestamps,
    LogUntil,
    print_logs,
    request_of,
)
from meshswarm.cli.project.choice import note_guess
from meshswarm.cli.terminal.arguments import JobName, JobNames, JobsOrRuns
from meshswarm.cli.terminal.listing import Filters, Watch, list_command, show_list
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import WAIT_S, Detach, Output, Stale, Timeout, options_of
from meshswarm.cli.terminal.output import Listing, show_document
from meshswarm.cli.terminal.progress import act
from meshswarm.client import Client
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.view import View

app = typer.Typer(
    no_args_is_help=True, help="List, run and pause jobs, and show their runs and logs."
)


@app.command("ls")
@list_command(*TABLES)
async def ls(_: Client, view: View) -> Listing:
    """List the jobs, their last runs and their next scheduled times.

    Example: `meshswarm job ls --filter state=running -o json`
    """
    return job_rows.jobs(view, now_ms())


@app.command("run")
def run(
    ctx: typer.Context,
    job: JobName,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Run a job now, and wait until it is complete.

    The jobs and services that the job depends on come first. The exit code is 0 if the job
    completed, and 1 if it failed.

    Example: `meshswarm job run shop_migrate`
    """
    action = partial(actions.run, job=job, wait_s=None if detach else timeout)
    goes_on = f"the run continues; `meshswarm job history {job}` shows its state"
    act(options_of(ctx, output), action, goes_on=goes_on)


@app.command("history")
def history(
    ctx: typer.Context,
    job: JobName,
    filters: Filters = None,
    watch: Watch = False,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """List the kept runs of a job, the newest first.

    Example: `meshswarm job history shop_backup --filter phase=failed`
    """
    say_once = cache(say)

    async def make(_: Client, view: View) -> Listing:
        note_guess(job, found := find_job(view, job), say_once)
        return job_rows.history(view, found, now_ms())

    show_list(options_of(ctx, output, stale=stale), TABLES, make, filters=filters, watch=watch)


@app.command("inspect")
def inspect(ctx: typer.Context, job: JobName, output: Output = None) -> None:
    """Print the details of a job: its spec, schedule and runs.

    Example: `meshswarm job inspect shop_backup -o json`
    """
    options = options_of(ctx, output)
    view = ask(options, lambda client: client.read(*TABLES))
    note_guess(job, found := find_job(view, job))
    show_document(options, job_rows.document(view, found, now_ms()))


@app.command("logs")
def logs(
    ctx: typer.Context,
    job: JobName,
    number: Annotated[
        int | None,
        typer.Option(
            "--run",
            min=1,
            metavar="N",
            help="The number of the run, as in `job history`.",
            show_default="the last one",
        ),
    ] = None,
    follow: LogFollow = False,
    tail: LogTail = None,
    since: LogSince = None,
    until: LogUntil = None,
    timestamps: LogTimestamps = False,
    stale: Stale = False,
    output: Output = None,
    grep: LogGrep = None,
) -> None:
    """Print the output of a run of a job.

    Example: `meshswarm job logs shop_backup --run 7`
    """
    options = options_of(ctx, output, stale=stale)
    view = ask(options, lambda client: client.read(*TABLES))
    note_guess(job, found := find_job(view, job))
    chosen = run_of(view, found, number)
    if view.services[chosen.service_id].spec.backup is not None:
        say(f"a backup has no tasks that write logs; its run is {chosen.phase.value}")
        if chosen.message:
            say(chosen.message)
        return
    target = view.services[chosen.service_id].spec.name
    request = request_of([target], follow, tail, since, until, timestamps, grep)
    ask(options, lambda client: print_logs(client, options, request))


@app.command("pause")
def pause(ctx: typer.Context, job: JobName, output: Output = None) -> None:
    """Suspend the schedule of a job; `job run` still works.

    A run that is in progress continues.

    Example: `meshswarm job pause shop_backup`
    """
    act(options_of(ctx, output), partial(actions.pause, job=job, is_paused=True))


@app.command("resume")
def resume(ctx: typer.Context, job: JobName, output: Output = None) -> None:
    """Resume the schedule of a job.

    Runs that were due while the job was paused are not made up for.

    Example: `meshswarm job resume shop_backup`
    """
    act(options_of(ctx, output), partial(actions.pause, job=job, is_paused=False))


@app.command("cancel")
def cancel(
    ctx: typer.Context,
    targets: JobsOrRuns,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Stop all runs of a job, or a single run.

    The command waits until the tasks are gone. A cancelled run counts as failed. If another run of
    the job waits for its turn, that run starts next. Use `job pause` to prevent further scheduled
    runs, and `meshswarm service restart RUN` to repeat a cancelled run.

    Example: `meshswarm job cancel shop_backup`
    """
    action = partial(actions.cancel, targets=targets, wait_s=None if detach else timeout)
    act(options_of(ctx, output), action, "meshswarm job ls")


@app.command("rm")
def rm(
    ctx: typer.Context,
    jobs: JobNames,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Remove jobs with all their runs.

    The command waits until the tasks of these runs are gone. The next deploy of the stack brings
    back the jobs that are still in its Compose file.

    Example: `meshswarm job rm shop_backup`
    """
    action = partial(actions.remove, jobs=jobs, wait_s=None if detach else timeout)
    act(options_of(ctx, output), action, "meshswarm job ls")
