"""Find the notifications of a receiver."""

from meshswarm.model.alert import Notification
from meshswarm.store.view import View


def queue_of(view: View, receiver: str) -> list[Notification]:
    """Return the receiver's notifications in the order of their delivery."""
    own = (row for row in view.notifications.values() if row.receiver == receiver)
    return sorted(own, key=lambda row: row.number)
