"""Define what is measured beside the state: the managers' answers, clocks and requests."""

from collections.abc import Mapping, Sequence

from attrs import Factory, frozen

from meshswarm.answers import Answer
from meshswarm.ids import ServiceId
from meshswarm.model.vitals import Requests

START = "systemctl enable --now meshswarm"


@frozen(kw_only=True)
class ClockReading:
    """The difference between the clock of a host and that of this machine."""

    ahead_ms: float
    within_ms: float
    """The largest error of `ahead_ms`: half of the time that the question took."""

    @staticmethod
    def of(clock_ms: int, asked_ms: float, answered_ms: float) -> ClockReading:
        """Return the difference, given the answer of the host's clock and our clock before and
        after it."""
        middle_ms = (asked_ms + answered_ms) / 2
        return ClockReading(ahead_ms=clock_ms - middle_ms, within_ms=(answered_ms - asked_ms) / 2)


@frozen(kw_only=True)
class Measures:
    """The present measures. Whatever the caller has not measured gives no problem."""

    answers: Sequence[Answer] = ()
    """The status of each manager."""
    clocks: Mapping[str, ClockReading] = Factory(dict)
    """The clocks of further hosts, by the names of their nodes."""
    requests: Mapping[ServiceId, Requests] = Factory(dict)
    start: str = START
    """The command that starts a node on its host. `{name}` stands for the node's name."""
