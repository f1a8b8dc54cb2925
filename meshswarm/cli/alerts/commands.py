"""`meshswarm alert add|ls|rm|test|status`: send messages about trouble, and show what fires."""

import sys
from typing import Annotated

import typer

from meshswarm.actions.alerts import add_receiver, check_receiver, remove_receiver, target_of
from meshswarm.cli.alerts import rows
from meshswarm.cli.alerts.rows import receivers
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.listing import Filters, Watch, list_command, show_list
from meshswarm.cli.terminal.options import Output, Stale, options_of
from meshswarm.cli.terminal.output import Listing, show
from meshswarm.cli.terminal.rows import effects
from meshswarm.client import Client
from meshswarm.features.alerts.decide.firing import TABLES
from meshswarm.model.alert import ReceiverKind
from meshswarm.model.alert_target import Payload
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.store.handlers.alerts import MAX_TARGET_BYTES
from meshswarm.store.view import Table, View

app = typer.Typer(no_args_is_help=True)

Name = Annotated[str, typer.Argument(metavar="NAME", help="The name of the receiver.")]


@app.callback()
def alert() -> None:
    """Get messages about trouble, and see what is wrong now."""


@app.command("add")
def add(
    ctx: typer.Context,
    name: Name,
    webhook: Annotated[
        str | None,
        typer.Option(
            metavar="URL",
            help="Post each message to this URL. With -, read the URL from standard input.",
        ),
    ] = None,
    command: Annotated[
        str | None,
        typer.Option(
            metavar="'PROGRAM ARGS'",
            help="Run this command on the leader, without a shell, with each message as JSON on "
            "its standard input.",
        ),
    ] = None,
    payload: Annotated[
        Payload | None,
        typer.Option(
            help="The form of the webhook's messages.",
            show_default="that of the chat in the URL, else json",
        ),
    ] = None,
    output: Output = None,
    heartbeat: Annotated[
        str | None,
        typer.Option(
            metavar="URL",
            help="Post to this URL each minute, for an outside watcher that raises an alarm when "
            "the requests stop. With -, read the URL from standard input.",
        ),
    ] = None,
) -> None:
    """Add a receiver of alerts, or replace its target.

    The URL or command is encrypted like a secret. Only admins may add receivers.

    Example: `meshswarm alert add chat --webhook https://chat.example.com/hooks/KEY`
    """
    targets = {
        ReceiverKind.WEBHOOK: webhook,
        ReceiverKind.COMMAND: command,
        ReceiverKind.HEARTBEAT: heartbeat,
    }
    given = [(kind, text) for kind, text in targets.items() if text is not None]
    if len(given) != 1:
        raise typer.BadParameter("give either --webhook or --command or --heartbeat")
    if payload is not None and webhook is None:
        raise typer.BadParameter("--payload needs --webhook; other receivers always get JSON")
    options, (kind, text) = options_of(ctx, output), given[0]
    if text == "-" and command is None:
        text = sys.stdin.buffer.read(2 * MAX_TARGET_BYTES).decode(errors="replace").strip()
    target_of(kind, text)  # refuse a wrong target without asking the cluster
    outcome = ask(options, lambda client: add_receiver(client, name, kind, text, payload))
    show(options, effects(outcome.effects))


@app.command("ls")
def ls(
    ctx: typer.Context,
    filters: Filters = None,
    watch: Watch = False,
    stale: Stale = False,
    output: Output = None,
) -> None:
    """List the receivers, with the messages that wait for them.

    Example: `meshswarm alert ls`
    """

    async def make(client: Client, view: View) -> Listing:
        if not view.alert_receivers and not stale:
            await client.read(Table.ALERT_RECEIVERS)  # by itself, a hidden table is refused
        return receivers(view, now_ms())

    tables = (Table.ALERT_RECEIVERS, Table.NOTIFICATIONS, Table.BACKUP_PLANS)
    show_list(options_of(ctx, output, stale=stale), tables, make, filters=filters, watch=watch)


@app.command("rm")
def rm(ctx: typer.Context, name: Name, output: Output = None) -> None:
    """Remove a receiver, and the messages that wait for it.

    Example: `meshswarm alert rm chat`
    """
    options = options_of(ctx, output)
    show(options, effects(ask(options, lambda client: remove_receiver(client, name)).effects))


@app.command("test")
def check(ctx: typer.Context, name: Name, output: Output = None) -> None:
    """Let the leader send a test message, and wait for the result.

    If the receiver accepts it, the messages that wait for it follow at once.

    Example: `meshswarm alert test chat`
    """
    options = options_of(ctx, output)
    ask(options, lambda client: check_receiver(client, name))
    show(options, effects([(name, "delivered")]))


@app.command("status")
@list_command(*TABLES, Table.NOTIFICATIONS, Table.ALERT_RECEIVERS)
async def status(_: Client, view: View) -> Listing:
    """List the alerts that fire now, and what could not be delivered.

    This also works without receivers.

    Example: `meshswarm alert status`
    """
    return rows.status(view, max(now_ms(), view.clock_ms))
