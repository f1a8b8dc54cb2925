"""`meshswarm backup restore`: bring data back from the repository."""

import re
from typing import Annotated

import typer

from meshswarm.actions.backups import restoring
from meshswarm.actions.events import Tell
from meshswarm.cli.backup.rows import restore_listing
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.messages import say
from meshswarm.cli.terminal.options import WAIT_S, Detach, Output, Timeout, options_of
from meshswarm.cli.terminal.output import show
from meshswarm.cli.terminal.progress import act
from meshswarm.cli.terminal.question import confirm
from meshswarm.cli.terminal.timestamps import instant_of
from meshswarm.client import Client
from meshswarm.formats.wording import listed, span
from meshswarm.pacing import wall_clock
from meshswarm.store.topics.backups import BeginRestores

STATUS = "meshswarm backup status"

At = Annotated[
    str | None,
    typer.Option(
        "--at",
        metavar="TIME",
        help="Take the newest backup up to this time: a name from `backup ls`, a date with its "
        "time, or an age such as 36h.",
        show_default="now",
    ),
]


def restore(
    ctx: typer.Context,
    name: Annotated[
        str, typer.Argument(metavar="NAME", help="The service, or a volume, path or whole stack.")
    ],
    at: At = None,
    node: Annotated[
        str | None,
        typer.Option("--node", metavar="NODE", help="The node that takes a lost node's place."),
    ] = None,
    yes: Annotated[bool, typer.Option("--yes", "-y", help="Do not ask first.")] = False,
    detach: Detach = False,
    timeout: Timeout = WAIT_S,
    output: Output = None,
) -> None:
    """Bring back the data of a service, and wait until it runs.

    If the service's node is down, the data goes to another node. Data that is replaced is kept
    aside.

    Example: `meshswarm backup restore shop_db --at 2030-01-31T12:00`
    """
    options, now_ms = options_of(ctx, output), wall_clock.now_ms()
    until_ms = until_of(at, now_ms)
    view = ask(options, lambda client: client.read(*restoring.TABLES))
    rows = restoring.planned(view, name, until_ms=until_ms, node=node)
    for line in (line for row in rows for line in restoring.described(view, row)):
        say(line)
    age = span(max(0, now_ms - min(view.backups[row.backup].started_at_ms for row in rows)))
    titles = listed(sorted({row.title for row in rows}))
    confirm(f"{titles} will run without the writes of the last {age}", "Restore?", yes=yes)

    async def work(client: Client, *, tell: Tell) -> None:
        if detach:
            await client.propose(BeginRestores(restores=tuple(rows)))
        ended = (
            rows if detach else await restoring.restore(client, rows, timeout_s=timeout, tell=tell)
        )
        show(options, restore_listing(view, ended))

    act(options, work, STATUS)


def until_of(at: str | None, now_ms: int) -> int | None:
    """Return the last millisecond of the day, minute or second that `--at` names."""
    at_ms = instant_of(at, now_ms, "--at")
    if at is None or at_ms is None:
        return None
    if re.fullmatch(r"\d{4}-\d\d-\d\d", at):
        return at_ms + 24 * 3_600_000 - 1
    return at_ms + (59_999 if re.fullmatch(r".{11}\d\d:\d\d(Z|[+-].+)?", at) else 999)
