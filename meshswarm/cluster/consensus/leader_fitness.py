"""Make a manager give up leadership when its disk or event loop stalls, or its disk is full.

The others can form a majority without the leader's disk. So a leader whose disk hangs could go on
for a long time, until its own vote is needed. And a leader whose event loop was stuck may be the
last to learn that another one leads. Both are checked before each tick.
"""

import logging
from collections.abc import Callable
from typing import Protocol

from meshswarm.cluster.journal.files import JournalDisk
from meshswarm.cluster.metrics import Delays
from meshswarm.cluster.settings import ClusterSettings
from meshswarm.errors import Unavailable
from meshswarm.ids import NodeId
from meshswarm.raft.core import RaftCore

log = logging.getLogger("meshswarm.raft")

DISK_STALL_MIN_S, LOOP_STALL_MIN_S = 0.5, 1.0
"""Shorter stalls of the disk and the event loop never end leadership. A busy host has them from
time to time, often together with the other hosts, so another leader would not help."""


STUCK_S = 5.0
"""How long a write to the log may take before the disk counts as hanging."""


class Watched(Protocol):
    """The state of the disk that matters for a leader. `journal.files.DiskWatch` provides it."""

    @property
    def is_full(self) -> bool:
        """Whether the last write failed for lack of space."""
        ...

    @property
    def stalled_s(self) -> float:
        """How long the present operation of the disk has taken."""
        ...

    @property
    def low_space(self) -> bool:
        """Whether new proposals must be refused for lack of space."""
        ...


class LeaderFitness:
    """Tells the core whether this manager is fit to lead, and logs the reasons."""

    def __init__(
        self,
        core: RaftCore,
        disk: Watched,
        settings: ClusterSettings,
        has_space: Callable[[NodeId], bool],
        warn: Callable[[str], None],
        complain: Callable[[str], None],
    ) -> None:
        self.unfit_because: str | None = None
        """Why this manager cannot lead; None if it can."""
        self._core = core
        self._disk = disk
        election_s = settings.election_timeout_ms / 1_000
        self._disk_limit_s = max(election_s, DISK_STALL_MIN_S)
        # After twice the election timeout, the timeouts of all followers have passed.
        self._loop_limit_s = max(2 * election_s, LOOP_STALL_MIN_S)
        self._has_space = has_space
        self._warn, self._complain = warn, complain
        self._warned = False

    @property
    def is_stuck(self) -> bool:
        """Whether the disk is full, or has been at one write for longer than a busy disk is."""
        return self._disk.is_full or self._disk.stalled_s > STUCK_S

    def look(self, lag_s: float) -> None:
        """Check the disk, and the event loop, whose last tick was `lag_s` late."""
        if lag_s >= self._loop_limit_s:
            self._after_stuck_loop(lag_s)
        stalled_s = self._disk.stalled_s
        because = None
        if self._disk.is_full:
            because = "its disk is full"
        elif stalled_s > self._disk_limit_s:
            because = "its disk does not answer"
        if because != self.unfit_because:
            self._note(because)
        self._warn_early(stalled_s)
        if because is None and self._disk.low_space:
            self._hand_over()

    def _after_stuck_loop(self, lag_s: float) -> None:
        stuck, status = f"the event loop was stuck for {lag_s:.1f} s", self._core.status()
        if set(status.conf.voters) == {status.id}:
            self._warn(stuck)  # no other manager can have been elected meanwhile
        else:
            self._complain(f"{stuck}: not leading any longer" if self._core.leads else stuck)
            self._core.abdicate()

    def _note(self, because: str | None) -> None:
        self.unfit_because = because
        self._core.set_fit(because is None)
        if because is None:
            self._warn("the disk works again: this manager could lead")
        else:
            self._complain(f"this manager cannot lead: {because}")

    def _warn_early(self, stalled_s: float) -> None:
        is_slow = stalled_s > self._disk_limit_s / 2
        if is_slow and not self._warned:
            self._warn(f"the disk has been at one write for {stalled_s:.1f} s")
        self._warned = is_slow

    def _hand_over(self) -> None:
        """Transfer leadership to a voter with space on its disk. If there is none, keep leading for
        reads."""
        status = self._core.status()
        if status.leader != status.id or status.transferee is not None:
            return
        able = [
            peer
            for peer in status.peers
            if peer.recent_active
            and not peer.recovering
            and peer.id in status.conf.voters
            and self._has_space(peer.id)
        ]
        preferred = [peer for peer in able if peer.id not in status.last_choices]
        best = max(preferred or able, key=lambda peer: peer.match, default=None)
        if best is None:
            return
        try:
            self._core.transfer_leadership(best.id)
        except Unavailable as error:
            self._warn(f"leadership stays on a nearly full disk: {error}")
        else:
            self._warn(f"the disk is nearly full: handing leadership over to {best.id}")


# --- logging why a manager has lost its leader ----------------------------------------------------
# These lines tell the cause of an election later. Each manager knows only its own side. The former
# leader's line shows whether its event loop or its disk stalled, and a follower's line shows for
# how long the leader was silent there.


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
