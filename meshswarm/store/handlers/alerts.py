"""Carry out commands about alerts and their receivers.

*Invariant:* An alert starts or ends in the same log entry that queues its notifications. A receiver
has at most two notifications: one that is being delivered, and one that takes in further changes.
"""

from collections.abc import Sequence

from attrs import evolve

from meshswarm.errors import Invalid, NotFound
from meshswarm.ids import digest_id
from meshswarm.model.alert import RECEIVER_NAME, AlertChange, Notification, Receiver
from meshswarm.store.lookups.alerts import queue_of
from meshswarm.store.outcome import Effects
from meshswarm.store.topics.alerts import (
    ChangeAlerts,
    CheckReceiver,
    PutReceiver,
    RecordDelivery,
    RemoveReceiver,
)
from meshswarm.store.transaction import Transaction
from meshswarm.store.view import Table

MAX_RECEIVERS = 20

MAX_TARGET_BYTES = 8 << 10
"""The size of a receiver's encrypted URL or command, with the part that listings show."""

MAX_CHANGES = 100
"""How many changes a notification lists. It counts the others."""

MAX_TEXT = 400
"""How many characters are kept of an alert's message and of an error."""


def put_receiver(transaction: Transaction, command: PutReceiver) -> Effects:
    """Write a receiver's row. With a new target, its waiting notifications are due at once."""
    view, row, name = transaction.view, command.receiver, command.receiver.name
    if not RECEIVER_NAME.fullmatch(name):
        raise Invalid(
            f"{name!r:.80} is not a valid name for a receiver",
            hint="use up to 63 letters, digits, `_`, `.` and `-`",
        )
    if len(row.sealed) + len(row.shown) > MAX_TARGET_BYTES:
        raise Invalid(f"the target of {name} has more than {MAX_TARGET_BYTES} bytes, the limit")
    if row.key_id not in view.secrets_keys:
        raise Invalid(f"the target of {name} is not encrypted with the cluster's key")
    present = view.alert_receivers.get(name)
    if present is None and len(view.alert_receivers) >= MAX_RECEIVERS:
        raise Invalid(
            f"the cluster has {MAX_RECEIVERS} receivers, its limit", hint="meshswarm alert rm NAME"
        )
    if present is not None and (present.kind, present.digest) == (row.kind, row.digest):
        return ((name, "unchanged"),)
    if present is not None and present.gets_alerts != row.gets_alerts:
        raise Invalid(
            f"{name} is a {present.kind.value}, and cannot become a {row.kind.value}",
            hint=f"choose another name, or first: meshswarm alert rm {name}",
        )
    if present is not None:  # a test under way still gets its result
        row = evolve(row, test_id=present.test_id, tested_id=present.tested_id)
    transaction.put_row(Table.ALERT_RECEIVERS, name, evolve(row, updated_at_ms=view.clock_ms))
    if present is not None:
        _retry_now(transaction, name)
        return ((name, "updated"),)
    firing = sorted(
        (alert for alert in view.alerts.values() if not alert.cause), key=lambda a: a.order
    )
    if firing and row.gets_alerts:
        _queue(
            transaction, name, [AlertChange(alert=alert, at_ms=view.clock_ms) for alert in firing]
        )
    return ((name, "created"),)


def remove_receiver(transaction: Transaction, command: RemoveReceiver) -> Effects:
    """Delete a receiver and its notifications. The alerts go with the last receiver."""
    name = _receiver(transaction, command.name).name
    for row in queue_of(transaction.view, name):
        transaction.drop_row(Table.NOTIFICATIONS, row.id)
    transaction.drop_row(Table.ALERT_RECEIVERS, name)
    if not transaction.view.alert_receivers:
        for key in sorted(transaction.view.alerts):
            transaction.drop_row(Table.ALERTS, key)
    return ((name, "removed"),)


def check_receiver(transaction: Transaction, command: CheckReceiver) -> Effects:
    """Note that the receiver is to get a test message."""
    row = evolve(_receiver(transaction, command.name), test_id=command.id[:MAX_TEXT])
    transaction.put_row(Table.ALERT_RECEIVERS, row.name, row)
    return ()


def change_alerts(transaction: Transaction, command: ChangeAlerts) -> Effects:
    """Write and delete alerts, and queue the changes that the receivers do not know yet."""
    receivers, now_ms = sorted(transaction.view.alert_receivers), transaction.view.clock_ms
    changes: list[AlertChange] = []
    for given in command.put if receivers else ():
        alert = evolve(given, message=given.message[:MAX_TEXT])
        old = transaction.view.alerts.get(alert.key)
        if old is not None and not old.cause and old.occurrence == alert.occurrence:
            continue  # the receivers know it, so they must also learn of its end
        transaction.put_row(Table.ALERTS, alert.key, alert)
        if not alert.cause:
            changes.append(AlertChange(alert=alert, at_ms=now_ms))
    for key in command.ended:
        old = transaction.view.alerts.get(key)
        transaction.drop_row(Table.ALERTS, key)
        if old is not None and not old.cause:
            changes.append(AlertChange(alert=old, at_ms=now_ms, is_over=True))
    for name in receivers if changes else ():
        if transaction.view.alert_receivers[name].gets_alerts:
            _queue(transaction, name, changes, command.gather_ms, command.pause_ms)
    return ()


def record_delivery(transaction: Transaction, command: RecordDelivery) -> Effects:
    """Delete a delivered notification, or set its next attempt. An outdated report is ignored."""
    view, error = transaction.view, command.error[:MAX_TEXT]
    receiver, row = view.alert_receivers.get(command.name), view.notifications.get(command.id)
    if receiver is None:
        return ()
    if not error:
        receiver = evolve(receiver, delivered_at_ms=view.clock_ms)
    if command.id == receiver.test_id:
        receiver = evolve(receiver, tested_id=command.id, test_error=error)
        if not error:
            _retry_now(transaction, receiver.name)
    elif row is not None and error:
        due_ms = view.clock_ms + command.retry_ms
        row = evolve(row, attempts=row.attempts + 1, error=error, not_before_ms=due_ms)
        transaction.put_row(Table.NOTIFICATIONS, row.id, row)
    else:
        transaction.drop_row(Table.NOTIFICATIONS, command.id)
    transaction.put_row(Table.ALERT_RECEIVERS, receiver.name, receiver)
    return ()


def _receiver(transaction: Transaction, name: str) -> Receiver:
    row = transaction.view.alert_receivers.get(name)
    if row is None:
        raise NotFound(f"there is no receiver {name!r:.80}", hint="meshswarm alert ls")
    return row


def _retry_now(transaction: Transaction, name: str) -> None:
    for row in queue_of(transaction.view, name):
        if row.attempts:
            due = evolve(row, not_before_ms=transaction.view.clock_ms)
            transaction.put_row(Table.NOTIFICATIONS, row.id, due)


def _queue(
    transaction: Transaction,
    name: str,
    changes: Sequence[AlertChange],
    gather_ms: int = 0,
    pause_ms: int = 0,
) -> None:
    """Add the changes to the receiver's last notification, unless that may be on its way."""
    view, queue = transaction.view, queue_of(transaction.view, name)
    row = queue[-1] if queue else None
    if row and not row.attempts and (len(queue) > 1 or view.clock_ms < row.not_before_ms):
        transaction.drop_row(Table.NOTIFICATIONS, row.id)
    else:
        receiver = view.alert_receivers[name]
        row = Notification(
            id="",
            receiver=name,
            number=row.number + 1 if row else 1,
            created_at_ms=view.clock_ms,
            not_before_ms=max(view.clock_ms + gather_ms, receiver.quiet_until_ms),
        )
        quiet = evolve(receiver, quiet_until_ms=row.not_before_ms + pause_ms)
        transaction.put_row(Table.ALERT_RECEIVERS, name, quiet)
    listed = (*row.changes, *changes)
    more_over = sum(change.is_over for change in listed[MAX_CHANGES:])
    row = evolve(
        row,
        id=digest_id("notification", name, row.number, view.index, view.clock_ms),
        changes=listed[:MAX_CHANGES],
        more_firing=row.more_firing + len(listed[MAX_CHANGES:]) - more_over,
        more_over=row.more_over + more_over,
    )
    transaction.put_row(Table.NOTIFICATIONS, row.id, row)
