"""Measure how long no manager has known of this node, to decide when tasks with `stop_after` end.

The time counts from when the agent sent the last heartbeat that a manager vouched for. The cluster
counts from when that heartbeat arrived, which is later. Times are milliseconds of a clock that
nobody can set and that outlives the agent's process. Pure, without side effects.
"""

from collections import deque

MAX_SENT = 256
"""How many heartbeats may wait for a manager's confirmation; beyond that the oldest are dropped."""

CUT_MS = 2**53
"""The age of a task's lease once the fence has cut the task off. Nothing renews such a lease."""


class Lease:
    """Keeps the time of the latest heartbeat that certainly reached the leader.

    `contact_ms` is that time. It begins with the value that an earlier process saved, or with the
    present time.
    """

    def __init__(self, contact_ms: int) -> None:
        self.contact_ms = contact_ms
        self._sent: deque[tuple[int, int]] = deque(maxlen=MAX_SENT)

    def sent(self, sequence: int, now_ms: int) -> None:
        """Note that the heartbeat with this number is sent now."""
        self._sent.append((sequence, now_ms))

    def vouched(self, sequence: int) -> None:
        """Note that the leader knows of this heartbeat, as a manager reports."""
        while self._sent and self._sent[0][0] <= sequence:
            _, at_ms = self._sent.popleft()
            self.contact_ms = max(self.contact_ms, at_ms)

    def extended(self, restart_ms: int) -> None:
        """Note that the cluster has agreed to wait `restart_ms` for this node's restart."""
        self.contact_ms += restart_ms

    def registering(self, now_ms: int) -> None:
        """Note that this process is about to register, which ends the time agreed for its
        restart."""
        self.contact_ms = min(self.contact_ms, now_ms)

    def alone_ms(self, now_ms: int) -> int:
        """Return how long no manager has known of this node."""
        return max(0, now_ms - self.contact_ms)
