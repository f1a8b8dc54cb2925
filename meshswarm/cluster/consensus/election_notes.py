"""Log why a manager has lost its leader, so that the cause of an election can be told later.

Each manager knows only its own side. The former leader's line shows whether its event loop or its
disk stalled, and a follower's line shows for how long the leader was silent there.
"""

import logging
from collections.abc import Callable

from meshswarm.cluster.journal.disk import JournalDisk
from meshswarm.cluster.metrics import Delays
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.ids import NodeId

log = logging.getLogger("meshswarm.raft")

TIMEOUTS_COVERED = 4
"""How many election timeouts the line looks back. Followers wait for up to two."""


class ElectionNotes:
    """Collects the evidence. Times are seconds of the event loop's clock `now`."""

    def __init__(
        self, disk: JournalDisk, settings: ClusterSettings, now: Callable[[], float]
    ) -> None:
        self._disk, self._now = disk, now
        self._covered_s = TIMEOUTS_COVERED * settings.election_timeout_ms / 1_000
        self._period_s = settings.tick_ms / 1_000
        self._lags, self._ticked_at_s = Delays(), now()
        self._heard_at_s: dict[NodeId, float] = {}
        self._broke_at_s: dict[NodeId, float] = {}
        self._leader: NodeId | None = None

    def ticked(self, lag_s: float) -> None:
        """Note a tick, and how late it came."""
        self._ticked_at_s = self._now()
        self._lags.add(lag_s, self._ticked_at_s)

    def heard(self, peer: NodeId) -> None:
        """Note a message of Raft from this manager."""
        self._heard_at_s[peer] = self._now()

    def broke(self, peer: NodeId) -> None:
        """Note that a connection to this manager broke."""
        self._broke_at_s[peer] = self._now()

    def led_by(self, leader: NodeId | None) -> None:
        """Note the present leader, and log the evidence if the former one no longer leads."""
        former, self._leader = self._leader, leader
        if former is None or former == leader:
            return
        now_s = self._now()
        since_s = now_s - self._covered_s
        # After a stall, the waiting messages are processed before the tick that measures it.
        lags = [*self._lags.since(since_s), max(0.0, now_s - self._ticked_at_s - self._period_s)]
        silences = (f"{peer}:{now_s - at:.2f}" for peer, at in sorted(self._heard_at_s.items()))
        broken = (peer for peer, at in sorted(self._broke_at_s.items()) if at > since_s)
        log.info(
            "leadership ended leader=%s silent_s=%s broken_links=%s "
            "longest_pause_s=%.2f all_pauses_s=%.2f slowest_write_s=%.2f",
            former,
            ",".join(silences) or "-",
            ",".join(broken) or "-",
            max(lags),
            sum(lags),
            self._disk.slowest_s(self._covered_s),
        )
