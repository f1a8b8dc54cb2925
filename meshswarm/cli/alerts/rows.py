"""Make the rows of `alert ls` and `alert status`. Pure. The keys of rows are the JSON contract."""

from attrs import evolve

from meshswarm.cli.terminal.output import Column, Listing, Row
from meshswarm.features.alerts.decide.firing import firing
from meshswarm.formats.wording import age, first_few
from meshswarm.model.alert import ON_HOLD, Alert, Notification, Receiver
from meshswarm.reports.wording import instant
from meshswarm.store.lookups.alerts import queue_of
from meshswarm.store.lookups.backups import RESUME, is_held
from meshswarm.store.view import View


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


def status(view: View, now_ms: int) -> Listing:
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
