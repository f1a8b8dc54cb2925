"""`meshswarm job`: run jobs by hand or on a schedule, and show how their runs went."""

from collections.abc import Callable
from typing import Annotated

import typer

from meshswarm.actions.checks.git import check_by_hand
from meshswarm.actions.services.names import full_name
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.jobs import rows as job_rows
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
from meshswarm.cli.terminal.arguments import JobName, JobNames, JobsOrRuns
from meshswarm.cli.terminal.listing import Filters, Watch, show_list
from meshswarm.cli.terminal.messages import say, say_notice
from meshswarm.cli.terminal.options import (
    WAIT_S,
    Detach,
    Options,
    Output,
    Stale,
    Timeout,
    options_of,
)
from meshswarm.cli.terminal.output import Listing, show, show_document
from meshswarm.cli.terminal.rows import effects
from meshswarm.client import Client
from meshswarm.errors import Conflict, NotFound
from meshswarm.model.job import Job, Run
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.commands import Command
from meshswarm.store.lookups import git
from meshswarm.store.topics.jobs import CancelRun, PauseJob, RemoveJob, ResumeJob, RunJob
from meshswarm.store.view import Table, View

app = typer.Typer(
    no_args_is_help=True, help="List, run and pause jobs, and show their runs and logs."
)


@app.command("ls")
def ls(
    ctx: typer.Context,
    filters: Filters = None,
    watch: Watch = False,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """List the jobs, their last runs and their next scheduled times.

    Example: `meshswarm job ls --filter state=running -o json`
    """

    async def make(_: Client, view: View) -> Listing:
        return job_rows.jobs(view, now_ms())

    show_list(options_of(ctx, output, stale=stale), _tables(), make, filters=filters, watch=watch)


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
    options = options_of(ctx, output)
    try:
        ask(options, lambda client: _run(client, options, job, detach, timeout))
    except KeyboardInterrupt:
        say(f"interrupted: the run continues; `meshswarm job history {job}` shows its state")
        raise typer.Exit(130) from None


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

    async def make(_: Client, view: View) -> Listing:
        return job_rows.history(view, view.find_job(full_name(view, job)), now_ms())

    show_list(options_of(ctx, output, stale=stale), _tables(), make, filters=filters, watch=watch)


@app.command("inspect")
def inspect(ctx: typer.Context, job: JobName, output: Output = None) -> None:
    """Print the details of a job: its spec, schedule and runs.

    Example: `meshswarm job inspect shop_backup -o json`
    """
    options = options_of(ctx, output)
    view = _read(options)
    show_document(options, job_rows.document(view, view.find_job(full_name(view, job)), now_ms()))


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
    view = _read(options)
    chosen = _chosen(view, view.find_job(full_name(view, job)), number)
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
    _change(
        options_of(ctx, output),
        lambda view: PauseJob(job_id=view.find_job(full_name(view, job)).id),
    )


@app.command("resume")
def resume(ctx: typer.Context, job: JobName, output: Output = None) -> None:
    """Resume the schedule of a job.

    Runs that were due while the job was paused are not made up for.

    Example: `meshswarm job resume shop_backup`
    """
    _change(
        options_of(ctx, output),
        lambda view: ResumeJob(job_id=view.find_job(full_name(view, job)).id),
    )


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

    def make(view: View) -> list[tuple[Command, set[str]]]:
        runs = [run for target in targets for run in _under_way(view, target)]
        return [
            (CancelRun(service_id=run.service_id), {view.services[run.service_id].spec.name})
            for run in runs
        ]

    _stop(options_of(ctx, output), make, detach, timeout)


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

    def make(view: View) -> list[tuple[Command, set[str]]]:
        found = [view.find_job(full_name(view, name)) for name in jobs]
        return [
            (
                RemoveJob(job_id=job.id),
                {view.services[run.service_id].spec.name for run in view.runs_of(job.id)},
            )
            for job in found
        ]

    _stop(options_of(ctx, output), make, detach, timeout)


# --- parts --------------------------------------------------------------------------------------


def _tables() -> tuple[Table, ...]:
    return (
        Table.JOBS,
        Table.RUNS,
        Table.SERVICES,
        Table.TASKS,
        Table.NODES,
        Table.BACKUP_PLANS,
        Table.STACKS,
    )


def _read(options: Options) -> View:
    return ask(options, lambda client: client.read(*_tables()))


def _change(options: Options, command: Callable[[View], Command]) -> None:
    ask(options, lambda client: _propose(client, options, command))


async def _propose(
    client: Client, options: Options, command: Callable[[View], Command]
) -> list[str]:
    """Propose the command, print its effects, and return the names of the changed objects."""
    outcome = await client.propose(
        command(await client.read(Table.JOBS, Table.SERVICES, Table.STACKS))
    )
    show(options, effects(outcome.effects))
    return [name for name, _ in outcome.effects]


async def _run(client: Client, options: Options, job: str, detach: bool, timeout_s: float) -> None:
    from meshswarm.actions.waiting.slots import Goal
    from meshswarm.cli.terminal.progress import wait

    names = await _propose(
        client, options, lambda view: RunJob(job_id=view.find_job(full_name(view, job)).id)
    )
    if detach:
        say(f"run {names[-1]} has started; `meshswarm job history {job}` shows its state")
        return
    await wait(client, options, Goal(whole=frozenset(names)), timeout_s)
    say(f"run {names[-1]} is complete")


def _stop(
    options: Options,
    make: Callable[[View], list[tuple[Command, set[str]]]],
    detach: bool,
    timeout_s: float,
) -> None:
    """Carry out commands that stop runs, and wait until the runs with the given names are gone."""

    async def work(client: Client) -> None:
        from meshswarm.actions.waiting.slots import Goal
        from meshswarm.cli.terminal.progress import wait

        view = await client.read(*_tables(), *git.TABLES)
        made = make(view)  # make all commands before proposing the first
        check_by_hand(view, (command for command, _ in made), say_notice)
        done = [one for command, _ in made for one in (await client.propose(command)).effects]
        show(options, effects(done))
        if not detach:
            gone = frozenset(name for _, names in made for name in names)
            await wait(client, options, Goal(gone=gone), timeout_s)

    try:
        ask(options, work)
    except KeyboardInterrupt:
        say("interrupted: the cluster completes the change; `meshswarm job ls` shows how far")
        raise typer.Exit(130) from None


def _under_way(view: View, target: str) -> list[Run]:
    """Return the runs of a job that are in progress, or the named run.

    :raises Conflict: if there is no such run.
    """
    service = view.service_named(target)
    run = view.runs.get(service.id) if service is not None else None
    if run is not None:
        if run.phase.is_over:
            raise Conflict(f"run {target} has ended already; its state is {run.phase.value}")
        return [run]
    job = view.find_job(full_name(view, target))
    found = [one for one in view.runs_of(job.id) if not one.phase.is_over]
    if not found:
        name = job.spec.name
        raise Conflict(f"no run of job {name} is in progress", hint=f"meshswarm job history {name}")
    return found


def _chosen(view: View, job: Job, number: int | None) -> Run:
    """Return the run with that number, or the last run."""
    runs = view.runs_of(job.id)
    found = [one for one in runs if number is None or one.number == number]
    if not found:
        which = "no run" if number is None else f"no run {number}"
        kept = ", ".join(str(one.number) for one in runs)
        raise NotFound(
            f"job {job.spec.name} has {which}",
            hint=f"the kept runs are {kept}" if kept else f"meshswarm job run {job.spec.name}",
        )
    return found[-1]
