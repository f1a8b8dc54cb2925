"""Tell the time by which a node deletes old data, so that one wrong clock expires nothing."""

import math
from collections.abc import Callable, Sequence

from meshswarm.formats import codec
from meshswarm.pacing import wall_clock


class ExpiryClock:
    """The earlier one of this host's time and the time on which the managers agree."""

    def __init__(self, boot_ms: Callable[[], int]) -> None:
        self._boot_ms = boot_ms
        self._offset_ms = -math.inf
        """The offset of the managers' time from the time since the boot."""

    def hear(self, payloads: Sequence[bytes]) -> None:
        """Note the time that came with the acknowledgement of a heartbeat. Raises `Undecodable`."""
        if agreed_ms := codec.decode(b"".join(payloads), int):  # 0 until the manager knows the time
            self._offset_ms = agreed_ms - self._boot_ms()

    def now_ms(self) -> int:
        """Return a time that has passed by both clocks; 0 until a manager has answered."""
        return int(max(0, min(wall_clock.now_ms(), self._boot_ms() + self._offset_ms)))
