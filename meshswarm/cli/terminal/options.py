"""The options that all commands share: cluster, output format and colour."""

from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from enum import Enum
from pathlib import Path
from typing import Annotated, cast
lazy import asyncio

import typer
from attrs import evolve, frozen

from meshswarm.actions.events import Tell
from meshswarm.cli.terminal.messages import say_notice
from meshswarm.errors import first_of
lazy from meshswarm.cli.contexts.old_state import OldState
lazy from meshswarm.client import Client
lazy from meshswarm.compose.attributes.parse_text import duration
lazy from meshswarm.compose.diagnostics import Unfit

type Connect = Callable[[Path | None], AbstractAsyncContextManager[Client]]


class Format(Enum):
    """The format of a listing."""

    TABLE = "table"
    WIDE = "wide"
    JSON = "json"
    YAML = "yaml"
    NAME = "name"


class When(Enum):
    """When to use colours. AUTO means on a terminal, unless NO_COLOR is set."""

    AUTO = "auto"
    ALWAYS = "always"
    NEVER = "never"


@frozen(kw_only=True)
class Options:
    """The options before the name of the command, and the function that connects to the cluster."""

    connect: Connect
    """Takes the context file, or None for the default one, and returns a client of that cluster."""
    context: Path | None = None
    format: Format = Format.TABLE
    color: When = When.AUTO
    stale: bool = False
    """Whether to show what one manager knows, which may be old."""
    on_notice: Tell = say_notice
    """Takes the warnings and other notices of actions."""
    has_full_names: bool = False
    """Whether services are named in full, so that no name is looked up."""

    @property
    def wants_document(self) -> bool:
        """Return whether the output is for programs: JSON or YAML."""
        return self.format in (Format.JSON, Format.YAML)

    def ask[T](self, work: Callable[[Client], Awaitable[T]]) -> T:
        """Connect to the cluster, and return the result of `work`."""

        async def session() -> T:
            async with self.connect(self.context) as client:
                if self.stale:
                    client = cast("Client", OldState(client))
                return await work(client)

        try:
            return asyncio.run(session())
        except ExceptionGroup as errors:
            raise first_of(errors) from errors


Output = Annotated[
    Format | None,
    typer.Option(
        "--output", "-o", "--format", help="The format of the output.", show_default="table"
    ),
]
"""The option `-o`, which every listing takes as well as `meshswarm` itself."""

Stale = Annotated[
    bool,
    typer.Option(
        "--stale",
        help="Show what one manager knows, also without a majority. It may be old.",
    ),
]
"""The option `--stale`, which commands take that only show something."""

DETACH_HELP = "Return at once. The cluster completes the change on its own."

Detach = Annotated[bool, typer.Option("--detach", "-d", help=DETACH_HELP)]

NoWait = Annotated[bool, typer.Option("--detach", "--no-wait", "-d", help=DETACH_HELP)]
"""`Detach` with a further name, for the commands about nodes."""


class Seconds(float):
    """A default duration in seconds, which the help shows as `5m` or `2s`."""

    def __str__(self) -> str:
        return f"{self / 60:g}m" if self >= 60 else f"{self:g}s"


def seconds_of(text: str) -> float:
    """Return the seconds in a duration such as `1m30s`. A number without a unit means seconds.

    :raises typer.BadParameter: if the text is neither, or negative.
    """
    try:
        number = float(text)
    except ValueError:
        try:
            return duration(text)
        except Unfit as error:
            raise typer.BadParameter(str(error)) from error
    if not number >= 0:  # also refuses `nan`
        raise typer.BadParameter(f"`{text}` is not a valid duration; it must not be negative")
    return number


AcceptDatabase = Annotated[
    bool,
    typer.Option(
        "--accept-database-changes",
        help="Go on although a database with data gets another password, user, name, major "
        "version or data path. Make that change in the database first.",
    ),
]
Timeout = Annotated[
    float,
    typer.Option(
        "--timeout",
        parser=seconds_of,
        metavar="DURATION",
        help="Stop waiting after this time, such as 90s or 5m. A number means seconds. The cluster "
        "continues on its own.",
    ),
]

WAIT_S = Seconds(300)
"""The default time that `deploy`, `scale` and `rm` wait."""


def options_of(ctx: typer.Context, output: Format | None = None, *, stale: bool = False) -> Options:
    """Return the options of this call. `output` and `stale` are the command's own options."""
    options = ctx.find_object(Options)
    assert options is not None, "the root command makes the options"
    return evolve(options, format=options.format if output is None else output, stale=stale)
