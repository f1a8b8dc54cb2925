"""Define the commands about alerts and their receivers."""

from attrs import frozen

from meshswarm.model.alert import Alert, Receiver


@frozen(kw_only=True)
class PutReceiver:
    """Add a receiver, or replace its target. A new receiver learns of the alerts that fire."""

    receiver: Receiver


@frozen(kw_only=True)
class RemoveReceiver:
    """Delete a receiver with its notifications."""

    name: str


@frozen(kw_only=True)
class CheckReceiver:
    """Ask the leader to send one test message."""

    name: str
    id: str


@frozen(kw_only=True)
class ChangeAlerts:
    """Write and delete alerts, and queue notifications of those that start or end.

    Carrying the command out twice queues nothing twice.
    """

    put: tuple[Alert, ...] = ()
    ended: tuple[str, ...] = ()
    gather_ms: int
    """How long a new notification waits for further changes."""
    pause_ms: int
    """The least time between two notifications of a receiver."""


@frozen(kw_only=True)
class RecordDelivery:
    """Record an attempt to deliver a notification or a test message."""

    name: str
    id: str
    error: str = ""
    """Empty if the receiver accepted the message."""
    retry_ms: int = 0
    """After an error, the time until the next attempt."""


AlertCommand = PutReceiver | RemoveReceiver | CheckReceiver | ChangeAlerts | RecordDelivery
