"""The options of commands that print logs."""

import re
from collections.abc import Sequence
from typing import Annotated

import typer

from meshswarm.actions.logs.read import LogRequest
from meshswarm.cli.terminal.timestamps import instant_of
from meshswarm.pacing.wall_clock import now_ms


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
LogTimestamps = Annotated[
    bool,
    typer.Option(
        "--timestamps", "-t", help="Begin each line with the time at which it was written."
    ),
]


def request_of(
    targets: Sequence[str],
    follow: bool,
    tail: int | None,
    since: str | None,
    until: str | None,
    timestamps: bool,
    grep: str | None = None,
) -> LogRequest:
    """Return the request that these options describe.

    Raises a usage error if they do not fit together.
    """
    if follow and until is not None:
        raise typer.BadParameter("does not go with --follow", param_hint="--until")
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
    )
