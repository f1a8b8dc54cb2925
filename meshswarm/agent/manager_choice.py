"""Choose the manager to talk to, and decide when to give one up. Pure functions."""

from collections.abc import Sequence
from typing import Protocol

from attrs import evolve, frozen

from meshswarm.ids import NodeId, digest_id

RETRY_FIRST_S = 0.1
RETRY_MAX_S = 2.0
"""The longest pause after all managers have refused to serve this node. The first is
`RETRY_FIRST_S`."""

SLACK_S = 0.5
"""A session is dead after two heartbeats and this time without an acknowledgement."""

LATE_S = 0.25
"""If the deadline is noticed this late, the process was not running, and acknowledgements may wait
unread."""


class Named(Protocol):
    """A manager, with its node's id."""

    @property
    def id(self) -> NodeId:
        """Return the manager's node id."""
        ...


def in_order[M: Named](managers: Sequence[M], own: NodeId) -> tuple[M, ...]:
    """Return the managers in the order in which this node tries them: first itself, if it is one.

    The order of the others depends on the node's id, so a cluster's workers spread over the
    managers.
    """
    return tuple(sorted(managers, key=lambda peer: (peer.id != own, digest_id(own, peer.id))))


def next_to_try[M: Named](managers: Sequence[M], failures: int, served: NodeId | None) -> M:
    """Return the manager for the next attempt. The end of the last session is the first failure.

    The manager of that session may be lost, and is tried after all others. An attempt at it takes
    seconds, in which the leases of tasks could run out.
    """
    return sorted(managers, key=lambda peer: peer.id != served)[failures % len(managers)]


def pause_s(failures: int, managers: int, chance: float) -> float:
    """Return the seconds before the next attempt: none within a round, then 0.1, doubling up to 2.

    `chance` in [0, 1) shortens the pause by up to a half, so that a cluster's agents do not all
    come at once.
    """
    rounds, within = divmod(failures, managers)
    if within or not rounds:
        return 0.0
    delay_s: float = min(RETRY_MAX_S, RETRY_FIRST_S * 2 ** min(rounds - 1, 10))
    return delay_s * (1 - chance / 2)


@frozen(kw_only=True)
class ManagerChoice:
    """The heartbeats of one session. Times are seconds of a monotonic clock."""

    beat_s: float
    """The time between two heartbeats."""
    answered_s: float
    """When a heartbeat was last acknowledged; at first, when the session opened."""

    @property
    def dead_s(self) -> float:
        """Return when the session is given up, unless another acknowledgement comes."""
        return self.answered_s + 2 * self.beat_s + SLACK_S

    def awake_until(self, now_s: float) -> ManagerChoice:
        """Return the heartbeats with a later deadline if this process slept past `dead_s`.

        Acknowledgements that arrived during the sleep can then still be read.
        """
        late_s = now_s - self.dead_s
        return (
            self if late_s < LATE_S else evolve(self, answered_s=self.answered_s + late_s + LATE_S)
        )
