"""The arguments that many commands take: the names of objects, this host's node, and times."""

import re
from datetime import UTC, datetime, time, timedelta
from pathlib import Path
from typing import Annotated

import typer

from meshswarm.cli.terminal.complete import (
    complete_job,
    complete_node,
    complete_service,
    complete_service_or_job,
    complete_stack,
)
from meshswarm.cli.terminal.messages import say
from meshswarm.compose.attributes import parse_text
from meshswarm.compose.diagnostics import Unfit
from meshswarm.formats.wording import utc_time

Service = Annotated[
    str,
    typer.Argument(
        help="The name of the service, such as web or shop_web, or the beginning of its id.",
        metavar="SERVICE",
        autocompletion=complete_service,
    ),
]

Services = Annotated[
    list[str],
    typer.Argument(
        help="The names of the services, or the beginnings of their ids.",
        metavar="SERVICE...",
        autocompletion=complete_service,
    ),
]

Stack = Annotated[
    str,
    typer.Argument(help="The name of the stack.", metavar="STACK", autocompletion=complete_stack),
]

Stacks = Annotated[
    list[str],
    typer.Argument(
        help="The names of the stacks.", metavar="STACK...", autocompletion=complete_stack
    ),
]

Node = Annotated[
    str,
    typer.Argument(
        help="The name of the node, or the beginning of its id.",
        metavar="NODE",
        autocompletion=complete_node,
    ),
]

Nodes = Annotated[
    list[str],
    typer.Argument(
        help="The names of the nodes, or the beginnings of their ids.",
        metavar="NODE...",
        autocompletion=complete_node,
    ),
]

ThisNode = Annotated[
    Path | None,
    typer.Option(
        "--config",
        "-c",
        metavar="FILE",
        help="The settings file of this host's node.",
        show_default="that of `cluster init` or `node join`",
    ),
]


JobNames = Annotated[
    list[str],
    typer.Argument(
        help="The names of the jobs, or the beginnings of their ids.",
        metavar="JOB...",
        autocompletion=complete_job,
    ),
]

JobsOrRuns = Annotated[
    list[str],
    typer.Argument(
        help="The full names of jobs, or of single runs as `JOB-NUMBER`.",
        metavar="JOB|RUN...",
        autocompletion=complete_service_or_job,
    ),
]

JobName = Annotated[
    str,
    typer.Argument(
        help="The name of the job, or the beginning of its id.",
        metavar="JOB",
        autocompletion=complete_job,
    ),
]


DataDir = Annotated[
    Path | None,
    typer.Option(
        "--data-dir",
        metavar="DIR",
        help="The folder of the dev cluster.",
        show_default="that of the cluster on this host",
    ),
]
LabelAdd = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME=VALUE", help="Set a label. Repeat the option for more."),
]
LabelRm = Annotated[
    list[str] | None,
    typer.Option(metavar="NAME", help="Remove a label. Repeat the option for more."),
]


# --- times as people write them -------------------------------------------------------------------


def instant_of(text: str | None, now_ms: int, option: str) -> int | None:
    """Return the milliseconds of `90s` or `1h30m` ago, or of `2030-01-31T12:00:00Z`.

    `yesterday 14:00`, `today` and `14:00` work too. A time without an offset is in UTC, as all
    printed times are. Other texts raise a usage error.
    """
    if text is None:
        return None
    try:
        return now_ms - round(parse_text.duration(text) * 1_000)
    except Unfit:
        pass
    zoned = re.sub(r"(?i) ?(UTC|Z)$", "Z", text)
    try:
        at = _recent(zoned, now_ms) or datetime.fromisoformat(zoned)
        in_zone = at.replace(tzinfo=at.tzinfo or UTC)
        at_ms, here = round(in_zone.timestamp() * 1_000), in_zone.astimezone()
    except ValueError, OverflowError:
        message = f"{text!r} is neither a duration, as 10m, nor an instant, as {_example(now_ms)}"
        raise typer.BadParameter(message, param_hint=option) from None
    if at.tzinfo is None and here.utcoffset():
        say(f"{option} means {utc_time(at_ms, with_seconds=True)}, which is {here:%H:%M %Z} here")
    return at_ms


def _recent(text: str, now_ms: int) -> datetime | None:
    """Read a time of today or yesterday. A time without a day lies in the last 24 hours."""
    found = re.fullmatch(r"(today|yesterday)? *(?:(\d?\d)(:\d\d\S*))?", text.lower())
    if found is None or not any(found.groups()):
        return None
    clock = time.fromisoformat(f"{found[2]:0>2}{found[3].upper()}") if found[2] else time()
    now = datetime.fromtimestamp(now_ms / 1_000, clock.tzinfo or UTC)
    is_past = found[1] == "yesterday" or (not found[1] and clock.replace(tzinfo=None) > now.time())
    return datetime.combine(now.date() - timedelta(days=is_past), clock)


def _example(now_ms: int) -> str:
    return datetime.fromtimestamp(now_ms / 1_000, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
