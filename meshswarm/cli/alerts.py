"""`meshswarm alert add|ls|rm|test|status`: send messages about trouble, and show what fires."""

import sys
from typing import Annotated

import typer
from attrs import evolve

from meshswarm.actions.alerts import add_receiver, check_receiver, remove_receiver, target_of
from meshswarm.cli.contexts.connection import ask
from meshswarm.cli.terminal.listing import Filters, Watch, list_command, show_list
from meshswarm.cli.terminal.options import Output, Stale, options_of
from meshswarm.cli.terminal.output import Column, Listing, Row, show
from meshswarm.cli.terminal.rows import effects
from meshswarm.client import Client
from meshswarm.features.alerts.decide.firing import TABLES, firing
from meshswarm.formats.wording import age, first_few
from meshswarm.model.alert import ON_HOLD, Alert, Notification, Payload, Receiver, ReceiverKind
from meshswarm.model.mail import FORM
from meshswarm.pacing.wall_clock import now_ms
from meshswarm.reports.wording import instant
from meshswarm.store.handlers.alerts import MAX_TARGET_BYTES
from meshswarm.store.lookups.alerts import queue_of
from meshswarm.store.lookups.backups import RESUME, is_held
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
    mail: Annotated[
        str | None,
        typer.Option(
            metavar="URL",
            help=f"Send each message as a mail, through the server of this URL: `{FORM}`. "
            "With -, read the URL from standard input.",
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
        ReceiverKind.MAIL: mail,
        ReceiverKind.COMMAND: command,
        ReceiverKind.HEARTBEAT: heartbeat,
    }
    given = [(kind, text) for kind, text in targets.items() if text is not None]
    if len(given) != 1:
        raise typer.BadParameter("give one of --webhook, --mail, --command and --heartbeat")
    if payload is not None and webhook is None:
        raise typer.BadParameter("--payload needs --webhook; other receivers have only one form")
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
    return status_rows(view, max(now_ms(), view.clock_ms))


# --- rows, whose keys are the JSON contract (pure) ------------------------------------------------


def receivers(view: View, now_ms: int) -> Listing:
    """List the receivers, without the secret parts of their targets."""

    def delivered(row: Row) -> str:
        receiver = view.alert_receivers[str(row["name"])]
        at_ms = receiver.delivered_at_ms
        if is_held(view):
            return "on hold"
        if at_ms and not receiver.gets_alerts:
            return "no longer" if receiver.test_error else "each minute"
        return f"{age(at_ms, now_ms)} ago" if at_ms else "never"

    rows = view.alert_receivers
    return Listing(
        columns=(
            Column("NAME", "name", is_kept=True),
            Column("KIND", "kind"),
            Column("TARGET", "target"),
            Column("DELIVERED", delivered),
            Column("WAITING", "waiting", is_kept=True),
            Column("ERROR", "error", is_note=True),
        ),
        rows=[receiver_row(view, rows[name]) for name in sorted(rows)],
        if_empty="no receivers yet; `meshswarm alert add NAME --webhook URL` adds one",
    )


def receiver_row(view: View, receiver: Receiver) -> Row:
    """Return the row of a receiver."""
    queue = queue_of(view, receiver.name)
    error = queue[0].error if queue else "" if receiver.gets_alerts else receiver.test_error
    return {
        "name": receiver.name,
        "kind": receiver.kind.value,
        "target": receiver.shown,
        "updated_at": instant(receiver.updated_at_ms),
        "delivered_at": instant(receiver.delivered_at_ms),
        "waiting": len(queue),
        "error": error or None,
    }


def status_rows(view: View, now_ms: int) -> Listing:
    """List the alerts that fire, and then the notifications whose delivery has failed."""
    # Alerts are stored only for receivers. Without a row, some can only say that they fire now.
    alerts = [evolve(x, since_ms=0) if x.since_ms == now_ms else x for x in firing(view, now_ms)]
    failed = sorted((n for n in view.notifications.values() if n.error), key=lambda n: n.receiver)
    rows = [
        *map(alert_row, alerts),
        *(_undelivered_row(view, notification, now_ms) for notification in failed),
    ]
    began = [
        *(alert.since_ms for alert in alerts),
        *(notification.created_at_ms for notification in failed),
    ]
    since = {row["name"]: age(at, now_ms) for row, at in zip(rows, began, strict=True) if at}
    for name, receiver in sorted(view.alert_receivers.items()):
        if receiver.test_error and not receiver.gets_alerts:
            message = f"{name} does not get its heartbeats: {receiver.test_error}"
            rows.append(_other_row("undelivered", name, "retrying", message))
    if is_held(view):
        rows.insert(0, _other_row("hold", "cluster", "held", f"{ON_HOLD}; {RESUME}"))
    return Listing(
        columns=(
            Column("ALERT", "name", is_kept=True),
            Column("STATE", "state", is_kept=True),
            Column("SINCE", lambda row: since.get(row["name"], "")),
            Column("CAUSE", "cause"),
            Column("MESSAGE", "message", is_note=True),
        ),
        rows=rows,
        if_empty="no alert fires, and no delivery has failed",
    )


def alert_row(alert: Alert) -> Row:
    """Return the row of an alert."""
    return {
        "name": alert.key,
        "kind": alert.kind.value,
        "code": alert.code or None,
        "subject": alert.subject,
        "state": "silenced" if alert.cause else "firing",
        "since": instant(alert.since_ms),
        "cause": alert.cause or None,
        "message": alert.message,
    }


def _undelivered_row(view: View, first: Notification, now_ms: int) -> Row:
    queue = queue_of(view, first.receiver)
    keys = list(
        dict.fromkeys(change.alert.key for notification in queue for change in notification.changes)
    )
    about = first_few(keys, 1)
    message = (
        f"{first.receiver} has not got {about}: {first.error}; "
        f"attempt {first.attempts + 1} follows in {age(now_ms, first.not_before_ms)}"
    )
    return _other_row("undelivered", first.receiver, "retrying", message, first.created_at_ms)


def _other_row(kind: str, subject: str, state: str, message: str, since_ms: int = 0) -> Row:
    return {
        "name": f"{kind}/{subject}",
        "kind": kind,
        "code": None,
        "subject": subject,
        "state": state,
        "since": instant(since_ms),
        "cause": None,
        "message": message,
    }
