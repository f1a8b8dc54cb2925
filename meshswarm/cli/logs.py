"""`meshswarm logs`, and the options and printing that all commands for logs share."""

import asyncio
import re
import sys
from collections.abc import Sequence
from typing import Annotated

import typer
from attrs import evolve

from meshswarm.actions.logs.choice import services_of, services_with_logs
from meshswarm.actions.logs.order import Line
from meshswarm.actions.logs.read import AROUND_MAX, TABLES, LogRequest, find_kept_logs, read_logs
from meshswarm.actions.services.names import full_name
from meshswarm.actions.stacks.folder import ProjectFolder
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.project.choice import folder_of, stack_of
from meshswarm.cli.terminal.arguments import instant_of
from meshswarm.cli.terminal.complete import complete_log
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import Format, Options, Output, Stale, When, options_of
from meshswarm.cli.terminal.output import is_terminal, show_json_line
from meshswarm.cli.terminal.plain_streams import unfiltered
from meshswarm.client import Client
from meshswarm.errors import NotFound
from meshswarm.ids import TaskId
from meshswarm.mesh.peers import Lane
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.wording import instant
from meshswarm.store.view import Table, View

COLORS = (36, 33, 32, 35, 34, 96, 93, 92, 95, 94)
"""The terminal's codes of the colours that tasks get in turn."""


async def print_logs(
    client: Client, options: Options, request: LogRequest, view: View | None = None
) -> None:
    """Print the lines. With `follow`, go on until interrupted, and include new tasks."""
    printer = _Printer(options, request)
    await read_logs(client, request, printer.deliver, lambda notice: say(str(notice)), view)


class _Printer:
    """Prints lines as text or as JSON."""

    def __init__(self, options: Options, request: LogRequest) -> None:
        self._options = options
        self._request = request
        self._colors: dict[TaskId, int] = {}
        self._width = 0
        self._has_printed = False
        self._is_colored = is_terminal(options)

    async def deliver(self, lines: Sequence[Line]) -> None:
        """Print the lines."""
        if self._request.follow:
            self._print_all(lines)
        else:  # a pager may block the output for minutes, and the connection must live meanwhile
            await asyncio.to_thread(self._print_all, lines)

    def _print_all(self, lines: Sequence[Line]) -> None:
        for line in lines:
            self._print(line)

    def _print(self, line: Line) -> None:
        if self._options.format is Format.JSON:
            show_json_line(
                {
                    "task": line.task.id,
                    "service": line.task.service_name,
                    "slot": line.task.slot,
                    "node": line.node,
                    "stream": line.stream,
                    "at": instant(line.at_ms or 0),
                    "line": line.text,
                    "kept": line.is_kept,
                    "context": line.is_context,
                }
            )
            return
        at = f"{instant(line.at_ms or 0) or '-':24} " if self._request.timestamps else ""
        label = line.label
        if self._is_colored:
            self._width = max(self._width, len(label))
            color = COLORS[self._colors.setdefault(line.task.id, len(self._colors)) % len(COLORS)]
            label = f"\x1b[{color}m{label.ljust(self._width)}\x1b[0m"
            at = f"\x1b[2m{at}\x1b[0m" if at else ""
        prefix = f"{label} {'-' if line.is_context else '|'} " if self._request.has_prefix else ""
        rule = "--\n" if line.begins_group and self._has_printed else ""
        self._has_printed = True
        print(
            f"{rule}{at}{prefix}{line.text}",
            file=unfiltered(sys.stdout),
            flush=self._request.follow,
        )


def _tail(text: str) -> int | None:
    if text != "all" and not text.isdecimal():
        raise typer.BadParameter(f"{text!r} is neither a number of lines nor `all`")
    return None if text == "all" else int(text)


LogFollow = Annotated[
    bool, typer.Option("--follow", "-f", help="Keep printing new lines as they are written.")
]
LogTail = Annotated[
    int | None,
    typer.Option(
        "--tail",
        "-n",
        parser=_tail,
        metavar="N",
        help="Print only this number of lines from the end of each task's log, or `all`.",
    ),
]
LogSince = Annotated[
    str | None,
    typer.Option(
        "--since",
        metavar="TIME",
        help="Print only lines after this time: 10m means ten minutes ago, and 2030-01-31T12:00Z "
        "is a date.",
    ),
]
LogUntil = Annotated[
    str | None, typer.Option("--until", metavar="TIME", help="Print only lines before this time.")
]
LogGrep = Annotated[
    str | None,
    typer.Option(
        "--grep",
        metavar="PATTERN",
        help="Print only lines that match this regular expression. Begin it with (?i) to ignore "
        "case. With --tail, only the last lines are searched.",
    ),
]
LogAround = Annotated[
    int,
    typer.Option(
        "--around",
        "-C",
        min=0,
        max=AROUND_MAX,
        metavar="N",
        help="With --grep, also print this number of the task's lines before and after each match.",
    ),
]
LogTimestamps = Annotated[
    bool,
    typer.Option(
        "--timestamps", "-t", help="Begin each line with the time at which it was written."
    ),
]
NoColor = Annotated[bool, typer.Option("--no-color", help="Print no colours.")]
NoPrefix = Annotated[
    bool, typer.Option("--no-log-prefix", help="Do not begin each line with its task.")
]


def request_of(
    targets: Sequence[str],
    follow: bool,
    tail: int | None,
    since: str | None,
    until: str | None,
    timestamps: bool,
    grep: str | None = None,
    around: int = 0,
) -> LogRequest:
    """Return the request that these options describe.

    Raises a usage error if they do not fit together.
    """
    if follow and until is not None:
        raise typer.BadParameter("does not go with --follow", param_hint="--until")
    if around and grep is None:
        raise typer.BadParameter("needs --grep", param_hint="-C")
    try:
        pattern = None if grep is None else re.compile(grep)
    except (re.error, OverflowError, RecursionError) as error:
        message = f"is not a valid regular expression: {error}"
        raise typer.BadParameter(message, param_hint="--grep") from error
    return LogRequest(
        targets=targets,
        follow=follow,
        tail=tail,
        since_ms=instant_of(since, now_ms(), "--since"),
        until_ms=instant_of(until, now_ms(), "--until"),
        timestamps=timestamps,
        grep=pattern,
        around=around,
    )


# --- `meshswarm logs` -----------------------------------------------------------------------------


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
    around: LogAround = 0,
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
        request = request_of(names, follow, tail, since, until, timestamps, grep, around)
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
